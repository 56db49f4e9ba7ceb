//! Scraped, pushed and late samples under random faults. The model is the set of all samples that were stored.
//! At the end the account of the queue must balance, and agree with what the receiver has answered.

use std::collections::{BTreeMap, BTreeSet};

use koios_model::Labels;

use koios_remote_write_queue::request::Response;

use crate::world::{Rng, TICK_MS, World, metric};

const SECONDS: u64 = 500;
const V1: &str = "queue_config: {max_samples_per_send: 50, batch_send_deadline: 2s}";
const V2: &str = "protobuf_message: io.prometheus.write.v2.Request, queue_config: {max_samples_per_send: 50}";

const RELABEL: &str = "write_relabel_configs: [{source_labels: [__name__], regex: unwanted, action: drop}]";

#[derive(Clone, Copy, PartialEq)]
enum Faults {
    None,
    /// Nodes and the receiver die.
    Kills,
    /// Besides, links are cut, configurations reloaded, and requests must be repeated.
    All,
}

struct Run {
    world: World,
    rng: Rng,
    nodes: usize,
    /// Whether the receiver takes samples only in order.
    is_strict: bool,
    wanted: BTreeMap<Labels, BTreeSet<i64>>,
    /// Copies that are on their way: when they arrive, the node, the series and the time.
    copies: Vec<(i64, usize, Labels, i64)>,
}

impl Run {
    fn new(seed: u64, nodes: usize, is_strict: bool) -> Self {
        let world = World::new(seed, nodes, &format!("{RELABEL}, {}", if is_strict { V1 } else { V2 }));
        world.shared.received.lock().is_strict = is_strict;
        *world.shared.series_max.lock() = if seed.is_multiple_of(3) { 4 * nodes } else { usize::MAX };
        Self { world, rng: Rng(!seed), nodes, is_strict, wanted: BTreeMap::new(), copies: Vec::new() }
    }

    fn expect(&mut self, labels: &Labels, t: i64, copies: usize) {
        // The only copy of a sample comes late if its node dies before it is read.
        if copies >= if self.is_strict { self.nodes.min(2) } else { 1 } {
            self.wanted.entry(labels.clone()).or_default().insert(t);
        }
    }

    /// A majority stores the sample at once, and another node up to three seconds later.
    fn push(&mut self, labels: &Labels, t: i64) {
        let (first, now, mut copies) = (self.rng.below(3) as usize, self.world.now_ms(), 0);
        let running = Vec::from_iter(
            (0..self.nodes).map(|n| (first + n) % self.nodes).filter(|n| self.world.log(*n).is_some()),
        );
        for node in running.iter().filter(|_| running.len() > self.nodes / 2) {
            if copies == 2 {
                self.copies.push((now + self.rng.below(3000) as i64, *node, labels.clone(), t));
            } else {
                copies += usize::from(self.world.append(*node, 0, labels, t, 1.0));
            }
        }
        self.expect(labels, t, copies);
    }

    fn write(&mut self) {
        let now = self.world.now_ms();
        for target in (0..3).filter(|target| now % 1000 == *target as i64 * 250) {
            let labels = metric("scraped").with("instance", &target.to_string());
            let scrape = |slot: &usize| {
                self.world.append((target + slot) % self.nodes, *slot as u8, &labels, now, 1.0)
            };
            let copies = (0..self.nodes.min(2)).filter(scrape).count();
            self.expect(&labels, now, copies);
        }
        let jitter = self.rng.below(200) as i64;
        match self.rng.below(12) {
            0 | 1 => self.push(&metric("pushed"), now - jitter),
            2 => self.push(&metric("lagging"), now - jitter - if self.is_strict { 20_000 } else { 200_000 }),
            3 if !self.is_strict && jitter < 20 => self.push(&metric("pushed"), now - 7_000 * jitter),
            4 => _ = self.world.append(0, 0, &metric("secret").with("__koios_tenant__", "other"), now, 1.0),
            5 if jitter < 10 => self.push(&metric("bad"), now),
            6 => self.push(&metric("unwanted"), now),
            _ => {}
        }
        for (_, node, labels, t) in self.copies.extract_if(.., |copy| copy.0 <= now) {
            self.world.append(node, 0, &labels, t, 1.0);
        }
    }

    fn disturb(&mut self) {
        let (shared, node) = (self.world.shared.clone(), self.rng.below(self.nodes as u64) as usize);
        match self.rng.below(400) {
            // Two senders at a time overtake each other, which a strict receiver does not allow.
            0..4 if self.nodes > 1 && !self.is_strict => {
                shared.cut_links.lock().push([node, (node + 1) % self.nodes])
            }
            4 | 5 => shared.cut_links.lock().clear(),
            6..10 => self.world.reload(node, self.rng.below(2) == 0),
            10..14 => shared.received.lock().next.push(Response { status: 503, ..Response::default() }),
            14..18 => shared.received.lock().lost_responses += 1,
            _ => {}
        }
    }

    fn run(&mut self, faults: Faults) {
        let (mut nodes_back_ms, mut receiver_back_ms) = (0, 0);
        for _ in 0..SECONDS * 1000 / TICK_MS {
            let now = self.world.now_ms();
            if now >= nodes_back_ms {
                (0..self.nodes).for_each(|node| self.world.start(node));
            }
            match self.rng.below(if faults == Faults::None { 1 } else { 400 }) {
                fault @ 1..=7 if now >= nodes_back_ms => {
                    let killed =
                        (0..self.nodes).filter(|node| fault == 7 || fault as usize % self.nodes == *node);
                    killed.for_each(|node| self.world.kill(node));
                    nodes_back_ms = now + self.rng.below(90_000) as i64;
                }
                8 if now >= receiver_back_ms => receiver_back_ms = now + self.rng.below(150_000) as i64,
                _ => {}
            }
            self.world.shared.received.lock().is_away = now < receiver_back_ms;
            if faults == Faults::All {
                self.disturb();
            }
            self.write();
            self.world.tick();
        }
        (0..self.nodes).for_each(|node| self.world.start(node));
        self.world.shared.received.lock().is_away = false;
        if faults == Faults::All {
            self.world.shared.cut_links.lock().clear();
            (0..self.nodes).for_each(|node| self.world.reload(node, false));
            self.world.run(300);
        }
        self.world.run(120);
    }

    fn check_account(&mut self, seed: u64) {
        let (totals, received) =
            (self.world.queue.status.account.totals(), self.world.shared.received.lock());
        let dropped = |reason: &str| totals.drops.get(reason).map_or(0, |drops| drops.total);
        assert!(totals.is_balanced(), "seed {seed}: {totals:?}");
        assert_eq!(totals.stored, received.confirmed, "seed {seed}");
        let refused = dropped("refused") + dropped("probably_repeated");
        // A request of version 1.0 is not halved without end.
        assert!(refused == received.refused || self.is_strict && refused > received.refused, "seed {seed}");
        assert_eq!(totals.dropped(), refused + dropped("relabelled"), "seed {seed}");
        for (name, counted) in [("bad", refused), ("unwanted", dropped("relabelled"))] {
            let stored = self.wanted.remove(&metric(name)).unwrap_or_default().len() as u64;
            assert!(counted >= stored, "seed {seed}: {counted} of {stored} samples of {name} are counted");
        }
    }

    /// Returns the number of samples, and that of those that arrived twice.
    fn check(&mut self, seed: u64) -> (usize, usize) {
        self.check_account(seed);
        for (labels, wanted) in &self.wanted {
            let received = BTreeSet::from_iter(self.world.received(labels).into_iter().map(|(t, _)| t));
            let missing = Vec::from_iter(wanted.difference(&received));
            assert!(missing.is_empty(), "seed {seed}: {labels} lacks {missing:?}");
        }
        assert!((0..self.nodes).all(|node| self.world.log(node).unwrap().is_sent()), "seed {seed}");
        let received = self.world.shared.received.lock();
        assert!(received.samples.keys().all(|labels| labels.metric_name() != "secret"), "seed {seed}");
        (self.wanted.values().map(BTreeSet::len).sum(), received.twice)
    }
}

fn seeds() -> u64 {
    std::env::var("KOIOS_SEEDS").map_or(40, |text| text.parse().unwrap())
}

#[test]
fn without_faults_each_sample_arrives_once() {
    for seed in 0..8 {
        let mut run = Run::new(seed, if seed < 2 { 1 } else { 3 }, seed % 2 == 0);
        run.run(Faults::None);
        assert_eq!(run.check(seed).1, 0, "seed {seed}");
    }
}

#[test]
fn each_sample_arrives_while_nodes_and_the_receiver_die() {
    let (mut samples, mut twice) = (0, 0);
    for seed in 0..seeds() {
        let mut run = Run::new(seed, if seed % 5 == 4 { 1 } else { 3 }, seed % 2 == 0);
        run.run(Faults::Kills);
        let counts = run.check(seed);
        if run.is_strict {
            (samples, twice) = (samples + counts.0, twice + counts.1);
        }
    }
    assert!(twice * 50 < samples, "{twice} of {samples} samples arrived twice");
}

#[test]
fn each_sample_arrives_or_is_counted_with_cut_links_reloads_and_retries() {
    for seed in 0..seeds() {
        let mut run = Run::new(seed, if seed % 5 == 4 { 1 } else { 3 }, seed % 4 == 0);
        run.run(Faults::All);
        run.check(seed);
    }
}
