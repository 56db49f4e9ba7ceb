//! Hashes the samples of a series, so that nodes can tell that their copies are equal without reading them.
//!
//! Closed chunks are hashed as they are stored. An open XOR chunk is hashed sample by sample, so that an append can keep a
//! digest up to date that was asked for. Equal samples in other chunks have another digest, which only costs time.

use std::num::NonZeroU64;

use koios_chunk::{Chunk, ChunkError, Encoding, Window, decode_xor};
use koios_model::SampleColumns;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::isolation::VisibleBatches;
use super::series::{ChunkRule, SeriesState};
use crate::types::HeadValue;

/// The digest of no samples.
pub(super) const EMPTY: NonZeroU64 = NonZeroU64::MIN;

/// The digest of `bytes` after what has the digest `before`.
#[inline]
pub(super) fn add_bytes(before: NonZeroU64, bytes: &[u8]) -> NonZeroU64 {
    NonZeroU64::new(xxh3_64_with_seed(bytes, before.get())).unwrap_or(NonZeroU64::MAX)
}

/// The same for a sample.
#[inline]
pub(super) fn add_float(before: NonZeroU64, t: i64, v: f64) -> NonZeroU64 {
    add_bytes(before, [t.to_le_bytes(), v.to_le_bytes()].as_flattened())
}

/// The digest of the newest chunk of a series.
///
/// # Errors
/// `ChunkError` when the chunk does not decode.
pub(super) fn of_open_chunk(chunk: &Chunk) -> Result<NonZeroU64, ChunkError> {
    if chunk.encoding != Encoding::Xor {
        return Ok(add_bytes(EMPTY, &chunk.data));
    }
    let mut samples = SampleColumns::default();
    decode_xor(&chunk.data, &mut samples)?;
    Ok(samples.times.iter().zip(&samples.values).fold(EMPTY, |before, (t, v)| add_float(before, *t, *v)))
}

/// Prefetches the closed chunks that `of_series` is likely to hash.
#[inline]
pub(super) fn prefetch(series: &SeriesState, window: &Window) {
    if window.newest_at < series.last_time() {
        series.closed_data(window.mint, window.maxt).for_each(koios_model::prefetch::prefetch);
    }
}

/// `of_series` together with the hash of its labels. 0 if that is not known.
#[inline]
pub(super) fn of_copy(
    series: &SeriesState,
    hash: u64,
    window: &Window,
    sees: VisibleBatches,
    settings: (ChunkRule, bool),
) -> u64 {
    of_series(series, window, sees, settings).map_or(0, |digest| add_bytes(digest, &hash.to_le_bytes()).get())
}

/// The digest of what a query uses of a series: of its newest sample if it uses no other, else of whole chunks. With
/// `has_starts` it may use start timestamps, which only the chunks have. `None` if a chunk does not decode.
#[inline]
fn of_series(
    series: &SeriesState,
    window: &Window,
    sees: VisibleBatches,
    (rule, has_starts): (ChunkRule, bool),
) -> Option<NonZeroU64> {
    if let Some(first_evaluation) = window.newest_at
        && !has_starts
        && series.last_time()? <= first_evaluation.min(series.visible_until(sees))
        && let Some((t, HeadValue::Float(v))) = series.last()
    {
        return Some(add_float(NonZeroU64::MAX, t, v));
    }
    series.digest(window.mint, window.maxt, sees, rule).ok()
}
