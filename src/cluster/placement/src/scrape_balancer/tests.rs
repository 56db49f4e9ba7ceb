//! The balancer in a small simulated cluster: it evens out the loads, and every slot is scraped at all times.

use super::*;
use crate::scrape_handover::{HandoverTarget, ScrapeHandover};
use koios_test_members::{member, view_of};
use proptest::prelude::*;

const S: u64 = 1_000_000_000;

fn slots(node: &ScrapeHandover, with_leaving: bool) -> impl Iterator<Item = SlotKey> {
    node.held()
        .iter()
        .filter(move |(_, held)| with_leaving || !held.is_leaving)
        .map(|(key, held)| (*key, held.slot))
}

/// Scraping nodes in one process; gossip and messages take a second.
struct Cluster {
    names: Vec<String>,
    zones: usize,
    replicas: u8,
    rates: BTreeMap<u64, f64>,
    balances: Vec<ScrapeBalancer>,
    handovers: Vec<ScrapeHandover>,
    loads: Vec<Option<u32>>,
    last: BTreeMap<(usize, SlotKey), i64>,
    moved: usize,
    most_given: usize,
}

impl Cluster {
    fn new(nodes: usize, zones: usize, replicas: u8, rates: &[f64]) -> Self {
        Self {
            names: (0..nodes).map(|i| format!("n{i}")).collect(),
            zones,
            replicas,
            rates: rates.iter().enumerate().map(|(i, r)| (i as u64 * 7_919, *r)).collect(),
            balances: (0..nodes).map(|_| ScrapeBalancer::default()).collect(),
            handovers: (0..nodes).map(|_| ScrapeHandover::default()).collect(),
            loads: vec![None; nodes],
            last: BTreeMap::new(),
            moved: 0,
            most_given: 0,
        }
    }

    fn with_a_huge_target() -> Self {
        Self::new(3, 1, 1, &[&[200.0; 45][..], &[4_000.0]].concat())
    }

    fn view(&self, me: usize) -> Arc<ClusterView> {
        let members = self.names.iter().enumerate().map(|(i, n)| {
            let mut m = member(n, &format!("z{}", i % self.zones), 1);
            m.record.load = self.loads[i];
            m
        });
        Arc::new(view_of(&self.names[me], members))
    }

    fn targets(&self) -> Vec<HandoverTarget> {
        self.rates
            .keys()
            .map(|key| HandoverTarget { key: *key, interval_ms: 15_000, is_of_new_version: false })
            .collect()
    }

    /// Simulates one second: every node updates its view, scrapes and offers slots.
    fn second(&mut self, now: u64) -> Result<(), TestCaseError> {
        let now_ms = (now / 1_000_000) as i64;
        for i in 0..self.names.len() {
            let (view, targets) = (self.view(i), self.targets());
            let moves = self.balances[i].assignments();
            prop_assert!(self.handovers[i].update(now, &view, self.replicas, &targets, &moves).is_empty());
            if (now / S).is_multiple_of(15) {
                self.last.extend(slots(&self.handovers[i], true).map(|at| ((i, at), now_ms)));
                for key in Vec::from_iter(self.handovers[i].leaving()) {
                    let is_holder = |h: &ScrapeHandover| slots(h, false).any(|at| at.0 == key);
                    if self.handovers.iter().filter(|h| is_holder(h)).count() >= usize::from(self.replicas) {
                        self.handovers[i].forget(key);
                    }
                }
            }
            let held: Vec<HeldSlot> = slots(&self.handovers[i], false)
                .map(|(key, slot)| HeldSlot {
                    key,
                    slot,
                    rate: self.last.contains_key(&(i, (key, slot))).then(|| self.rates[&key]),
                })
                .collect();
            let offers = self.balances[i].update(now, &view, self.replicas, &held);
            for offer in offers {
                let to = self.names.iter().position(|n| *n == offer.to.name).unwrap();
                let taken = self.balances[to].accept_offer(now, &(self.names[i].clone(), 1), &offer.slots);
                let by = (offer.to.name.clone(), offer.to.generation);
                let rate = |at: &SlotKey| (*at, offer.slots.iter().find(|s| s.0 == *at).unwrap().1);
                let taken: Vec<(SlotKey, f64)> = taken.iter().map(rate).collect();
                self.moved += taken.len();
                self.balances[i].offer_accepted(now, &by, offer.slots.len(), &taken);
            }
            self.loads[i] = self.balances[i].gossiped_load();
            self.most_given = self.most_given.max(self.balances[i].moved_slot_counts().0);
        }
        Ok(())
    }

    /// Number of nodes that scrape each slot.
    fn scrapers(&self) -> BTreeMap<SlotKey, usize> {
        let mut out = BTreeMap::new();
        for h in &self.handovers {
            slots(h, true).for_each(|at| *out.entry(at).or_default() += 1);
        }
        out
    }

    fn run(&mut self, from: u64, to: u64) -> Result<(), TestCaseError> {
        let slots = usize::from(self.replicas).min(self.names.len()) * self.rates.len();
        for s in from..to {
            self.second(s * S)?;
            let scrapers = self.scrapers();
            prop_assert_eq!(scrapers.len(), slots, "a slot is nobody's at {}", s);
            prop_assert!(scrapers.values().all(|n| *n <= 2), "at {s}: {scrapers:?}");
        }
        Ok(())
    }

    fn real_loads(&self) -> Vec<f64> {
        let held = |h: &ScrapeHandover| slots(h, false).map(|(k, _)| self.rates[&k]).sum();
        self.handovers.iter().map(held).collect()
    }
}

#[test]
fn small_targets_leave_the_owner_of_a_huge_one() {
    let mut c = Cluster::with_a_huge_target();
    c.run(0, 16).unwrap();
    let before = c.real_loads();
    let mean = before.iter().sum::<f64>() / 3.0;
    assert!(before.iter().any(|l| *l > OVERLOAD_FACTOR * mean), "{before:?} is balanced already");
    c.run(16, 200).unwrap();
    let after = c.real_loads();
    assert!(after.iter().all(|l| *l <= OVERLOAD_FACTOR * mean), "{before:?} became {after:?}");
    let moved = c.moved;
    c.run(200, 500).unwrap();
    assert_eq!(c.moved, moved, "it stands still");
    // The move is renewed before it ends, so nothing flaps at ten minutes either.
    c.run(500, 1_500).unwrap();
    assert!(c.real_loads().iter().all(|l| *l <= OVERLOAD_FACTOR * mean));
    assert!(c.balances.iter().map(|b| b.moved_slot_counts().0).sum::<usize>() > 0);
}

#[test]
fn quiet_nodes_and_nodes_that_nobody_knows_move_nothing() {
    let mut rates = vec![1.0; 20];
    rates.push(500.0);
    let mut c = Cluster::new(3, 1, 2, &rates);
    c.run(0, 120).unwrap();
    assert_eq!(c.moved, 0, "below the floor");
    let mut b = ScrapeBalancer::default();
    let busy = [HeldSlot { key: 1, slot: ReplicaSlot(0), rate: Some(9_000.0) }];
    assert_eq!(b.update(100 * S, &c.view(0), 2, &busy), [], "the ready nodes are new");
    c.loads[1] = None;
    assert_eq!(b.update(200 * S, &c.view(0), 2, &busy), [], "the load of one is unknown");
}

#[test]
fn a_move_ends_with_its_time_and_with_either_process() {
    let mut c = Cluster::with_a_huge_target();
    c.run(0, 200).unwrap();
    let giver = c.balances.iter().position(|b| b.moved_slot_counts().0 > 0).expect("one that gave");
    let (at, moved) = c.balances[giver].given.iter().next().map(|(at, m)| (*at, m.clone())).unwrap();
    let taker = c.names.iter().position(|n| *n == moved.with.0).unwrap();
    let holder = |b: &ScrapeBalancer| b.assignments().holder(at.0, at.1, &c.names[giver]).to_owned();
    assert_eq!(
        (holder(&c.balances[giver]), holder(&c.balances[taker])),
        (moved.with.0.clone(), moved.with.0.clone())
    );
    assert_eq!(c.balances[taker].previous_owner(&at).map(|t| t.0), Some(&*c.names[giver]));
    // The receiver restarts.
    let mut view = (*c.view(giver)).clone();
    let mut reborn = (*view.members[&moved.with.0]).clone();
    reborn.generation += 1;
    view.members.insert(moved.with.0.clone(), Arc::new(reborn));
    c.balances[giver].update(201 * S, &Arc::new(view), 1, &[]);
    assert_eq!(holder(&c.balances[giver]), c.names[giver]);
    assert!(c.balances[taker].previous_owner(&at).is_some());
    c.balances[taker].expire(moved.until_ns);
    assert!(c.balances[taker].previous_owner(&at).is_none());
}

#[test]
fn a_node_that_was_paused_finds_its_moved_slots_scraped() {
    let mut c = Cluster::with_a_huge_target();
    c.run(0, 200).unwrap();
    let giver = c.balances.iter().position(|b| b.moved_slot_counts().0 > 0).expect("one that gave");
    for other in (0..3).filter(|n| *n != giver) {
        let (before, view) = (c.balances[other].assignments(), c.view(other));
        let mut without = (*view).clone();
        without.members.remove(&c.names[giver]);
        c.balances[other].update(200 * S, &Arc::new(without), 1, &[]);
        assert_eq!(c.balances[other].moved_slot_counts(), (0, 0));
        c.balances[other].update(201 * S, &view, 1, &[]);
        assert_eq!(c.balances[other].assignments(), before);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    /// Whatever the targets return: every slot is scraped at every moment, by two nodes only for a moment, and the
    /// moves stop.
    #[test]
    fn it_comes_to_rest(
        nodes in 2usize..6,
        zones in 1usize..3,
        replicas in 1u8..3,
        rates in proptest::collection::vec(0.0f64..3_000.0, 5..40),
    ) {
        let mut c = Cluster::new(nodes, zones, replicas, &rates);
        c.run(0, 300)?;
        let moved = c.moved;
        c.run(300, 420)?;
        prop_assert!(c.moved <= moved + 1, "{} moves, then {}", moved, c.moved);
        prop_assert!(c.most_given <= rates.len() * 2);
        prop_assert!(c.scrapers().values().filter(|n| **n > 1).count() <= 1);
    }
}
