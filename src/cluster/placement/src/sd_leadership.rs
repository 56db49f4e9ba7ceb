//! Decides which node polls a service discovery source; the others get the targets from that node. Pure logic without
//! I/O.
//!
//! The leader is the best by rendezvous hashing over the source's key, of the ready nodes that scrape and have that source.
//! It polls the source once per refresh interval. The other nodes poll the leader, more often, because an unchanged list
//! costs nothing there. A node that has not reached the leader for a refresh interval and `SLACK_NS` polls the source
//! itself; one that has never received a list does so after `SLACK_NS`. While the leader does not reach the source
//! either, the other nodes try it one after another, by rank, so that not all of them poll a source in trouble at once.
//!
//! The view is only a hint: with two leaders for a moment the source is polled twice, with none it is polled later.
//! Nothing here drops a target.

use std::sync::Arc;

use koios_cluster::NodeRole;
use koios_cluster::ownership::ranked;
use koios_cluster::view::cluster_view::{ClusterView, Member};

/// How long beyond a refresh interval a follower waits for the leader, nanoseconds.
pub const SLACK_NS: u64 = 10_000_000_000;
/// A follower polls the leader once per this fraction of the refresh interval, within the bounds below.
const FOLLOW_PART: u64 = 4;
const FOLLOW_NS_MIN: u64 = 1_000_000_000;
const FOLLOW_NS_MAX: u64 = 15_000_000_000;
/// Refresh intervals that each rank waits longer than the one before until it polls a silent source itself.
const RANK_REFRESHES: u64 = 2;

/// The ready nodes that scrape and have the source with hash `key`, its leader first. `has_failed` is `None` for a node that does not
/// have it. Nodes whose last request has failed come last, because a source may be out of reach for only some of them.
pub fn ranks(view: &ClusterView, key: u64, has_failed: impl Fn(&Member) -> Option<bool>) -> Vec<Arc<Member>> {
    let mut ranks = ranked(&view.ready_members(NodeRole::Scrape), key);
    ranks.retain(|node| has_failed(node).is_some());
    ranks.sort_by_key(|node| has_failed(node));
    ranks
}

/// What the node must do now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PollAction {
    /// Nothing.
    Wait,
    /// Request the targets from the discovery source itself.
    PollSource,
    /// Poll this node, which should be the leader.
    PollLeader(Arc<Member>),
}

/// State of one node for one source.
#[derive(Clone, Debug)]
pub struct SdLeadership {
    refresh_ns: u64,
    leads: bool,
    /// The leader that this node follows.
    leader: Option<String>,
    /// When it last answered as the leader, or when this node began to follow it.
    reached_ns: u64,
    /// Whether it was polled and has not answered since.
    is_open: bool,
    polled_ns: Option<u64>,
    /// When any known node last polled the source, and when the source last answered successfully. If it never has,
    /// `since_ns` is used.
    tried_ns: Option<u64>,
    heard_ns: Option<u64>,
    since_ns: u64,
}

impl SdLeadership {
    /// The state at `now_ns`, before anything is known.
    pub fn new(refresh_ms: i64, now_ns: u64) -> Self {
        Self {
            refresh_ns: refresh_ms.max(1_000) as u64 * 1_000_000,
            leads: false,
            leader: None,
            reached_ns: now_ns,
            is_open: false,
            polled_ns: None,
            tried_ns: None,
            heard_ns: None,
            since_ns: now_ns,
        }
    }

    /// What to do now. Call it about once per second, but not while a poll is running.
    pub fn next_action(&mut self, now_ns: u64, ranks: &[Arc<Member>], me: &str) -> PollAction {
        // No node scrapes before one is ready.
        let Some(leader) = ranks.first() else { return PollAction::Wait };
        self.leads = leader.name == me;
        let is_due = |at: Option<u64>, every: u64| at.is_none_or(|t| now_ns.saturating_sub(t) >= every);
        let ask_source = is_due(self.tried_ns, self.refresh_ns);
        if self.leads {
            self.leader = None;
            return if ask_source { PollAction::PollSource } else { PollAction::Wait };
        }
        if self.leader.as_ref() != Some(&leader.name) {
            self.leader = Some(leader.name.clone());
            (self.reached_ns, self.polled_ns) = (now_ns, None);
        }
        let every = (self.refresh_ns / FOLLOW_PART).clamp(FOLLOW_NS_MIN, FOLLOW_NS_MAX);
        if is_due(self.polled_ns, every) {
            return PollAction::PollLeader(leader.clone());
        }
        let rank = ranks.iter().position(|m| m.name == me).unwrap_or(ranks.len()) as u64;
        let timeout = self.refresh_ns.saturating_mul(1 + RANK_REFRESHES * rank) + SLACK_NS;
        // A node that has no list yet does not wait for another refresh interval.
        let refresh_ns = self.heard_ns.map_or(0, |_| self.refresh_ns);
        let is_lost = self.is_open && is_due(Some(self.reached_ns), refresh_ns + SLACK_NS);
        let is_silent = is_due(Some(self.heard_ns.unwrap_or(self.since_ns)), timeout);
        if ask_source && (is_lost || is_silent) { PollAction::PollSource } else { PollAction::Wait }
    }

    /// Records that this node polled the source, and whether it answered successfully.
    pub fn record_source_poll(&mut self, now_ns: u64, well: bool) {
        self.tried_ns = Some(now_ns);
        if well {
            self.heard_ns = Some(now_ns);
        }
    }

    /// Records that this node has polled the leader, without an answer so far.
    pub fn record_node_poll(&mut self, now_ns: u64) {
        (self.polled_ns, self.is_open) = (Some(now_ns), true);
    }

    /// Records the answer of a node: whether it leads, and how many nanoseconds ago it last polled the source and last
    /// got an answer. Returns whether its list is at least as recent as the one here.
    pub fn record_node_response(
        &mut self,
        now_ns: u64,
        leads: bool,
        tried: Option<u64>,
        heard: Option<u64>,
    ) -> bool {
        let at = |ago: Option<u64>| ago.map(|ago| now_ns.saturating_sub(ago));
        if leads {
            (self.reached_ns, self.is_open) = (now_ns, false);
            self.tried_ns = self.tried_ns.max(at(tried));
        }
        let is_fresh = at(heard) >= self.heard_ns;
        self.heard_ns = self.heard_ns.max(at(heard));
        is_fresh
    }

    /// Whether this node leads, how long ago the source was polled, and how long ago it answered, nanoseconds.
    pub fn status(&self, now_ns: u64) -> (bool, Option<u64>, Option<u64>) {
        let ago = |at: Option<u64>| at.map(|t| now_ns.saturating_sub(t));
        (self.leads, ago(self.tried_ns), ago(self.heard_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_cluster::gossip::gossip_keys::NodeState;
    use koios_test_members::{member, view_of};
    use proptest::prelude::*;

    const S: u64 = 1_000_000_000;
    const ALL: [&str; 4] = ["a", "b", "c", "far"];

    fn view(me: &str, ready: &[&str]) -> ClusterView {
        let members = ALL.map(|n| {
            let mut m = member(n, n, 1);
            if !ready.contains(&n) {
                m.record.state = NodeState::Joining;
            }
            m
        });
        view_of(me, members)
    }

    /// The node `far` does not have the source.
    fn ranks(view: &ClusterView, key: u64) -> Vec<Arc<Member>> {
        super::ranks(view, key, |node| (node.name != "far").then_some(false))
    }

    fn led_by(name: &str) -> u64 {
        (0..).find(|k| ranks(&view("a", &ALL), *k)[0].name == name).unwrap()
    }

    /// Simulates the nodes for `seconds` and returns how often the source was polled. `is_up` says whether
    /// a node runs.
    fn play(
        seconds: u64,
        refresh_s: i64,
        key: u64,
        is_up: &dyn Fn(&str, u64) -> bool,
    ) -> (u64, [Option<u64>; 3]) {
        let names = ["a", "b", "c"];
        let mut nodes = names.map(|_| SdLeadership::new(refresh_s * 1_000, 0));
        let mut asked = 0;
        for now in (0..seconds).map(|s| s * S) {
            // The failure detector needs ten seconds.
            let ready: Vec<&str> = names
                .into_iter()
                .filter(|n| is_up(n, now / S) || is_up(n, (now / S).saturating_sub(10)))
                .collect();
            for (i, name) in names.into_iter().enumerate().filter(|(_, n)| is_up(n, now / S)) {
                match nodes[i].next_action(now, &ranks(&view(name, &ready), key), name) {
                    PollAction::Wait => {}
                    PollAction::PollSource => {
                        nodes[i].record_source_poll(now, true);
                        asked += 1;
                    }
                    PollAction::PollLeader(m) => {
                        nodes[i].record_node_poll(now);
                        let at = names.iter().position(|n| *n == m.name).unwrap();
                        if is_up(&m.name, now / S) {
                            let (leads, tried, heard) = nodes[at].status(now);
                            nodes[i].record_node_response(now, leads, tried, heard);
                        }
                    }
                }
            }
        }
        (asked, [0, 1, 2].map(|i| nodes[i].status(seconds * S).2))
    }

    #[test]
    fn one_node_asks_and_the_others_follow() {
        let (asked, heard) = play(600, 60, led_by("a"), &|_, _| true);
        assert_eq!(asked, 10);
        assert!(heard.iter().all(|h| h.is_some_and(|h| h <= 60 * S)), "{heard:?}");
        let after_failure = super::ranks(&view("a", &ALL), led_by("a"), |node| Some(node.name == "a"));
        assert_eq!(after_failure.last().map(|node| node.name.as_str()), Some("a"));
        assert!(matches!(SdLeadership::new(60_000, 0).next_action(0, &[], "a"), PollAction::Wait));
    }

    #[test]
    fn a_dead_leader_is_replaced_in_the_rhythm() {
        let (asked, heard) = play(600, 60, led_by("b"), &|n, s| n != "b" || s < 100);
        assert!((9..=11).contains(&asked), "{asked}");
        assert!(heard[0].is_some_and(|h| h <= 60 * S) && heard[2].is_some_and(|h| h <= 60 * S), "{heard:?}");
    }

    #[test]
    fn a_leader_that_cannot_be_reached_is_not_waited_for() {
        let mut course = SdLeadership::new(60_000, 0);
        let v = ranks(&view("a", &ALL), led_by("b"));
        let mut first = None;
        for now in (0..200).map(|s| s * S) {
            match course.next_action(now, &v, "a") {
                PollAction::PollLeader(_) => course.record_node_poll(now),
                PollAction::PollSource => {
                    first.get_or_insert(now);
                    course.record_source_poll(now, true);
                }
                PollAction::Wait => {}
            }
        }
        assert_eq!(first, Some(10 * S));
        let mut course = SdLeadership::new(60_000, 0);
        course.next_action(0, &v, "a");
        course.record_node_poll(0);
        course.record_node_response(0, true, Some(0), Some(0));
        course.record_node_poll(69 * S);
        assert_eq!(course.next_action(69 * S, &v, "a"), PollAction::Wait, "it may still come");
        assert_eq!(course.next_action(70 * S, &v, "a"), PollAction::PollSource);
    }

    #[test]
    fn a_silent_source_is_tried_by_one_after_the_other() {
        let key = led_by("b");
        let order: Vec<String> = ranks(&view("a", &ALL), key).iter().map(|m| m.name.clone()).collect();
        let mut first = Vec::new();
        for name in &order[1..] {
            let mut course = SdLeadership::new(60_000, 0);
            let v = ranks(&view(name, &ALL), key);
            let at = (0..2_000).map(|s| s * S).find(|now| match course.next_action(*now, &v, name) {
                PollAction::PollLeader(_) => {
                    course.record_node_poll(*now);
                    // The node leads and polls, but the source never answers.
                    course.record_node_response(*now, true, None, None);
                    false
                }
                turn => turn == PollAction::PollSource,
            });
            first.push(at.unwrap() / S);
        }
        assert!(first[0] >= 190 && first[1] >= first[0] + 120, "{first:?}");
    }

    proptest! {
        /// Whichever nodes come and go: the targets of a node that stays are never older than a refresh interval and
        /// the bounds.
        #[test]
        fn news_is_never_old(key in any::<u64>(), downs in proptest::collection::vec((0usize..3, 0u64..500, 20u64..200), 0..4)) {
            let names = ["a", "b", "c"];
            // Node `a` always stays.
            let is_up = |n: &str, s: u64| n == "a" || !downs.iter().any(|(d, from, long)| names[*d] == n && (*from..from + long).contains(&s));
            let (_, heard) = play(700, 60, key, &is_up);
            prop_assert!(heard[0].is_some_and(|h| h <= 150 * S), "{heard:?}");
        }
    }
}
