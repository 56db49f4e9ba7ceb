//! Target for the copies of pushed samples between nodes, and for their replies.

use std::sync::{Arc, LazyLock};

use koios_model::ManualClock;
use koios_remote_api::replication::{
    CopySource, NumberedOutcome, PeerNumbers, PeerProcess, ReceivedCopy, SentCopy,
};
use koios_remote_api::series_cache::CachedSeries;
use koios_remote_api::{
    PushBatch, PushOutcome, PushRejectReason, PushSample, PushSeries, PushValue, SeriesCache, WriteLimits,
};

use crate::storage::{histogram, labels};

const PEER: PeerProcess<'static> = PeerProcess { name: "n", generation: 1 };

/// Two nodes after two messages. In the second, one series has a number and the other its labels.
struct Exchange {
    source: CopySource,
    sent: SentCopy,
    receiver: SeriesCache,
    /// Both messages, and the second reply.
    seeds: Vec<Vec<u8>>,
}

static EXCHANGE: LazyLock<Exchange> = LazyLock::new(|| {
    let floats = [1.0, -2.0, 0.25, f64::NAN].map(PushValue::Float);
    let values = [PushValue::FloatHistogram(histogram(3.0))].into_iter().chain(floats);
    let samples = (9..).zip(values).map(|(t, v)| PushSample { t, v, start: 1 }).collect();
    let series = vec![PushSeries::new(labels("a"), 0..5), PushSeries::new(labels("b"), 5..6)];
    let mut batch = PushBatch { series, samples, ..PushBatch::default() };
    batch.samples.push(batch.samples[1].clone());
    let [sender, receiver] = [(); 2].map(|()| SeriesCache::new(ManualClock::at(0)));
    let source = CopySource::by_numbers(Arc::new(batch), Arc::new(PeerNumbers::new(Arc::new(sender))));
    let mut seeds = Vec::new();
    let second = NumberedOutcome { rejected: vec![(0, PushRejectReason::TooOld)], unknown: vec![1] };
    let [_, sent] = [NumberedOutcome::default(), second].map(|outcome| {
        let (message, sent) = source.encode(PEER, &[0, 1, 2, 3, 4, 5], &[], false);
        let copy = ReceivedCopy::read(&message, &WriteLimits::default(), &receiver).expect("a copy");
        if copy.samples.is_empty() {
            let first = receiver.identify(&copy.labelled.series)[0].0;
            receiver.update(&[(first, Some(CachedSeries { id: 1, hash: 2 }))]);
        }
        let reply = copy.reply(PushOutcome::default(), &outcome, &receiver);
        source.read_reply(PEER, &sent, &reply).expect("a reply");
        seeds.extend([message].into_iter().chain((!copy.samples.is_empty()).then_some(reply)));
        sent
    });
    Exchange { source, sent, receiver, seeds }
});

pub fn seeds() -> Vec<Vec<u8>> {
    EXCHANGE.seeds.clone()
}

pub fn run(input: &[u8]) -> bool {
    let Exchange { source, sent, receiver, .. } = &*EXCHANGE;
    let copy = ReceivedCopy::read(input, &WriteLimits::default(), receiver).inspect(|copy| {
        copy.labelled.series.iter().for_each(|series| assert!(!series.labels().is_empty()));
        copy.reply(PushOutcome::default(), &NumberedOutcome::default(), receiver);
    });
    copy.is_ok() | source.read_reply(PEER, sent, input).is_ok()
}
