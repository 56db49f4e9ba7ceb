//! Three nodes and a target that numbers its responses, on a simulated network.

use std::collections::BTreeSet;
use std::ops::Range;

use proptest::prelude::*;

use super::*;

const TIMING: ScrapeTiming = ScrapeTiming { interval_ms: 10_000, delay_ms: 40, timeout_ms: 8_000 };
const END_MS: i64 = 150_000;
/// Stands for the target in a cut.
const TARGET: usize = 3;

/// The number of a request, and whether it has reached the target.
type Scrape = (usize, bool);

#[derive(Debug)]
enum Event {
    Poll,
    View([usize; 3]),
    Inquiry(Vec<String>, ScrapePriority),
    Inquired(Progress),
    Fetched(Scrape),
    Offer(usize, ReplicaSlot, Scrape),
    Offered(OfferReply),
    Stored,
}

#[derive(Default)]
struct World {
    nodes: Vec<ScrapeTurns<Scrape>>,
    /// By time and number: node, scheduled time, and what happens.
    events: BTreeMap<(i64, usize), (usize, i64, Event)>,
    count: usize,
    now: i64,
    /// Latencies and response times, used in turn.
    random: Vec<i64>,
    latency_max: i64,
    /// When nothing gets from one node to another.
    cuts: Vec<(usize, usize, Range<i64>)>,
    /// Whether connections to the target that are cut hang, instead of being refused.
    hangs: bool,
    lacks_call: Option<usize>,
    /// The nodes whose password the target does not take.
    refused: Vec<usize>,
    is_connected: [bool; 3],
    /// By scheduled time: the nodes whose requests the target has got, and what each node has stored.
    requests: BTreeMap<i64, Vec<usize>>,
    stored: BTreeMap<i64, Vec<(usize, u8, Scrape)>>,
}

impl World {
    fn new(order: [usize; 3], random: Vec<i64>) -> Self {
        let nodes = (0..3).map(|_| ScrapeTurns::new(TIMING)).collect();
        let mut world = Self { nodes, random, latency_max: 30, ..Self::default() };
        (0..3).for_each(|node| world.after(0, node, 0, Event::View(order)));
        world
    }

    fn isolate(&mut self, node: usize, times: Range<i64>) {
        self.cuts
            .extend((0..3).flat_map(|other| [(node, other, times.clone()), (other, node, times.clone())]));
    }

    fn after(&mut self, ms: i64, node: usize, due: i64, event: Event) {
        self.count += 1;
        self.events.insert((self.now + ms, self.count), (node, due, event));
    }

    fn draw(&self, below: i64) -> i64 {
        self.random[self.count % self.random.len()] % below
    }

    fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cuts.iter().any(|cut| (cut.0, cut.1) == (from, to) && cut.2.contains(&self.now))
    }

    fn run(mut self) -> Self {
        while let Some(((now, _), (node, due, event))) = self.events.pop_first() {
            if now > END_MS + 40_000 {
                break;
            }
            self.now = now;
            self.handle(node, due, event);
            (0..3).for_each(|node| self.poll(node));
        }
        self
    }

    fn handle(&mut self, node: usize, due: i64, event: Event) {
        let now = self.now;
        let name = node.to_string();
        let latency = self.draw(self.latency_max);
        match event {
            Event::Poll => {}
            Event::View(order) if order[2] == node && self.nodes[node].position().is_none() => {}
            Event::View(_) if self.lacks_call == Some(node) => {}
            Event::View(order) => {
                let voters = order.map(|node| node.to_string()).to_vec();
                let substitutes = Vec::from_iter(voters[2..].iter().filter(|other| **other != name).cloned());
                let holders = voters[..2].to_vec();
                let reserve_slot = ReplicaSlot(1 + node as u8);
                let nodes = TargetNodes {
                    me: name,
                    holders,
                    substitutes,
                    copies: 2,
                    voters,
                    reserve_slot,
                    ..Default::default()
                };
                self.nodes[node].schedule(nodes, TIMING, (now / 10_000 + 1) * 10_000);
            }
            Event::Inquiry(peers, turn) => {
                let mut best = Progress::None;
                let mut wait = latency;
                let mut unreached = Vec::new();
                for peer in peers.iter().map(|peer| peer.parse().unwrap()) {
                    if self.is_cut(node, peer) || self.is_cut(peer, node) {
                        wait = TIMING.patience_ms();
                        unreached.push(peer.to_string());
                    } else {
                        let is_connected = self.is_connected[peer];
                        best =
                            best.max(self.nodes[peer].answer_inquiry(now, due, (turn, &name), is_connected));
                    }
                }
                self.nodes[node].note_unreached(due, unreached);
                self.after(wait, node, due, Event::Inquired(best));
            }
            Event::Offer(to, ..) if self.lacks_call == Some(to) => {
                self.after(latency, node, due, Event::Offered(OfferReply::OldVersion));
            }
            Event::Offer(to, slot, scrape) => {
                let reply = (!self.is_cut(node, to))
                    .then(|| self.nodes[to].answer_offer(now, due, &name, slot, scrape));
                match reply {
                    Some(reply) if !self.is_cut(to, node) => {
                        self.after(latency, node, due, Event::Offered(reply))
                    }
                    _ => self.after(1_500, node, due, Event::Offered(OfferReply::NoAnswer)),
                }
            }
            Event::Inquired(progress) => self.nodes[node].inquired(now, due, progress),
            Event::Fetched((number, true)) if self.refused.contains(&node) => {
                self.nodes[node].refused(now, due, (number, false));
            }
            Event::Fetched(scrape) => self.nodes[node].fetched(now, due, scrape, scrape.1),
            Event::Offered(reply) => self.nodes[node].offered(now, due, reply),
            Event::Stored => self.nodes[node].stored(),
        }
    }

    fn poll(&mut self, node: usize) {
        while let Some((due, action)) = self.nodes[node].poll(self.now, &|_| false) {
            let latency = self.draw(self.latency_max);
            match action {
                TurnAction::Inquire(peers, turn) => {
                    self.after(latency, node, due, Event::Inquiry(peers, turn))
                }
                TurnAction::Fetch => {
                    let is_reached = !self.is_cut(node, TARGET);
                    self.is_connected[node] = is_reached;
                    self.requests.entry(due).or_default().extend(is_reached.then_some(node));
                    let failure_ms = if self.hangs { TIMING.timeout_ms } else { 1 };
                    let took = if is_reached { self.draw(5_000) } else { failure_ms };
                    self.after(took, node, due, Event::Fetched((self.count, is_reached)));
                }
                TurnAction::Offer(to, scrape) => {
                    self.after(latency, node, due, Event::Offer(to.node.parse().unwrap(), to.slot, scrape));
                }
                TurnAction::Store(slot, scrape) => {
                    let is_in_order = self.stored.range(due..).flat_map(|(_, all)| all).all(|s| s.0 != node);
                    assert!(is_in_order, "{node} stores {due}");
                    self.stored.entry(due).or_default().push((node, slot.0, scrape));
                    self.after(self.draw(300), node, due, Event::Stored);
                }
                TurnAction::Skip | TurnAction::SkipAndEnd => {}
            }
        }
        if let Some(at) = self.nodes[node].next_poll_ms() {
            assert!(at > self.now);
            self.events.insert((at, 0), (node, 0, Event::Poll));
        }
    }

    /// The nodes that have a response in slot 0.
    fn holders(&self, due: i64) -> BTreeSet<usize> {
        self.stored[&due].iter().filter(|(_, slot, scrape)| *slot == 0 && scrape.1).map(|s| s.0).collect()
    }
}

fn dues() -> impl Iterator<Item = i64> {
    (10_000..END_MS).step_by(10_000)
}

fn order() -> impl Strategy<Value = [usize; 3]> {
    Just([0, 1, 2]).prop_shuffle()
}

fn random() -> impl Strategy<Value = Vec<i64>> {
    proptest::collection::vec(prop_oneof![0i64..20, 0i64..100_000], 1..30)
}

fn times() -> impl Strategy<Value = Range<i64>> {
    (0i64..60_000, 0i64..40_000).prop_map(|(from, length)| from..from + length)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_target_gets_one_request_also_while_its_owner_changes(
        (before, after, random) in (order(), order(), random()),
        noticed in [30_000i64..60_000, 30_000i64..60_000, 30_000i64..60_000],
    ) {
        let mut world = World::new(before, random);
        (0..3).for_each(|node| world.after(noticed[node], node, 0, Event::View(after)));
        let world = world.run();
        for due in dues() {
            prop_assert!(world.requests[&due].len() == 1 && world.holders(due).len() >= 2, "{due}");
        }
        prop_assert_eq!([world.requests[&10_000][0], world.requests[&90_000][0]], [before[0], after[0]]);
        prop_assert_eq!(world.holders(90_000), [after[0], after[1]].into());
        prop_assert!(!world.nodes[after[0]].is_relieved() && !world.nodes[after[1]].is_relieved());
        prop_assert!(before[2] == after[2] || world.nodes[after[2]].is_relieved());
    }

    #[test]
    fn two_nodes_store_each_response_while_the_third_is_cut_off(
        (order, random, times, away) in (order(), random(), times(), 0usize..3),
    ) {
        let mut world = World::new(order, random);
        world.isolate(away, times);
        let world = world.run();
        for due in dues() {
            prop_assert!(world.holders(due).len() >= 2, "{due}: {:?}", world.stored[&due]);
        }
    }

    #[test]
    fn a_failure_is_stored_only_if_no_holder_reaches_the_target(
        (order, random, hangs) in (order(), random(), any::<bool>()),
    ) {
        let mut world = World { hangs, ..World::new(order, random) };
        world.cuts = vec![(order[0], TARGET, 19_000..99_000), (order[1], TARGET, 49_000..69_000)];
        let world = world.run();
        for due in dues() {
            let is_up = !(49_000..69_000).contains(&due);
            let stored = Vec::from_iter(world.stored[&due].iter().map(|(_, slot, scrape)| (*slot, scrape.1)));
            prop_assert_eq!((stored, world.requests[&due].len()), (vec![(0, is_up); 2], usize::from(is_up)));
        }
    }

    #[test]
    fn a_target_stays_with_the_holder_that_it_does_not_refuse_and_few_requests_are_repeated(
        (order, random, refused) in (order(), random(), 1usize..3),
    ) {
        let random = random.into_iter().map(|number| number % 2_000).collect();
        let world = World { refused: order[..refused].to_vec(), ..World::new(order, random) }.run();
        for due in dues() {
            let stored = Vec::from_iter(world.stored[&due].iter().map(|(_, slot, scrape)| (*slot, scrape.1)));
            prop_assert_eq!(stored, vec![(0, refused == 1); 2], "{}", due);
        }
        prop_assert!(dues().map(|due| world.requests[&due].len()).sum::<usize>() <= dues().count() + 2);
    }

    #[test]
    fn a_slot_never_has_two_scrapes_of_an_interval(
        (order, random, hangs) in (order(), random(), any::<bool>()),
        latency_max in prop_oneof![Just(30), Just(400)],
        cuts in proptest::collection::vec((0usize..3, 0usize..4, times()), 0..16),
    ) {
        let world = World { cuts, hangs, latency_max, ..World::new(order, random) }.run();
        for due in dues() {
            let stored = world.stored.get(&due);
            prop_assert!(stored.is_some(), "nothing at {due}");
            let mut slots = BTreeMap::new();
            for (_, slot, scrape) in stored.unwrap() {
                prop_assert_eq!(*slots.entry(slot).or_insert(scrape), scrape, "{}", due);
            }
        }
        prop_assert_eq!(&world.requests[&140_000], &[order[0]]);
    }
}

#[test]
fn slot_0_is_left_to_an_owner_that_lacks_the_call() {
    for (old, stored) in [(0, (1, 2)), (1, (0, 0))] {
        let world = World { lacks_call: Some(old), ..World::new([0, 1, 2], vec![7]) }.run();
        for due in dues() {
            assert_eq!(Vec::from_iter(world.stored[&due].iter().map(|s| (s.0, s.1))), [stored]);
        }
    }
}

#[test]
fn scrapes_do_not_pile_up_behind_a_storage_that_hangs() {
    let mut turns = ScrapeTurns::new(TIMING);
    let mut stored = Vec::new();
    for due in dues() {
        assert_eq!(turns.answer_offer(due, due, "a", ReplicaSlot(0), ()), OfferReply::Taken);
        stored.extend(turns.poll(due, &|_| false).map(|(due, _)| due));
    }
    for _ in 0..5 {
        turns.stored();
        stored.extend(turns.poll(END_MS, &|_| false).map(|(due, _)| due));
    }
    assert_eq!(stored, [10_000, 130_000, 140_000]);
    let early = turns.answer_offer(END_MS, END_MS + 20_000, "a", ReplicaSlot(0), ());
    assert_eq!(early, OfferReply::Declined, "a fast clock would end the scrapes of this node");
}

#[test]
fn a_scrape_that_takes_its_timeout_delays_the_next_and_a_pause_leaves_some_out() {
    let mut turns = ScrapeTurns::new(TIMING);
    turns.schedule(TargetNodes::default(), TIMING, 10_000);
    assert_eq!((turns.poll(5_000, &|_| false), turns.next_poll_ms()), (None, Some(10_040)));
    assert_eq!(turns.poll(10_040, &|_| false), Some((10_000, TurnAction::Fetch)));
    for (due, end, next) in
        [(10_000, 20_050, Some(20_000)), (20_000, 49_000, Some(40_000)), (40_000, 49_001, None)]
    {
        assert_eq!(turns.poll(end, &|_| false), None);
        turns.fetched(end, due, (), true);
        let actions = Vec::from_iter(std::iter::from_fn(|| turns.poll(end, &|_| false)));
        let fetch = next.map(|next| (next, TurnAction::Fetch));
        assert_eq!(
            actions,
            Vec::from_iter(fetch.into_iter().chain([(due, TurnAction::Store(ReplicaSlot(0), ()))]))
        );
        turns.stored();
    }
}

#[test]
fn a_holder_does_not_wait_long_for_a_scrape_that_does_not_get_through() {
    let holders = vec!["a".to_owned(), "b".to_owned()];
    let nodes =
        TargetNodes { me: "a".into(), voters: holders.clone(), holders, copies: 2, ..Default::default() };
    let mut turns = ScrapeTurns::new(TIMING);
    turns.schedule(nodes, TIMING, 10_000);
    while let Some((due, action)) = turns.poll(10_040, &|_| false) {
        match action {
            TurnAction::Inquire(..) => turns.inquired(10_040, due, Progress::None),
            TurnAction::Fetch => turns.fetched(10_040, due, (), true),
            other => assert!(matches!(other, TurnAction::Offer(..))),
        }
    }
    let answers =
        [14_000, 14_100].map(|now| turns.answer_inquiry(now, 10_000, (ScrapePriority::Holder(1), "b"), true));
    assert_eq!(answers, [Progress::Pending, Progress::Stuck]);
}

#[test]
fn a_scrape_goes_on_to_a_substitute_soon_and_the_silent_holder_need_not_wait() {
    let voters = ["a", "b", "c"].map(str::to_owned).to_vec();
    let holders = voters[..2].to_vec();
    let substitutes = voters[2..].to_vec();
    let mut turns = ScrapeTurns::new(TIMING);
    let nodes = TargetNodes { me: "a".into(), voters, holders, substitutes, copies: 2, ..Default::default() };
    turns.schedule(nodes, TIMING, 10_000);
    let mut offers = Vec::new();
    while let Some((due, action)) = turns.poll(10_040, &|_| false) {
        match action {
            TurnAction::Inquire(..) => turns.inquired(10_040, due, Progress::None),
            TurnAction::Offer(to, ()) => {
                let answer = turns.answer_inquiry(10_040, due, (ScrapePriority::Holder(1), "b"), true);
                offers.push((to.node, to.patience_ms, answer));
                turns.offered(10_040, due, OfferReply::NoAnswer);
            }
            _ => turns.fetched(10_040, due, (), true),
        }
    }
    assert_eq!(offers, [("b".into(), 2_000, Progress::Pending), ("c".into(), 5_000, Progress::Stuck)]);
    assert_eq!([12_000, 12_040].map(|now| turns.is_storage_behind(now)), [false, true]);
}

#[test]
fn of_two_nodes_the_one_whose_clock_is_behind_takes_all_scrapes_and_makes_none() {
    let holders = vec!["a".to_owned(), "b".to_owned()];
    let nodes =
        TargetNodes { me: "a".into(), voters: holders.clone(), holders, copies: 2, ..Default::default() };
    let mut turns = ScrapeTurns::new(TIMING);
    turns.schedule(nodes, TIMING, 30_000);
    for due in (30_000..END_MS).step_by(10_000) {
        assert_eq!(turns.answer_offer(due - 25_000, due, "b", ReplicaSlot(0), ()), OfferReply::Taken);
        assert_eq!(turns.poll(due - 25_000, &|_| false), Some((due, TurnAction::Store(ReplicaSlot(0), ()))));
        turns.stored();
        assert_eq!(turns.poll(due - 15_001, &|_| false), None);
    }
}

#[test]
fn a_new_holder_asks_the_former_ones_until_it_has_taken_a_scrape() {
    let (holders, former_holders) = (vec!["a".to_owned()], vec!["far".to_owned()]);
    let mut turns = ScrapeTurns::<()>::new(TIMING);
    turns.schedule(
        TargetNodes { me: "a".into(), holders, former_holders, ..Default::default() },
        TIMING,
        10_000,
    );
    for due in [10_000, 20_000] {
        let inquiry = TurnAction::Inquire(vec!["far".to_owned()], ScrapePriority::Newcomer(0));
        assert_eq!(turns.poll(due + 600, &|_| false), Some((due, inquiry)));
        turns.inquired(due + 600, due, Progress::Done);
        assert_eq!(turns.poll(due + 600, &|_| false), Some((due, TurnAction::Skip)));
    }
}

#[test]
fn a_former_holder_with_the_last_scrape_goes_before_an_owner_without_it() {
    let nodes = TargetNodes { me: "far".into(), holders: vec!["a".into(), "b".into()], ..Default::default() };
    let mut turns = ScrapeTurns::new(TIMING);
    turns.schedule(nodes, TIMING, 10_000);
    assert_eq!(turns.answer_offer(10_050, 10_000, "old", ReplicaSlot(0), ()), OfferReply::Taken);
    assert_eq!(turns.poll(10_050, &|_| false), Some((10_000, TurnAction::Store(ReplicaSlot(0), ()))));
    turns.stored();
    let owners = [ScrapePriority::Newcomer(0), ScrapePriority::Holder(0)];
    let answers = owners.map(|turn| turns.answer_inquiry(20_040, 20_000, (turn, "a"), false));
    assert_eq!((answers, turns.is_relieved()), ([Progress::Pending, Progress::None], false));
}

#[test]
fn a_node_ends_its_series_if_the_next_scrape_is_only_on_nodes_that_lack_its_last() {
    let nodes = TargetNodes { me: "far".into(), holders: vec!["a".into(), "b".into()], ..Default::default() };
    // The holder has the last scrape of the node, lacks it, has another of that time, or continues one that the node has missed.
    for (first_due, slot, due, action) in [
        (10_000, 0, 20_000, TurnAction::Skip),
        (20_000, 0, 20_000, TurnAction::SkipAndEnd),
        (10_000, 1, 20_000, TurnAction::SkipAndEnd),
        (20_000, 0, 30_000, TurnAction::SkipAndEnd),
    ] {
        let [mut far, mut holder] = [(); 2].map(|()| ScrapeTurns::new(TIMING));
        far.schedule(nodes.clone(), TIMING, 10_000);
        for (turns, slot, dues) in [(&mut far, 0, 10_000..=10_000), (&mut holder, slot, first_due..=due)] {
            for due in dues.step_by(10_000) {
                turns.answer_offer(due, due, "old", ReplicaSlot(slot), ());
                assert!(matches!(turns.poll(due, &|_| false), Some((_, TurnAction::Store(..)))));
                turns.stored();
            }
        }
        let now = due + 2_000;
        let Some((_, TurnAction::Inquire(_, turn))) = far.poll(now, &|_| false) else { panic!("no inquiry") };
        far.inquired(now, due, holder.answer_inquiry(now, due, (turn, "far"), false));
        assert_eq!(far.poll(now, &|_| false), Some((due, action)));
    }
}

#[test]
fn a_scrape_from_before_a_known_beginning_is_not_taken() {
    for (first_ms, reply) in
        [(10_000, OfferReply::Taken), (10_001, OfferReply::NoTarget), (i64::MAX, OfferReply::Taken)]
    {
        let mut turns = ScrapeTurns::new(TIMING);
        turns.limit_times(first_ms..=i64::MAX);
        assert_eq!(turns.answer_offer(10_050, 10_000, "b", ReplicaSlot(0), ()), reply);
    }
}

#[test]
fn no_scrape_begins_during_a_pause() {
    let mut turns = ScrapeTurns::<()>::new(TIMING);
    turns.schedule(TargetNodes::default(), TIMING, 10_000);
    turns.pause(true);
    assert_eq!(turns.poll(10_040, &|_| false), None);
    turns.pause(false);
    assert_eq!(turns.poll(10_500, &|_| false), Some((10_000, TurnAction::Fetch)));
}

#[test]
fn a_leader_asks_the_others_after_a_pause() {
    let mut world = World::new([0, 1, 2], vec![7]).run();
    let due = world.now / 10_000 * 10_000 + 50_000;
    let action =
        std::iter::from_fn(|| world.nodes[0].poll(due + 9_000, &|_| false)).find(|(at, _)| *at == due);
    assert!(matches!(action, Some((_, TurnAction::Inquire(..)))), "{action:?}");
}
