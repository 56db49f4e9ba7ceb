//! Checks the samples of another server before a query or an import treats them like those of the cluster.
//!
//! Both rely on the times of a chunk, and on the order of its samples. Invariant: a fault costs only its sample or its
//! chunk, and is counted. The caller counts the outcome of the samples that it gets back.

use koios_chunk::{Chunk, ChunkError, ChunkPacker, Encoding, XorIter, encode};
use koios_model::{Labels, SampleColumns};

use super::chunked_response::SAMPLES_PER_CHUNK;
use crate::import::sample_times;
use crate::{DropReason, SampleAccount};

/// A chunk or a histogram cannot be decoded.
pub const DAMAGED: DropReason =
    DropReason::rejected("damaged", "damaged data", "repair or delete the series at its source");
/// Of the samples of a series with one time, only one stays.
pub const CONFLICT: DropReason = DropReason::rejected(
    "conflict",
    "another value for the same series and time",
    "give each source of the series a label of its own",
);
/// Other series or times were asked for. Servers send whole chunks.
pub const NOT_SELECTED: DropReason = DropReason::intended("not_selected");

/// The number of samples that the headers of chunks name.
pub fn count_samples(chunks: &[Chunk]) -> u64 {
    chunks.iter().filter_map(Chunk::sample_count).sum::<usize>() as u64
}

/// Counts samples that came in and cannot be decoded.
pub fn count_damaged(account: &SampleAccount, labels: &Labels, samples: u64, times: (i64, i64), why: &str) {
    account.count(samples, 0, 0);
    account.count_dropped(DAMAGED, samples, Some(times), || format!("{labels}: {why}"));
}

/// Sorts samples by time. Of those with one time the last stays, as in an instant query of Prometheus. Counts the others.
pub fn each_time_once(labels: &Labels, all: SampleColumns, account: &SampleAccount) -> SampleColumns {
    if all.times.is_sorted_by(|a, b| a < b) {
        return all;
    }
    let (mut order, mut kept) = (Vec::from_iter(0..all.len()), SampleColumns::default());
    order.sort_by_key(|at| all.times[*at]);
    let value = |at: usize| (all.values[at].to_bits(), all.histogram(at));
    for (last, others) in order.chunk_by(|a, b| all.times[*a] == all.times[*b]).filter_map(<[_]>::split_last)
    {
        kept.push_from(&all, *last);
        for at in others {
            let (is_repeat, t) = (value(*at) == value(*last), all.times[*at]);
            account.count(1, 0, is_repeat.into());
            account.count_dropped(CONFLICT, (!is_repeat).into(), Some((t, t)), || labels.to_string());
        }
    }
    kept
}

/// Valid chunks with the samples in an inclusive time range. Counts all samples as received.
pub fn checked(
    labels: &Labels,
    chunks: Vec<Chunk>,
    range: (i64, i64),
    account: &SampleAccount,
) -> Vec<Chunk> {
    let (mut kept, mut valid) = (Vec::with_capacity(chunks.len()), 0);
    for chunk in chunks {
        let (samples, named) =
            (count_samples(std::slice::from_ref(&chunk)), (chunk.min_time, chunk.max_time));
        match sample_times(&chunk) {
            Ok(None) => {}
            // The end of an open chunk may be a guess.
            Ok(Some((min_time, max_time))) => match clipped(Chunk { min_time, max_time, ..chunk }, range) {
                Ok(chunks) => {
                    valid += samples;
                    kept.extend(chunks);
                }
                Err(why) => count_damaged(account, labels, samples, named, &why.to_string()),
            },
            Err(why) => match with_repeated_times(&chunk) {
                Some(all) => {
                    let chunks = encode(&each_time_once(labels, all, account), SAMPLES_PER_CHUNK);
                    valid += count_samples(&chunks);
                    kept.extend(
                        chunks.into_iter().flat_map(|chunk| clipped(chunk, range).unwrap_or_default()),
                    );
                }
                None => count_damaged(account, labels, samples.max(1), named, &why),
            },
        }
    }
    account.count(valid, 0, 0);
    account.count_dropped(NOT_SELECTED, valid.saturating_sub(count_samples(&kept)), None, String::new);
    kept
}

fn with_repeated_times(chunk: &Chunk) -> Option<SampleColumns> {
    let mut all = SampleColumns::default();
    for sample in XorIter::repeating(&chunk.data).ok().filter(|_| chunk.encoding == Encoding::Xor)? {
        let sample = sample.ok()?;
        all.push(sample.t, sample.v);
    }
    Some(all)
}

fn clipped(chunk: Chunk, (mint, maxt): (i64, i64)) -> Result<Vec<Chunk>, ChunkError> {
    if mint <= chunk.min_time && chunk.max_time <= maxt {
        return Ok(vec![chunk]);
    }
    // Columns have only float histograms.
    if chunk.encoding == Encoding::Histogram {
        return repacked(&chunk, (mint, maxt));
    }
    let mut wanted = SampleColumns::default();
    chunk.read(mint, maxt, &mut wanted).map(|()| encode(&wanted, 2 * SAMPLES_PER_CHUNK))
}

/// The samples in an inclusive time range, with their types and without start timestamps.
///
/// # Errors
/// The chunk is damaged.
pub fn repacked(chunk: &Chunk, (mint, maxt): (i64, i64)) -> Result<Vec<Chunk>, ChunkError> {
    let mut packer = ChunkPacker::new(2 * SAMPLES_PER_CHUNK as u16);
    chunk
        .stored_values()?
        .iter()
        .filter(|(t, _)| (mint..=maxt).contains(t))
        .for_each(|(t, v)| packer.push(*t, v));
    Ok(packer.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(times: &[i64]) -> Chunk {
        let mut samples = SampleColumns::default();
        times.iter().for_each(|t| samples.push(*t, 1.0));
        encode(&samples, SAMPLES_PER_CHUNK).remove(0)
    }

    #[test]
    fn a_fault_costs_only_its_chunk_and_the_account_balances() {
        let mut cut = chunk(&[10, 20, 30, 40]);
        cut.data.truncate(4);
        let guessed = Chunk { max_time: 99, ..chunk(&[4, 5]) };
        let sent = vec![chunk(&[1, 2, 3]), guessed, cut, chunk(&[50, 51, 51, 52]), chunk(&[60])];
        let account = SampleAccount::default();
        let kept = checked(&Labels::empty(), sent, (2, 51), &account);
        assert_eq!(kept, [chunk(&[2, 3]), chunk(&[4, 5]), chunk(&[50, 51])]);
        account.count(0, 6, 0);
        let totals = account.totals();
        assert_eq!((totals.received, totals.repeated, totals.drops["damaged"].total), (14, 1, 4));
        assert!(totals.is_balanced());
    }
}
