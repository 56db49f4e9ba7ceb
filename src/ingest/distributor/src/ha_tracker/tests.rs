//! Senders, nodes and links in simulated time, against a model of what must be stored.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use async_trait::async_trait;
use futures::executor::block_on;
use koios_model::{Labels, ManualClock};
use koios_remote_api::{PushSample, PushSeries, PushValue};

use super::*;

const TIMEOUT_MS: i64 = 30_000;

#[derive(Default)]
struct World {
    nodes: Mutex<Vec<Arc<HaElections>>>,
    /// Messages from the first node to the second are lost.
    cuts: Mutex<BTreeSet<(usize, usize)>>,
    stored: Mutex<BTreeMap<String, BTreeSet<i64>>>,
    account: SampleAccount,
    problems: NodeProblems,
}

/// The world as one node sees it.
struct Seat(Arc<World>, usize);

#[async_trait]
impl PairHolders for Seat {
    async fn exchange(
        &self,
        _: u64,
        message: &(dyn Fn() -> PairMessage + Sync),
    ) -> Result<Vec<PairMessage>, PushError> {
        let (nodes, cuts, mut replies) = (self.0.nodes.lock().clone(), self.0.cuts.lock(), Vec::new());
        for to in (0..nodes.len()).filter(|to| *to != self.1 && !cuts.contains(&(self.1, *to))) {
            let reply = nodes[to].merge(message())?;
            replies.extend((!cuts.contains(&(to, self.1))).then_some(reply));
        }
        if replies.len() >= nodes.len() / 2 { Ok(replies) } else { Err(unavailable("no quorum".to_owned())) }
    }
}

#[async_trait]
impl WriteBackend for Seat {
    async fn push(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        for (series, sample) in batch.series.iter().zip(&batch.samples) {
            self.0
                .stored
                .lock()
                .entry(series.labels().metric_name().to_owned())
                .or_default()
                .insert(sample.t);
        }
        Ok(PushOutcome::default())
    }
}

struct Simulation {
    world: Arc<World>,
    clock: Arc<ManualClock>,
    /// Confirmed samples, without those that a killed node held.
    confirmed: usize,
}

impl Simulation {
    fn new(size: usize) -> Self {
        let simulation = Self { world: Arc::default(), clock: ManualClock::at(0), confirmed: 0 };
        *simulation.world.nodes.lock() = (0..size).map(|at| simulation.process(at)).collect();
        simulation
    }

    fn process(&self, at: usize) -> Arc<HaElections> {
        let seat = Arc::new(Seat(self.world.clone(), at));
        Arc::new(HaElections::new(
            seat.clone(),
            seat,
            self.world.account.clone(),
            self.clock.clone(),
            TIMEOUT_MS,
        ))
    }

    fn restart(&mut self, at: usize) {
        let old = std::mem::replace(&mut self.world.nodes.lock()[at], self.process(at));
        self.confirmed -= old.held_samples.load(Relaxed);
    }

    fn send(&mut self, to: usize, replica: &str, samples: &[(&str, i64)]) -> bool {
        let mut batch = PushBatch::default();
        for (at, (name, t)) in (0..).zip(samples) {
            batch.series.push(PushSeries::new(Labels::from_pairs([("__name__", *name)]), at..at + 1));
            batch.samples.push(PushSample { t: *t, v: PushValue::Float(1.0), start: 0 });
        }
        let node = self.world.nodes.lock()[to].clone();
        let is_confirmed =
            block_on(node.push(&Sender { pair: 1, replica: replica.into() }, batch.into())).is_ok();
        self.confirmed += if is_confirmed { samples.len() } else { 0 };
        is_confirmed
    }

    fn wait(&self, seconds: i64) {
        for _ in 0..seconds {
            self.clock.advance_ms(1000);
            let nodes = self.world.nodes.lock().clone();
            nodes.iter().for_each(|node| block_on(node.check(&self.world.problems)));
        }
    }

    fn times(&self, name: &str) -> Vec<i64> {
        self.world.stored.lock()[name].iter().copied().collect()
    }
}

#[test]
fn while_both_send_only_one_is_stored_at_any_interval() {
    for seconds in [3, 15, 60, 90] {
        let mut simulation = Simulation::new(3);
        simulation.world.cuts.lock().insert((0, 1));
        let all = Vec::from_iter((0..40).map(|round| round * seconds * 1000));
        for t in &all {
            assert!(simulation.send(0, "a", &[("m", *t)]));
            simulation.wait(seconds / 3);
            assert!(simulation.send(1, "b", &[("m", t + seconds * 333)]));
            simulation.wait(seconds * 2 / 3);
        }
        assert_eq!(simulation.times("m"), all, "every {seconds} s");
    }
}

#[test]
fn shards_with_the_label_of_one_pair_are_stored_once_and_reported() {
    let mut simulation = Simulation::new(1);
    for t in (0..20).map(|round| round * 15_000) {
        for (offset, (replica, name)) in (0..).zip([("0a", "m"), ("0b", "m"), ("1a", "n"), ("1b", "n")]) {
            assert!(simulation.send(0, replica, &[(name, t + offset)]));
        }
        simulation.wait(15);
    }
    assert_eq!([simulation.times("m").len(), simulation.times("n").len()], [20, 20]);
    assert!(simulation.world.problems.list()[0].cause.contains(r#""0a" and "1a" of one HA pair"#));
}

#[test]
fn a_standby_beyond_the_bound_has_to_try_again() {
    let mut simulation = Simulation::new(1);
    simulation.world.nodes.lock()[0].held_bytes.store(HELD_BYTES_MAX, Relaxed);
    let sent = [("a", 0), ("b", 5), ("a", 10), ("b", 5)];
    assert_eq!(sent.map(|(replica, t)| simulation.send(0, replica, &[("m", t)])), [true, false, true, true]);
}

#[test]
fn each_scrape_is_stored_once_through_seeded_faults() {
    const FAULTS: i64 = 10;
    const ROUNDS: i64 = 20;
    const SERIES: [(&str, i64); 3] = [("fresh", 0), ("lagging", 600_000), ("lost_target", 0)];
    for (seed, size) in (0..120).zip([1, 3, 3].into_iter().cycle()) {
        let mut state: u64 = seed;
        let mut below = |n: usize| {
            state = xxhash_rust::xxh64::xxh64(b"next", state);
            state as usize % n
        };
        let (mut simulation, mut queues) =
            (Simulation::new(size), <[VecDeque<Vec<(&str, i64)>>; 2]>::default());
        for phase in 0..FAULTS {
            let (fault, troubled) = (below(5), below(2));
            *simulation.world.cuts.lock() = BTreeSet::from([(below(size), below(size))]);
            if fault == 0 {
                simulation.restart(below(size));
            }
            for (round, sender) in (0..ROUNDS).flat_map(|round| [(round, 0), (round, 1)]) {
                let has = |kind: usize| fault == kind && sender == troubled && (2..12).contains(&round);
                let t = (phase * ROUNDS + round) * 10_000 + sender as i64 * 5000;
                // The sender is dead (1), lacks a target (2), or cannot send for a while (3).
                let scraped = &SERIES[..3 - usize::from(has(2))];
                queues[sender].extend(
                    (!has(1)).then(|| Vec::from_iter(scraped.iter().map(|(name, lag)| (*name, t - lag)))),
                );
                while let Some(samples) = queues[sender].front().filter(|_| !has(3)) {
                    // Some responses are lost.
                    if simulation.send(below(size), ["a", "b"][sender], samples) && below(10) > 0 {
                        queues[sender].pop_front();
                    }
                }
                simulation.wait(5);
            }
        }
        simulation.wait(100);
        for (name, lag) in SERIES {
            let rounds = Vec::from_iter(simulation.times(name).iter().map(|t| (t + lag) / 10_000));
            let counts = Vec::from_iter(rounds.chunk_by(|a, b| a == b).map(<[i64]>::len));
            assert_eq!(counts.len() as i64, FAULTS * ROUNDS, "a gap: seed {seed}, {name}: {rounds:?}");
            assert!(
                counts.windows(3).all(|three| three.contains(&1)),
                "twice: seed {seed}, {name}: {rounds:?}"
            );
            assert!(rounds.len() - counts.len() <= 2 * FAULTS as usize, "seed {seed}, {name}: {rounds:?}");
        }
        let totals = simulation.world.account.totals();
        assert!(
            totals.is_balanced() && totals.received == simulation.confirmed as u64,
            "seed {seed}: {totals:?}"
        );
    }
}
