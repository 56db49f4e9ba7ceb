//! Recent cluster events, as this node saw them.
//!
//! Owns a log of the last `EVENTS_MAX` events in memory, each with an increasing number, and the function that derives
//! events from two views (`diff`, pure). Readers take a copy, or wait for newer events. At most `READERS_MAX` wait at a
//! time, so that open browser pages cannot exhaust a node. Nothing is kept over a restart; the log files of the process
//! serve that purpose.
//!
//! What belongs in the audit trail waits apart, at most `EVENTS_MAX` of it, because all readers may see the events.

use std::collections::VecDeque;
use std::sync::Arc;

use koios_model::Clock;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};

use crate::view::cluster_view::{ClusterView, Member};

/// Maximum number of events kept.
pub const EVENTS_MAX: usize = 512;
/// Maximum number of readers that wait for events at a time.
pub const READERS_MAX: usize = 64;

/// Category of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// A node joined, left or changed its state.
    Member,
    /// A node can or cannot be reached from here.
    Reach,
    /// Targets moved to other nodes.
    Ownership,
    /// Data was lost, or a block damaged.
    Data,
    /// Something that this node itself did or failed to do.
    Node,
    /// A node was not admitted. Only the audit trail shows it.
    Refusal,
}

impl EventKind {
    /// Name of the category in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            EventKind::Member => "member",
            EventKind::Reach => "reach",
            EventKind::Ownership => "ownership",
            EventKind::Data => "data",
            EventKind::Node => "node",
            EventKind::Refusal => "refusal",
        }
    }
}

/// An event without number and time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventDetails {
    /// Category.
    pub kind: EventKind,
    /// Node that the event is about.
    pub node: String,
    /// Description of the event.
    pub what: String,
    /// Reason, as far as this node knows it; may be empty.
    pub why: String,
}

/// An event in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterEvent {
    /// Grows by one with every event of this process.
    pub seq: u64,
    /// Wall-clock time of this node, milliseconds.
    pub at_ms: i64,
    /// What happened.
    pub details: EventDetails,
}

/// Something for the audit trail that no request of a client has caused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnAction {
    /// The name of the action in the trail.
    pub action: &'static str,
    /// `signal`, `auto-reload`, or the name or address of a node.
    pub who: String,
    /// What it was applied to; may be empty.
    pub what: String,
    /// Why it has failed or was refused.
    pub error: Option<String>,
    /// Whether it was not admitted.
    pub is_refused: bool,
}

/// The recent events of the cluster, as this node has seen them.
pub struct EventLog {
    clock: Arc<dyn Clock>,
    kept: Mutex<VecDeque<ClusterEvent>>,
    newest: watch::Sender<u64>,
    readers: Arc<Semaphore>,
    actions: Mutex<Vec<OwnAction>>,
    has_actions: Notify,
}

/// Waits for new events. Dropping it frees one of the `READERS_MAX` permits.
pub struct EventReader {
    log: Arc<EventLog>,
    newest: watch::Receiver<u64>,
    seen: u64,
    _permit: OwnedSemaphorePermit,
}

/// Value of `newest` after the log was closed.
const CLOSED: u64 = u64::MAX;

impl EventLog {
    /// An empty log.
    pub fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        let (newest, _) = watch::channel(0);
        let readers = Arc::new(Semaphore::new(READERS_MAX));
        let (actions, has_actions) = (Mutex::default(), Notify::new());
        Arc::new(Self { clock, kept: Mutex::default(), newest, readers, actions, has_actions })
    }

    /// Adds an event.
    pub fn push(&self, details: EventDetails) {
        tracing::info!(
            kind = details.kind.as_str(),
            member = details.node,
            reason = details.why,
            "{}",
            details.what
        );
        if details.kind == EventKind::Refusal {
            let EventDetails { node: who, what, why, .. } = details;
            return self.queue(OwnAction { action: "join", who, what, error: Some(why), is_refused: true });
        }
        let mut kept = self.kept.lock();
        let seq = kept.back().map_or(1, |e| e.seq + 1);
        kept.push_back(ClusterEvent { seq, at_ms: self.clock.now_ms(), details });
        if kept.len() > EVENTS_MAX {
            kept.pop_front();
        }
        drop(kept);
        self.newest.send_if_modified(|n| *n != CLOSED && std::mem::replace(n, seq) != seq);
    }

    /// Passes an action on to the audit trail. Of an error it takes the first line, because the others may show a file.
    pub fn audit(&self, action: &'static str, who: &str, what: &str, error: Option<String>) {
        let error = error.map(|error| error.lines().next().unwrap_or_default().to_owned());
        self.queue(OwnAction {
            action,
            who: who.to_owned(),
            what: what.to_owned(),
            error,
            is_refused: false,
        });
    }

    fn queue(&self, action: OwnAction) {
        let mut actions = self.actions.lock();
        // Refusals leave room for the others.
        if actions.len() < if action.is_refused { EVENTS_MAX / 2 } else { EVENTS_MAX } {
            actions.push(action);
            self.has_actions.notify_one();
        }
    }

    /// Waits for actions and takes them, oldest first. Only the audit trail calls it.
    pub async fn own_actions(&self) -> Vec<OwnAction> {
        self.has_actions.notified().await;
        std::mem::take(&mut self.actions.lock())
    }

    /// Events with a number above `seq`, oldest first.
    pub fn events_since(&self, seq: u64) -> Vec<ClusterEvent> {
        self.kept.lock().iter().filter(|e| e.seq > seq).cloned().collect()
    }

    /// Number of the last event; 0 when there was none.
    pub fn last_seq(&self) -> u64 {
        self.kept.lock().back().map_or(0, |e| e.seq)
    }

    /// Ends all readers and accepts no new ones.
    pub fn close(&self) {
        self.newest.send_replace(CLOSED);
    }

    /// A reader of all events after number `seq`; `None` when there are `READERS_MAX` readers already or the log is
    /// closed.
    pub fn read_from(self: &Arc<Self>, seq: u64) -> Option<EventReader> {
        let permit = self.readers.clone().try_acquire_owned().ok()?;
        let newest = self.newest.subscribe();
        let open = *newest.borrow() != CLOSED;
        open.then(|| EventReader { log: self.clone(), newest, seen: seq, _permit: permit })
    }
}

impl EventReader {
    /// Waits for events that this reader has not returned yet, oldest first; `None` when the log was closed. Safe to
    /// cancel and call again.
    pub async fn next(&mut self) -> Option<Vec<ClusterEvent>> {
        loop {
            if *self.newest.borrow_and_update() == CLOSED {
                return None;
            }
            let new = self.log.events_since(self.seen);
            if let Some(last) = new.last() {
                self.seen = last.seq;
                return Some(new);
            }
            self.newest.changed().await.ok()?;
        }
    }
}

/// The view `new` as far as events may speak of it. A process of a peer counts as dead until its first heartbeats
/// arrive, and so do the peers that a node remembers at its start. They keep what the `old` result says of them.
pub fn observed(old: &ClusterView, new: &ClusterView) -> ClusterView {
    let known = |(name, m): (&String, &Arc<Member>)| {
        let before = old.members.get(name);
        let is_observed = m.is_alive() || before.is_some_and(|b| b.generation == m.generation);
        Some((name.clone(), if is_observed { m } else { before? }.clone()))
    };
    ClusterView { members: new.members.iter().filter_map(known).collect(), ..new.clone() }
}

/// The events between two views of the same node, ordered by node name.
pub fn diff(old: &ClusterView, new: &ClusterView) -> Vec<EventDetails> {
    let mut out = Vec::new();
    let mut names: Vec<&String> = old.members.keys().chain(new.members.keys()).collect();
    names.sort();
    names.dedup();
    for name in names {
        let member = |what: String, why: String| EventDetails {
            kind: EventKind::Member,
            node: name.clone(),
            what,
            why,
        };
        match (old.members.get(name), new.members.get(name)) {
            (None, Some(b)) => {
                out.push(member(format!("{name} is new and {}", b.shown_state()), location(b)));
            }
            (Some(a), None) => {
                let why = "no heartbeats for too long".to_owned();
                out.push(member(format!("{name} is forgotten, it was {}", a.shown_state()), why));
            }
            (Some(a), Some(b)) if a.generation != b.generation => {
                out.push(member(format!("{name} started again and is {}", b.shown_state()), location(b)));
            }
            (Some(a), Some(b)) => {
                let (before, after) = (a.shown_state(), b.shown_state());
                if before != after {
                    out.push(member(format!("{name} {before} → {after}"), reason(b).to_owned()));
                }
            }
            (None, None) => {}
        }
        let holes = |v: &ClusterView| v.members.get(name).map_or(0, |m| m.record.head.lost.len());
        if holes(new) > holes(old) {
            out.push(EventDetails {
                kind: EventKind::Data,
                node: name.clone(),
                what: format!("{name} lost a part of what it had stored"),
                why: "its disk or part of its WAL is gone; other nodes have copies".to_owned(),
            });
        }
    }
    out
}

fn location(m: &Member) -> String {
    format!("zone {}, version {}, {}", m.record.zone, m.record.version, m.record.http)
}

fn reason(m: &Member) -> &'static str {
    match m.shown_state() {
        "dead" => "no heartbeats",
        "left" => "clean shutdown",
        "ready" => "startup finished",
        "draining" => "shutdown requested; it hands over its targets",
        "leaving" => "handover finished",
        "joining" => "WAL replayed; it joins the cluster",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::gossip_keys::{NodeState, TimeRange};
    use crate::testing::member;
    use crate::view::cluster_view::Liveness;
    use koios_model::ManualClock;

    fn view(members: Vec<Member>) -> ClusterView {
        let members = members.into_iter().map(|m| (m.name.clone(), Arc::new(m))).collect();
        ClusterView { members, ..ClusterView::default() }
    }

    fn news(n: &str) -> EventDetails {
        EventDetails { kind: EventKind::Node, node: n.into(), what: n.into(), why: String::new() }
    }

    #[test]
    fn changes_become_sentences() {
        let a = member("a", "z1", 1);
        let mut dead = a.clone();
        dead.liveness = Liveness::Dead { since: 1 };
        let mut left = dead.clone();
        left.record.state = NodeState::Leaving;
        let mut again = a.clone();
        again.generation += 1;
        again.record.head.lost = vec![TimeRange { from: 0, until: 1 }];
        let events = |x: Vec<Member>, y: Vec<Member>| -> Vec<String> {
            diff(&view(x), &view(y)).into_iter().map(|n| n.what).collect()
        };
        assert_eq!(events(vec![], vec![a.clone()]), ["a is new and ready"]);
        assert_eq!(events(vec![a.clone()], vec![dead.clone()]), ["a ready → dead"]);
        assert_eq!(events(vec![dead.clone()], vec![left]), ["a dead → left"]);
        assert_eq!(events(vec![dead.clone()], vec![]), ["a is forgotten, it was dead"]);
        let back = events(vec![dead], vec![again.clone()]);
        assert_eq!(back, ["a started again and is ready", "a lost a part of what it had stored"]);
        assert!(events(vec![again.clone()], vec![again]).is_empty());
    }

    #[test]
    fn a_peer_is_not_called_dead_before_it_was_seen_alive() {
        let state = |generation, liveness| Member { generation, liveness, ..member("a", "z1", 1) };
        let (alive, dead) = (Liveness::Alive, Liveness::Dead { since: 1 });
        let (mut last, mut events) = (view(vec![]), Vec::new());
        for next in [state(1, dead), state(1, alive), state(1, dead), state(2, dead), state(2, alive)] {
            let next = observed(&last, &view(vec![next]));
            events.extend(diff(&last, &next).into_iter().map(|n| n.what));
            last = next;
        }
        assert_eq!(events, ["a is new and ready", "a ready → dead", "a started again and is ready"]);
    }

    #[test]
    fn the_log_is_bounded_and_numbers_go_on() {
        let clock = ManualClock::at(5);
        let log = EventLog::new(clock);
        (0..EVENTS_MAX + 3).for_each(|i| log.push(news(&i.to_string())));
        let all = log.events_since(0);
        assert_eq!((all.len(), all[0].seq, log.last_seq()), (EVENTS_MAX, 4, EVENTS_MAX as u64 + 3));
        assert_eq!(log.events_since(log.last_seq() - 1).len(), 1);
        assert_eq!(all[0].at_ms, 5);
    }

    #[tokio::test]
    async fn a_refusal_is_for_the_audit_trail_and_not_for_readers() {
        let log = EventLog::new(ManualClock::at(0));
        (0..EVENTS_MAX).for_each(|_| log.push(EventDetails { kind: EventKind::Refusal, ..news("stranger") }));
        log.audit("reload", "signal", "", Some("invalid\npassword: x".to_owned()));
        let actions = log.own_actions().await;
        assert!(log.events_since(0).is_empty() && actions[0].is_refused);
        assert_eq!(actions.last().unwrap().error.as_deref(), Some("invalid"));
    }

    #[tokio::test]
    async fn readers_wait_have_a_bound_and_end() {
        let log = EventLog::new(ManualClock::at(0));
        log.push(news("one"));
        let mut reader = log.read_from(0).unwrap();
        assert_eq!(reader.next().await.unwrap()[0].details.what, "one");
        let adder = log.clone();
        let (got, ()) = tokio::join!(reader.next(), async { adder.push(news("two")) });
        assert_eq!(got.unwrap()[0].seq, 2);
        let more: Vec<EventReader> = std::iter::from_fn(|| log.read_from(0)).collect();
        assert_eq!(more.len(), READERS_MAX - 1);
        drop(more);
        log.close();
        assert!(reader.next().await.is_none() && log.read_from(0).is_none());
        log.push(news("three"));
        assert!(reader.next().await.is_none(), "closed for good");
    }
}
