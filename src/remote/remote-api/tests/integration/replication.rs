//! Copies by numbers against a simple model, while messages are lost, repeated and reordered, and nodes restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_chunk::IntHistogram;
use koios_model::{Exemplar, Labels, ManualClock};
use koios_remote_api::replica_messages::{read_batch, write_outcome};
use koios_remote_api::replication::{
    CopySource, NumberedOutcome, PeerNumbers, PeerProcess, ReceivedCopy, SentCopy,
};
use koios_remote_api::series_cache::CachedSeries;
use koios_remote_api::{
    PushBatch, PushExemplar, PushOutcome, PushRejectReason, PushSample, PushSeries, PushValue, SeriesCache,
    WriteLimits,
};
use proptest::prelude::*;

fn cache() -> Arc<SeriesCache> {
    Arc::new(SeriesCache::new(ManualClock::at(0)))
}

/// The model of a head refuses these.
fn is_refused(sample: &PushSample) -> bool {
    sample.t % 7 == 0
}

/// A node that stores copies. Every sample of a test has its own time.
struct Holder {
    /// `None` for a node that knows no numbers.
    cache: Option<Arc<SeriesCache>>,
    generation: u64,
    /// By id, which starts anew with each process. Removed series leave a gap.
    series: Vec<Option<Labels>>,
    stored: BTreeMap<i64, (Labels, PushSample)>,
    exemplars: BTreeMap<i64, Labels>,
    by_number: usize,
}

impl Holder {
    fn new() -> Self {
        let (series, stored, exemplars) = Default::default();
        Self { cache: Some(cache()), generation: 1, series, stored, exemplars, by_number: 0 }
    }

    fn process(&self) -> PeerProcess<'static> {
        PeerProcess { name: "holder", generation: self.generation }
    }

    fn store(&mut self, labels: &Labels, sample: &PushSample) -> Option<PushRejectReason> {
        if is_refused(sample) {
            return Some(PushRejectReason::TooOld);
        }
        let earlier = self.stored.insert(sample.t, (labels.clone(), sample.clone()));
        assert!(earlier.is_none_or(|earlier| earlier == (labels.clone(), sample.clone())));
        None
    }

    fn store_batch(&mut self, batch: &PushBatch) -> PushOutcome {
        let mut outcome = PushOutcome::default();
        for (number, at) in (0..).zip(batch.series_indexes()) {
            let refusal = self.store(batch.series[at as usize].labels(), &batch.samples[number as usize]);
            outcome.rejected.extend(refusal.map(|why| (number, why)));
        }
        let labels = |e: &PushExemplar| (e.exemplar.t, batch.series[e.series as usize].labels().clone());
        self.exemplars.extend(batch.exemplars.iter().map(labels));
        outcome
    }

    /// Two shards take turns.
    fn id(position: usize) -> u64 {
        (position as u64 % 2) << 48 | (position as u64 / 2)
    }

    fn receive(&mut self, message: &[u8]) -> Option<Vec<u8>> {
        let Some(cache) = self.cache.clone() else {
            let batch = read_batch(message, &WriteLimits::default()).ok()?;
            return Some(write_outcome(&self.store_batch(&batch)));
        };
        let copy = ReceivedCopy::read(message, &WriteLimits::default(), &cache).unwrap();
        let (mut numbered, mut newest) = (NumberedOutcome::default(), BTreeMap::new());
        for (at, (id, sample)) in (0..).zip(copy.ids.iter().zip(&copy.samples)) {
            let position = (0..self.series.len()).find(|position| Self::id(*position) == *id);
            let Some(labels) = position.and_then(|position| self.series[position].clone()) else {
                numbered.unknown.push(at);
                continue;
            };
            assert!(copy.labelled.series.iter().all(|series| *series.labels() != labels), "in both parts");
            assert!(newest.insert(*id, sample.t).is_none_or(|t| t < sample.t), "out of order");
            numbered.rejected.extend(self.store(&labels, sample).map(|why| (at, why)));
            self.by_number += 1;
        }
        for (series, (fingerprint, _)) in
            copy.labelled.series.iter().zip(cache.identify(&copy.labelled.series))
        {
            let labels = Some(series.labels().clone());
            let position = self.series.iter().position(|known| *known == labels).unwrap_or_else(|| {
                self.series.push(labels);
                self.series.len() - 1
            });
            cache.update(&[(
                fingerprint,
                Some(CachedSeries { id: Self::id(position), hash: series.hash64() }),
            )]);
        }
        Some(copy.reply(self.store_batch(&copy.labelled), &numbered, &cache))
    }
}

/// A message that is under way.
#[derive(Clone)]
struct Flight {
    source: Arc<CopySource>,
    peer: PeerProcess<'static>,
    samples: Vec<u32>,
    sent: Arc<SentCopy>,
    message: Vec<u8>,
    reply: Option<Vec<u8>>,
}

impl Flight {
    fn new(source: Arc<CopySource>, peer: PeerProcess<'static>, samples: Vec<u32>, is_resend: bool) -> Self {
        let (message, sent) = source.encode(peer, &samples, &[], is_resend);
        Self { source, peer, samples, sent: Arc::new(sent), message, reply: None }
    }

    /// Checks that the holder has what the reply acknowledges. Returns the resend.
    fn finish(self, reply: &[u8], holder: &Holder) -> Option<Self> {
        let (outcome, unknown) = self.source.read_reply(self.peer, &self.sent, reply).unwrap();
        let batch = &self.source.batch;
        for &number in self.samples.iter().filter(|number| !unknown.contains(number)) {
            let (sample, at) = (&batch.samples[number as usize], batch.series_index(number).unwrap());
            let labels = batch.series[at].labels();
            assert_eq!(outcome.rejected.iter().any(|(n, _)| *n == number), is_refused(sample));
            assert!(is_refused(sample) || holder.stored[&sample.t] == (labels.clone(), sample.clone()));
            for e in batch.exemplars.iter().filter(|e| e.series as usize == at) {
                assert_eq!(&holder.exemplars[&e.exemplar.t], labels);
            }
        }
        (!unknown.is_empty()).then(|| Self::new(self.source, self.peer, unknown, true))
    }
}

/// A batch with one sample for each pair of series and kind. Times follow those in `all`, which gets the samples.
fn batch(samples: &[(u8, u8)], all: &mut Vec<(Labels, PushSample)>) -> Arc<PushBatch> {
    let mut batch = PushBatch::default();
    for (at, &(series, kind)) in (0..).zip(samples) {
        let t = all.len() as i64;
        let v = match kind {
            0 => PushValue::Float(koios_model::stale_nan()),
            1 => {
                PushValue::Histogram(Arc::new(IntHistogram { count: 2, zero_count: 2, ..Default::default() }))
            }
            2 => PushValue::FloatHistogram(Arc::default()),
            _ => PushValue::Float((t - 20) as f64 / f64::from(kind - 2)),
        };
        if kind == 3 {
            batch
                .exemplars
                .push(PushExemplar { series: at, exemplar: Exemplar { labels: Labels::empty(), t, v: 1.0 } });
        }
        let labels = Labels::from_pairs([("__name__", "m"), ("n", series.to_string().as_str())]);
        let sample = PushSample { t, v, start: i64::from(kind % 2) * -t };
        batch.series.push(PushSeries::new(labels.clone(), at..at + 1));
        batch.samples.push(sample.clone());
        all.push((labels, sample));
    }
    Arc::new(batch)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        failure_persistence: None,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..Default::default()
    })]

    #[test]
    fn no_sample_goes_astray(steps in prop::collection::vec(
        (0u8..100, 0usize..1000, prop::collection::vec((0u8..12, 0u8..20), 1..10)),
        600,
    )) {
        let (mut holder, mut flights, mut all) = (Holder::new(), Vec::<Flight>::new(), Vec::new());
        let mut senders = [(); 2].map(|()| Arc::new(PeerNumbers::new(cache())));
        for (step, choice, samples) in steps {
            let at = choice % flights.len().max(1);
            match step {
                0..25 => {
                    let source = CopySource::by_numbers(batch(&samples, &mut all), senders[choice % 2].clone());
                    let chosen = (0..samples.len() as u32).filter(|n| *n as usize != choice % 10).collect();
                    flights.push(Flight::new(Arc::new(source), holder.process(), chosen, false));
                }
                25..28 => holder.series.get_mut(choice % 16).into_iter().for_each(|series| *series = None),
                28 => senders[choice % 2] = Arc::new(PeerNumbers::new(cache())),
                // Messages for the last process still arrive, and the sender may not even hear of the restart.
                29 | 30 => {
                    holder.cache = (!choice.is_multiple_of(5)).then(cache);
                    holder.generation += (choice % 2) as u64;
                    holder.series.clear();
                }
                _ if flights.is_empty() => {}
                31..35 => drop(flights.swap_remove(at)),
                35..40 => flights.push(flights[at].clone()),
                _ => {
                    let mut flight = flights.swap_remove(at);
                    flights.extend(match flight.reply.take() {
                        Some(reply) => flight.finish(&reply, &holder),
                        None => holder.receive(&flight.message).map(|reply| Flight { reply: Some(reply), ..flight }),
                    });
                }
            }
        }
        prop_assert!(holder.stored.iter().all(|(t, stored)| *stored == all[*t as usize]));
        prop_assert!(holder.by_number > 0);
    }
}

#[test]
fn a_known_series_takes_little_more_than_its_value() {
    let (holder, numbers, mut all) = (Holder::new(), Arc::new(PeerNumbers::new(cache())), Vec::new());
    let mut batch = (*batch(&Vec::from_iter((0..200).map(|series| (series, 4))), &mut all)).clone();
    let sizes = [1, 2].map(|t| {
        batch.samples.fill(PushSample { t, v: PushValue::Float(1000.0), start: 0 });
        let source = CopySource::by_numbers(Arc::new(batch.clone()), numbers.clone());
        let (message, sent) = source.encode(holder.process(), &Vec::from_iter(0..200), &[], false);
        let copy =
            ReceivedCopy::read(&message, &WriteLimits::default(), holder.cache.as_ref().unwrap()).unwrap();
        let cache = holder.cache.as_ref().unwrap();
        for (position, (fingerprint, _)) in cache.identify(&copy.labelled.series).into_iter().enumerate() {
            cache.update(&[(fingerprint, Some(CachedSeries { id: Holder::id(position), hash: 0 }))]);
        }
        let reply = copy.reply(PushOutcome::default(), &NumberedOutcome::default(), cache);
        assert_eq!(source.read_reply(holder.process(), &sent, &reply).unwrap(), Default::default());
        message.len() + reply.len()
    });
    assert!(sizes[0] > 20 * 200 && sizes[1] < 2 * 200 + 64, "{sizes:?}");
}
