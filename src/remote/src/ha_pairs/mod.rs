//! HA pairs that are stored once: which series of a request come from which sender, and whose samples count (`election`).
//!
//! Pure. A series belongs to a pair if it has both labels, as in Mimir. It is stored without the replica label.

pub mod election;

use std::collections::BTreeMap;

use koios_model::Labels;
use koios_tenant::STORED_LABEL;

use crate::batch::{PushBatch, PushExemplar, PushSeries};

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

    /// Divides a batch by sender. Metadata, and series of no pair, are in the part for `None`.
    pub fn split(&self, batch: &PushBatch) -> BTreeMap<Option<Sender>, BatchPart> {
        let mut parts: BTreeMap<_, BatchPart> = BTreeMap::new();
        let mut exemplars = batch.exemplars.iter().peekable();
        for (at, series) in batch.series.iter().enumerate() {
            let sender = self.sender(series.labels());
            // Without its replica label it is another series than the one that the cache may know.
            let mut stored = match sender {
                Some(_) => PushSeries::new(series.labels().without(&[&self.replica]), 0..0),
                None => series.clone(),
            };
            let BatchPart { batch: part, numbers } = parts.entry(sender).or_default();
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
        if !batch.metadata.is_empty() {
            parts.entry(None).or_default().batch.metadata.clone_from(&batch.metadata);
        }
        parts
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
