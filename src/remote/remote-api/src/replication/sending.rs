//! Encodes the copies of a batch for peers, and reads their replies.
//!
//! All samples of one series in a message travel in the same way, so that they keep their order. A series with exemplars
//! travels with its labels.

use std::sync::Arc;

use hashbrown::HashSet;
use koios_model::protobuf::{ProtobufError, fixed64, varint};

use super::columns::{put_samples, read_integers};
use super::peer_numbers::{NumberTable, PeerNumbers, PeerProcess};
use super::{GIVES_NUMBERS, HAS_NUMBERS, REPLY_ROTATION, WANTS_NUMBERS};
use crate::batch::PushBatch;
use crate::encode_v2;
use crate::fingerprint::Fingerprint;
use crate::replica_messages::{ReplicaMessageError, read_outcome};
use crate::series_cache::NO_ID;
use crate::write_backend::PushOutcome;

/// What a sample takes when it is decoded, about, in bytes.
const DECODED_SAMPLE_BYTES: usize = 32;

/// A batch of which peers get copies.
pub struct CopySource {
    /// The batch.
    pub batch: Arc<PushBatch>,
    /// `None` if all series travel with their labels. The lists are empty then.
    numbers: Option<Arc<PeerNumbers>>,
    fingerprints: Vec<Fingerprint>,
    series_indexes: Vec<u32>,
}

/// What is needed to understand the reply to a message.
#[derive(Debug)]
pub struct SentCopy {
    /// For each sample of the message its number in the batch: those with labels, then the others.
    samples: Vec<u32>,
    /// Number of samples with labels.
    labelled: usize,
    /// What the message counts for a limit on its size, bytes: at least its length before compression.
    pub size: usize,
}

impl CopySource {
    /// A batch whose series travel by number where a peer has given one. They enter the series cache.
    pub fn by_numbers(batch: Arc<PushBatch>, numbers: Arc<PeerNumbers>) -> Self {
        numbers.cache.remember(&batch.series);
        let (fingerprints, series_indexes) =
            (numbers.cache.fingerprints(&batch.series), batch.series_indexes());
        Self { batch, numbers: Some(numbers), fingerprints, series_indexes }
    }

    /// A batch whose series always travel with their labels.
    pub fn with_labels(batch: Arc<PushBatch>) -> Self {
        Self { batch, numbers: None, fingerprints: Vec::new(), series_indexes: Vec::new() }
    }

    /// The fingerprint of each series of a batch that travels by numbers.
    pub fn fingerprints(&self) -> &[Fingerprint] {
        &self.fingerprints
    }

    fn series_of(&self, sample: u32) -> usize {
        self.series_indexes[sample as usize] as usize
    }

    /// Divides samples into those that have a number, ordered by it, and the others.
    fn divide(&self, table: &NumberTable, samples: &[u32]) -> (Vec<(u64, u32)>, Vec<u32>) {
        let (mut numbered, mut labelled) = (Vec::with_capacity(samples.len()), Vec::new());
        let mut reader = table.numbers.reader();
        for &sample in samples {
            match reader.get(self.fingerprints[self.series_of(sample)]) {
                Some(number) => numbered.push((number, sample)),
                None => labelled.push(sample),
            }
        }
        drop(reader);
        let with_exemplars = self.batch.exemplars.iter().map(|e| e.series as usize);
        if !numbered.is_empty() && labelled.len() + with_exemplars.len() > 0 {
            // A series can occur several times, also with several fingerprints.
            let hash = |series: usize| self.batch.series[series].hash64();
            let series = labelled.iter().map(|sample| self.series_of(*sample)).chain(with_exemplars);
            let with_labels: HashSet<u64> = series.map(hash).collect();
            let moved =
                numbered.extract_if(.., |(_, sample)| with_labels.contains(&hash(self.series_of(*sample))));
            labelled.extend(moved.map(|(_, sample)| sample));
            labelled.sort_unstable();
        }
        // The two highest bytes of an id are its shard. Those of one shard mostly ascend, which makes the second sort short.
        numbered.sort_by_key(|(number, _)| *number >> 48);
        numbered.sort_by_key(|(number, _)| *number);
        (numbered, labelled)
    }

    /// Encodes what `PushBatch::subset` selects, without metadata. With `is_resend` no numbers are used.
    pub fn encode(
        &self,
        peer: PeerProcess<'_>,
        samples: &[u32],
        bare: &[u32],
        is_resend: bool,
    ) -> (Vec<u8>, SentCopy) {
        let Some(table) = self.numbers.as_ref().and_then(|numbers| numbers.table(peer)) else {
            let (batch, samples) = encode_v2::encode(&self.batch, samples, bare);
            let message = if self.numbers.is_some() { [&WANTS_NUMBERS[..], &batch].concat() } else { batch };
            let size = message.len();
            return (message, SentCopy { labelled: samples.len(), samples, size });
        };
        let (numbered, labelled) =
            if is_resend { (Vec::new(), samples.to_vec()) } else { self.divide(&table, samples) };
        let mut message = Vec::with_capacity(64 + 6 * numbered.len());
        message.push(HAS_NUMBERS);
        message.extend_from_slice(&table.epoch.to_le_bytes());
        put_samples(&mut message, &numbered, &self.batch.samples);
        let size = message.len() + DECODED_SAMPLE_BYTES * numbered.len();
        let mut sent = SentCopy { samples: Vec::new(), labelled: labelled.len(), size };
        if !labelled.is_empty() || !bare.is_empty() {
            let (batch, samples) = encode_v2::encode(&self.batch, &labelled, bare);
            (sent.samples, sent.size) = (samples, size + batch.len());
            let packed = snap::raw::Encoder::new().compress_vec(&batch);
            message.extend(packed.expect("BUG: a batch is far shorter than 4 GiB"));
        }
        sent.samples.extend(numbered.iter().map(|(_, sample)| *sample));
        (message, sent)
    }

    /// Reads the reply to a message, and keeps the numbers in it. Returns the outcome with the sample numbers of the
    /// batch, and the ascending samples that are neither stored nor rejected: they have to be resent.
    ///
    /// # Errors
    /// What is wrong with the reply.
    pub fn read_reply(
        &self,
        peer: PeerProcess<'_>,
        sent: &SentCopy,
        mut reply: &[u8],
    ) -> Result<(PushOutcome, Vec<u32>), ReplicaMessageError> {
        let mut unknown = Vec::new();
        if let Some((numbers, rest)) = self.numbers.as_ref().zip(reply.strip_prefix(&GIVES_NUMBERS)) {
            reply = rest;
            unknown =
                self.read_numbers(numbers, peer, sent, &mut reply).map_err(ReplicaMessageError::Numbers)?;
        } else if sent.labelled < sent.samples.len() {
            return Err(ReplicaMessageError::Numbers("the reply is for a batch with labels"));
        }
        Ok((read_outcome(reply, sent.samples.len())?.renumbered(&sent.samples), unknown))
    }

    /// Reads what comes before the outcome. Returns the samples whose numbers are unknown to the peer.
    fn read_numbers(
        &self,
        numbers: &PeerNumbers,
        peer: PeerProcess<'_>,
        sent: &SentCopy,
        reply: &mut &[u8],
    ) -> Result<Vec<u32>, ProtobufError> {
        let (labelled, numbered) = sent.samples.split_at(sent.labelled);
        let (epoch, given_count, unknown_count) = (fixed64(reply)?, varint(reply)?, varint(reply)?);
        if given_count != labelled.len() as u64 || unknown_count > numbered.len() as u64 {
            return Err("the reply is for other samples");
        }
        let given = labelled.iter().zip(read_integers(reply, labelled.len())?).map(|(sample, number)| {
            let number = Some(number.rotate_right(REPLY_ROTATION)).filter(|number| *number != NO_ID);
            (self.fingerprints[self.series_of(*sample)], number)
        });
        let mut changes = Vec::from_iter(given);
        let mut unknown = Vec::new();
        for at in read_integers(reply, unknown_count as usize)? {
            let sample = usize::try_from(at).ok().and_then(|at| numbered.get(at));
            unknown.push(*sample.ok_or("the reply names a sample that was not sent")?);
        }
        unknown.sort_unstable();
        unknown.dedup();
        changes.extend(unknown.iter().map(|sample| (self.fingerprints[self.series_of(*sample)], None)));
        changes.dedup();
        numbers.learn(peer, epoch, &changes);
        Ok(unknown)
    }
}
