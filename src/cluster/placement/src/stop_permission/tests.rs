//! Nodes that ask, vote, die and leave in any order, over a network that delays and loses messages.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

const S: u64 = 1_000_000_000;
/// A round without all answers ends after this time and counts the votes it has.
const ROUND_NS: u64 = S;

/// A message in transit: sender, receiver, content and round.
#[derive(Clone, Debug)]
enum Message {
    Ask(usize, usize, VoteIntent, u64),
    Answer(usize, String, u64),
}

#[derive(Clone, Debug)]
struct Asking {
    number: u64,
    begun_ns: u64,
    round: VoteRound,
    waits_for: usize,
}

#[derive(Clone, Debug, Default)]
struct Node {
    voter: Voter,
    asking: Option<Asking>,
    /// Until when the node may rely on the permission.
    granted_until: Option<u64>,
    stage: Option<DepartureStage>,
    /// The node is silent but still counts as a voter.
    lost: bool,
}

/// All simulated nodes and messages.
struct World {
    now: u64,
    rounds: u64,
    nodes: Vec<Node>,
    mail: Vec<Message>,
}

fn name(i: usize) -> String {
    format!("n{i}")
}

impl World {
    fn new(nodes: usize) -> Self {
        Self { now: S, rounds: 0, nodes: vec![Node::default(); nodes], mail: Vec::new() }
    }

    fn stage(&self, i: usize) -> DepartureStage {
        if self.nodes[i].lost {
            DepartureStage::Done
        } else {
            self.nodes[i].stage.unwrap_or(DepartureStage::Stays)
        }
    }

    /// Number of nodes that count.
    fn here(&self) -> usize {
        self.nodes.iter().filter(|n| n.lost || n.stage != Some(DepartureStage::Done)).count()
    }

    fn request(&mut self, who: usize) {
        if self.stage(who) != DepartureStage::Stays || self.nodes[who].asking.is_some() {
            return;
        }
        self.rounds += 1;
        let voters: Vec<usize> = (0..self.nodes.len())
            .filter(|i| self.nodes[*i].lost || self.stage(*i) != DepartureStage::Done)
            .collect();
        let round = VoteRound::new(&name(who), voters.len());
        let asking = Asking { number: self.rounds, begun_ns: self.now, round, waits_for: voters.len() };
        self.nodes[who].asking = Some(asking);
        self.mail.extend(voters.into_iter().map(|to| Message::Ask(who, to, VoteIntent::Vote, self.rounds)));
    }

    fn tell_all(&mut self, who: usize, wish: VoteIntent, number: u64) {
        self.mail.extend((0..self.nodes.len()).map(|to| Message::Ask(who, to, wish, number)));
    }

    fn deliver(&mut self, at: usize) {
        match self.mail.remove(at) {
            Message::Ask(from, to, wish, number) => {
                if self.stage(to) == DepartureStage::Done {
                    return;
                }
                let stages: Vec<DepartureStage> = (0..self.nodes.len()).map(|i| self.stage(i)).collect();
                let stage = |n: &str, _: u64| stages[n[1..].parse::<usize>().unwrap()];
                let request = VoteRequest { node: name(from), generation: 1, round: number, wish };
                let holder = self.nodes[to].voter.answer(self.now, &request, &stage, None);
                if wish == VoteIntent::Vote {
                    self.mail.push(Message::Answer(from, holder, number));
                }
            }
            Message::Answer(to, holder, number) => {
                let Some(asking) = self.nodes[to].asking.as_mut().filter(|a| a.number == number) else {
                    return;
                };
                asking.round.count(&holder);
                asking.waits_for -= 1;
                if asking.waits_for == 0 {
                    self.decide(to);
                }
            }
        }
    }

    fn decide(&mut self, who: usize) {
        let Some(asking) = self.nodes[who].asking.take() else { return };
        if self.stage(who) == DepartureStage::Done {
            return;
        }
        match asking.round.outcome() {
            VoteOutcome::Granted => {
                self.nodes[who].granted_until = Some(asking.begun_ns + ASKED_NS);
                self.tell_all(who, VoteIntent::Keep, asking.number);
            }
            VoteOutcome::Again => {}
            // A node that relied on an earlier answer is told no.
            VoteOutcome::Held(_) | VoteOutcome::Unknown => {
                self.nodes[who].granted_until = None;
                self.tell_all(who, VoteIntent::Release, asking.number);
            }
        }
    }

    /// Advances the time. No message stays in transit for longer than a vote is held, and rounds end.
    fn pass(&mut self, ns: u64) {
        self.now += ns;
        for i in 0..self.nodes.len() {
            if self.nodes[i].asking.as_ref().is_some_and(|a| self.now >= a.begun_ns + ROUND_NS) {
                self.decide(i);
            }
        }
    }

    fn check(&self) {
        let may = |i: &usize| {
            let n = &self.nodes[*i];
            match self.stage(*i) {
                DepartureStage::Stays => n.granted_until.is_some_and(|until| self.now < until),
                DepartureStage::Leaves => true,
                DepartureStage::Done => false,
            }
        };
        let all: BTreeSet<usize> = (0..self.nodes.len()).filter(may).collect();
        assert!(all.len() <= 1, "{all:?} may stop at once");
    }

    /// Processes all messages in transit.
    fn settle(&mut self) {
        while !self.mail.is_empty() {
            self.deliver(0);
        }
        self.pass(ROUND_NS);
        while !self.mail.is_empty() {
            self.deliver(0);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn never_two_at_once_and_never_stuck(size in 2usize..7, steps in prop::collection::vec((0u8..21, 0usize..1000), 1..200)) {
        let mut w = World::new(size);
        for (what, n) in steps {
            let who = n % size;
            match what {
                0..=3 => w.request(who),
                4..=14 if !w.mail.is_empty() => w.deliver(n % w.mail.len()),
                // A message is lost without its sender noticing.
                15 if !w.mail.is_empty() => drop(w.mail.remove(n % w.mail.len())),
                16 => w.pass(n as u64 * S / 1000),
                // The node with the permission begins to stop.
                17 if w.nodes[who].granted_until.is_some_and(|t| w.now < t) && w.stage(who) == DepartureStage::Stays => {
                    w.nodes[who].stage = Some(DepartureStage::Leaves);
                }
                18 if w.stage(who) == DepartureStage::Leaves => w.nodes[who].stage = Some(DepartureStage::Done),
                // Fewer than half of the nodes are ever lost.
                19 if 2 * (w.nodes.iter().filter(|n| n.lost).count() + 1) < w.here() => w.nodes[who].lost = true,
                _ => {}
            }
            w.check();
        }
        // Whatever happened: the next node may stop once the leaving ones have left and the votes for nodes that did
        // not begin to stop are free again.
        (0..size).filter(|i| w.stage(*i) == DepartureStage::Leaves).collect::<Vec<_>>().into_iter()
            .for_each(|i| w.nodes[i].stage = Some(DepartureStage::Done));
        w.settle();
        w.pass(HELD_NS);
        let enough = 2 * w.nodes.iter().filter(|n| n.lost).count() < w.here();
        if let Some(who) = (0..size).find(|i| enough && w.stage(*i) == DepartureStage::Stays) {
            w.nodes[who].granted_until = None;
            w.request(who);
            w.settle();
            prop_assert!(w.nodes[who].granted_until.is_some(), "{} cannot stop for ever", name(who));
        }
    }

    /// Two nodes ask at the same moment and their requests arrive in any order: exactly one gets the permission, after
    /// asking again at most.
    #[test]
    fn of_two_exactly_one(size in 3usize..8, order in prop::collection::vec(0usize..1000, 64)) {
        let mut w = World::new(size);
        w.request(0);
        w.request(1);
        for n in order {
            if !w.mail.is_empty() {
                w.deliver(n % w.mail.len());
            }
        }
        w.settle();
        let granted = |w: &World| (0..2).filter(|i| w.nodes[*i].granted_until.is_some()).count();
        if granted(&w) == 0 {
            w.request(0);
            w.settle();
        }
        prop_assert_eq!(granted(&w), 1);
    }
}

#[test]
fn who_has_left_or_is_back_needs_no_vote() {
    use koios_test_members::member;
    let view_of = |change: &dyn Fn(&mut Member)| {
        let mut m = member("a", "z", 1);
        m.generation = 5;
        change(&mut m);
        let me = std::sync::Arc::new(member("b", "z", 1));
        let members = [("a".to_owned(), std::sync::Arc::new(m)), ("b".to_owned(), me)].into();
        ClusterView { me: "b".into(), members, ..ClusterView::default() }
    };
    let set = |state, holds: Option<i64>| {
        view_of(&move |m: &mut Member| (m.record.state, m.record.head.min_time) = (state, holds))
    };
    for (view, want) in [
        (set(NodeState::Ready, None), DepartureStage::Stays),
        (set(NodeState::Draining, None), DepartureStage::Leaves),
        (set(NodeState::Leaving, Some(7)), DepartureStage::Leaves),
        (set(NodeState::Leaving, None), DepartureStage::Done),
        (view_of(&|m| m.liveness = Liveness::Dead { since: 1 }), DepartureStage::Done),
        (view_of(&|m| (m.generation, m.record.state) = (6, NodeState::Starting)), DepartureStage::Leaves),
        (view_of(&|m| (m.generation, m.record.state) = (6, NodeState::Ready)), DepartureStage::Done),
        (ClusterView::default(), DepartureStage::Done),
    ] {
        assert_eq!(stage(&view, "a", 5), want, "{:?}", view.members.get("a"));
    }
    let view = set(NodeState::Draining, None);
    assert_eq!((leaving_node(&view, "b"), leaving_node(&view, "a")), (Some("a"), None));
    assert_eq!(voters(&set(NodeState::Leaving, None), 0).len(), 1);
}

#[test]
fn a_node_that_cannot_vote_does_not_count() {
    let mut round = VoteRound::new("a", 3);
    round.count("a");
    assert_eq!(round.outcome(), VoteOutcome::Unknown);
    round.remove_voter();
    round.remove_voter();
    assert_eq!(round.outcome(), VoteOutcome::Granted);
}

#[test]
fn only_the_first_of_those_that_wait_asks_again() {
    let is_behind = |me: &str, waiting: &[&str]| {
        let members = ["a", "b", "c"].map(|name| {
            let mut member = koios_test_members::member(name, "z", 1);
            member.record.departure =
                if waiting.contains(&name) { Departure::Waits } else { Departure::Stays };
            member
        });
        is_behind_another(&koios_test_members::view_of(me, members))
    };
    assert!(!is_behind("a", &["a", "b"]) && is_behind("b", &["a", "b"]));
    assert!(!is_behind("b", &["b"]));
    assert!(!is_behind("b", &["a", "b", "c"]), "nobody would remain");
}
