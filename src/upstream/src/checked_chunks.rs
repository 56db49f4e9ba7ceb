//! Checks the chunks of another server before queries treat them like those of the cluster. Pure.
//!
//! Queries rely on the times of a chunk, and on the order of its samples. A damaged chunk is found here, where it costs
//! only the data of that server.

use koios_chunk::{Chunk, encode};
use koios_model::SampleColumns;
use koios_remote::read::client::ReadResponseError;

const SAMPLES_PER_CHUNK: usize = 120;
/// Maximum size of a chunk, bytes. It limits the memory of its decoded histograms.
const CHUNK_BYTES_MAX: usize = 4 << 20;

/// Chunks with the samples in `[mint, maxt]`. Of samples in one chunk that have the same time, the first stays.
pub(crate) fn checked(chunks: Vec<Chunk>, mint: i64, maxt: i64) -> Result<Vec<Chunk>, ReadResponseError> {
    let mut kept = Vec::with_capacity(chunks.len());
    for chunk in chunks {
        if chunk.data.len() > CHUNK_BYTES_MAX {
            return Err(ReadResponseError::TooMuch { what: "bytes in a chunk", max: CHUNK_BYTES_MAX as u64 });
        }
        let mut all = SampleColumns::default();
        chunk.read(i64::MIN, i64::MAX, &mut all).map_err(|e| ReadResponseError::Broken(e.to_string()))?;
        let times = &all.times;
        if !times.is_sorted() {
            return Err("the samples of a chunk are not in the order of their times".into());
        }
        let is_wanted =
            |at: &usize| (mint..=maxt).contains(&times[*at]) && (*at == 0 || times[at - 1] < times[*at]);
        let has_right_times = times.first() == Some(&chunk.min_time) && times.last() == Some(&chunk.max_time);
        if has_right_times && (0..times.len()).all(|at| is_wanted(&at)) {
            kept.push(chunk);
            continue;
        }
        let mut wanted = SampleColumns::default();
        (0..times.len()).filter(is_wanted).for_each(|at| wanted.push_from(&all, at));
        if !wanted.is_empty() {
            kept.extend(encode(&wanted, SAMPLES_PER_CHUNK));
        }
    }
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunks(times: &[i64]) -> Vec<Chunk> {
        let mut samples = SampleColumns::default();
        times.iter().for_each(|t| samples.push(*t, 1.0));
        encode(&samples, SAMPLES_PER_CHUNK)
    }

    #[test]
    fn only_the_wanted_samples_stay_and_the_times_of_a_chunk_are_true() {
        assert_eq!(checked(chunks(&[1, 2, 3]), 1, 3), Ok(chunks(&[1, 2, 3])));
        assert_eq!(checked(chunks(&[1, 2, 3, 4]), 2, 3), Ok(chunks(&[2, 3])));
        assert_eq!(checked(chunks(&[1, 2]), 5, 9), Ok(Vec::new()));
        let wrong = Chunk { max_time: 2, ..chunks(&[1, 2, 3]).remove(0) };
        assert_eq!(checked(vec![wrong], 0, 9), Ok(chunks(&[1, 2, 3])));
    }

    #[test]
    fn a_damaged_chunk_is_refused() {
        let mut cut = chunks(&[1, 20, 300, 4000]).remove(0);
        cut.data.truncate(4);
        assert!(matches!(checked(vec![cut], 0, 9), Err(ReadResponseError::Broken(_))));
    }
}
