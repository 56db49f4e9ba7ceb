//! HA pairs that are stored once: which series of a request come from which sender, and whose samples count (`election`).
//!
//! A series belongs to a pair if it has both labels, as in Mimir. It is stored without the replica label.
//! The labels of a series that the cache knows are searched for the two, but not decoded.

mod coverage;
pub mod election;
pub mod held;

use std::collections::BTreeMap;

use koios_model::Labels;
use koios_tenant::STORED_LABEL;

use crate::batch::{PushBatch, PushExemplar, PushSeries};
use crate::decode_v1::label_pairs;
use crate::series_cache::SeriesCache;

/// Starts a message between nodes with the samples of a sender. No batch does: protobuf has no field 0. So a node that
/// does not know such messages refuses them.
const MARK: u8 = 0;

/// Names of the labels by which senders are told apart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HaLabels {
    /// Its value names the pair.
    pub cluster: String,
    /// Its value names the sender within the pair.
    pub replica: String,
}

/// One Prometheus of a pair.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sender {
    /// Hash of the tenant and of the cluster label.
    pub pair: u64,
    /// Value of the replica label.
    pub replica: String,
}

/// The position of the sender of a series among those of its batch, and that of its replica label.
type SenderOfSeries = (usize, Option<u16>);

/// Some series of a batch.
#[derive(Debug, Default)]
pub struct BatchPart {
    /// The series, with their samples and exemplars.
    pub batch: PushBatch,
    /// For each sample, its number in the whole batch.
    pub numbers: Vec<u32>,
}

impl HaLabels {
    /// The sender of a series, if it belongs to a pair.
    pub fn sender(&self, labels: &Labels) -> Option<Sender> {
        let (cluster, replica) = (labels.get(&self.cluster)?, labels.get(&self.replica)?);
        let pair =
            Labels::from_sorted([("cluster", cluster), ("tenant", labels.get(STORED_LABEL).unwrap_or("/"))]);
        Some(Sender { pair: pair.hash64(), replica: replica.to_owned() })
    }

    /// The values in a request that decide the sender of a series, and the position of its replica label there. `None`
    /// unless the labels are still encoded.
    fn search<'a>(&self, series: &'a PushSeries) -> Option<([&'a [u8]; 3], Option<u16>)> {
        let names = [self.cluster.as_bytes(), self.replica.as_bytes(), STORED_LABEL.as_bytes()];
        let (mut values, mut position): ([&[u8]; 3], _) = ([&[]; 3], None);
        for (at, (name, value)) in label_pairs(series.encoded_labels()?).enumerate() {
            for wanted in (0..3).filter(|wanted| names[*wanted] == name) {
                values[wanted] = value;
                position = if wanted == 1 { u16::try_from(at).ok() } else { position };
            }
        }
        Some((values, position))
    }

    /// The senders of a batch, each once, and that of each series.
    fn senders(&self, batch: &PushBatch) -> (Vec<Option<Sender>>, Vec<SenderOfSeries>) {
        let (mut senders, mut by_sender, mut by_values) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
        let mut of_series = Vec::with_capacity(batch.series.len());
        for series in &batch.series {
            let mut decode = || {
                *by_sender.entry(self.sender(series.labels())).or_insert_with_key(|sender| {
                    senders.push(sender.clone());
                    senders.len() - 1
                })
            };
            of_series.push(match self.search(series) {
                Some((values, position)) => (*by_values.entry(values).or_insert_with(decode), position),
                None => (decode(), None),
            });
        }
        (senders, of_series)
    }

    /// Divides the batch of one request by sender; `None` if no series belongs to a pair. Metadata, and series of no
    /// pair, are in the part for `None`. New series of pairs enter the cache.
    pub fn split(
        &self,
        batch: &PushBatch,
        cache: &SeriesCache,
    ) -> Option<BTreeMap<Option<Sender>, BatchPart>> {
        let (senders, of_series) = self.senders(batch);
        if senders.iter().all(Option::is_none) {
            return None;
        }
        // The others are stored as they are, and enter the cache when they have passed the limits.
        let of_pairs =
            batch.series.iter().zip(&of_series).filter(|(_, (sender, _))| senders[*sender].is_some());
        cache.remember(of_pairs.map(|(series, _)| series));
        let mut parts = Vec::from_iter(senders.iter().map(|_| BatchPart::default()));
        if let [only] = &mut parts[..] {
            only.batch.series.reserve(batch.series.len());
        }
        let (removal, mut reader) = (cache.hasher("without a label").of_value(&self.replica), cache.reader());
        let mut exemplars = batch.exemplars.iter().peekable();
        for (at, (series, (sender, position))) in batch.series.iter().zip(of_series).enumerate() {
            let mut stored = if senders[sender].is_some() {
                // Without its replica label it is another series, with an entry of its own in the cache.
                let mut stored = series.without(&self.replica, position);
                let fingerprint = series.identity.map(|(fingerprint, _)| fingerprint.after(removal));
                stored.identity = fingerprint.map(|fingerprint| (fingerprint, reader.get(fingerprint)));
                stored
            } else {
                series.clone()
            };
            let BatchPart { batch: part, numbers } = &mut parts[sender];
            while let Some(e) = exemplars.next_if(|e| e.series as usize <= at) {
                part.exemplars
                    .push(PushExemplar { series: part.series.len() as u32, exemplar: e.exemplar.clone() });
            }
            let start = part.samples.len() as u32;
            numbers.extend(series.samples.clone());
            part.samples.extend(series.samples.clone().map(|n| batch.samples[n as usize].clone()));
            stored.samples = start..part.samples.len() as u32;
            part.series.push(stored);
        }
        let mut parts = BTreeMap::from_iter(senders.into_iter().zip(parts));
        if !batch.metadata.is_empty() {
            parts.entry(None).or_default().batch.metadata.clone_from(&batch.metadata);
        }
        Some(parts)
    }
}

impl Sender {
    /// What goes before an encoded batch of this sender in a message between nodes.
    pub fn header(&self) -> Vec<u8> {
        let length = self.replica.len() as u32;
        [&[MARK][..], &self.pair.to_le_bytes(), &length.to_le_bytes(), self.replica.as_bytes()].concat()
    }

    /// Splits a message into the sender and the batch. `None` if it has no header.
    pub fn read_header(message: &[u8]) -> Option<(Self, &[u8])> {
        let (pair, rest) = message.strip_prefix(&[MARK])?.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (replica, batch) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        Some((
            Self { pair: u64::from_le_bytes(*pair), replica: String::from_utf8(replica.to_vec()).ok()? },
            batch,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{WriteLimits, replica_messages};

    #[test]
    fn a_message_with_a_sender_is_no_batch_for_a_node_that_does_not_know_it() {
        let sender = Sender { pair: 7, replica: "prometheus-0".into() };
        let message = [sender.header(), vec![1, 2]].concat();
        assert_eq!(Sender::read_header(&message), Some((sender.clone(), &[1u8, 2][..])));
        assert_eq!(Sender::read_header(&message[..10]), None);
        assert!(replica_messages::read_batch(&sender.header(), &WriteLimits::default()).is_err());
    }
}
