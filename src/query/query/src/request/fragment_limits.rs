//! Limits on the size of one fragment.
//!
//! There are two levels. The coordinator passes on what is left of the query's limits, and the node that serves the
//! fragment has limits of its own. The smaller one applies, and the error names it, its value and the setting that
//! raises it. Below both is the size from which a fragment is requested in shards instead.

use koios_chunk::Chunk;
use koios_peer_calls::protocol::ExceededLimit;

use crate::request::error::QueryError;
use crate::request::fragment::FragmentRequest;

/// A node's own limits for one fragment.
#[derive(Clone, Debug)]
pub struct FragmentLimits {
    /// Maximum number of series.
    pub series_max: u64,
    /// Maximum size of all chunks, bytes.
    pub bytes_max: u64,
    /// Maximum number of samples.
    pub samples_max: u64,
    /// From this number of series on a fragment is requested in shards.
    pub split_series: u64,
    /// From this size of all chunks on a fragment is requested in shards, bytes.
    pub split_bytes: u64,
}

impl Default for FragmentLimits {
    fn default() -> Self {
        Self {
            series_max: 5_000_000,
            bytes_max: 1 << 30,
            samples_max: 1_000_000_000,
            split_series: 20_000,
            split_bytes: 32 << 20,
        }
    }
}

/// Memory of a selected series without its labels and chunks, bytes: in its list, and while that is sorted.
pub(crate) const SERIES_BYTES: u64 = 64;

/// Memory of a short label value in a list of strings, bytes.
pub(crate) const STRING_BYTES: u64 = 64;

/// Memory of label names or values as a list of strings, and again as a response, bytes.
pub(crate) fn text_memory_bytes(texts: &koios_model::TextSet) -> u64 {
    texts.len() as u64 * STRING_BYTES + 2 * texts.bytes() as u64
}

/// Memory of chunks that were read, bytes.
pub(crate) fn chunk_memory_bytes(chunks: &[Chunk]) -> u64 {
    chunks.iter().map(|c| (c.data.len() + size_of::<Chunk>()) as u64).sum()
}

/// Size of the part of a fragment that was read so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FragmentSize {
    pub series: u64,
    pub bytes: u64,
    pub samples: u64,
}

impl FragmentSize {
    /// Counts a series with the bytes and samples of its chunks.
    pub fn add(&mut self, chunks: &[Chunk]) {
        self.series += 1;
        self.bytes += chunks.iter().map(|c| c.data.len() as u64).sum::<u64>();
        self.samples += chunks.iter().map(|c| c.sample_count().unwrap_or(0) as u64).sum::<u64>();
    }

    /// Checks both levels of limits.
    ///
    /// # Errors
    /// `QueryError::Limit` for the first limit that is exceeded.
    #[inline]
    pub fn check(&self, scope: &FragmentRequest, own: &FragmentLimits) -> Result<(), QueryError> {
        let is_within = self.series <= scope.series_max.min(own.series_max)
            && self.bytes <= scope.bytes_max.min(own.bytes_max)
            && self.samples <= scope.samples_max.min(own.samples_max);
        if is_within { Ok(()) } else { self.refusal(scope, own) }
    }

    fn refusal(&self, scope: &FragmentRequest, own: &FragmentLimits) -> Result<(), QueryError> {
        for (limit, held, left, most) in [
            (QueryLimit::Series, self.series, scope.series_max, own.series_max),
            (QueryLimit::Bytes, self.bytes, scope.bytes_max, own.bytes_max),
            (QueryLimit::Samples, self.samples, scope.samples_max, own.samples_max),
        ] {
            if held > left.min(most) {
                let exceeded = if left <= most { limit.of_query(left) } else { limit.of_fragment(most) };
                return Err(QueryError::Limit(exceeded));
            }
        }
        Ok(())
    }
}

/// What a limit counts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueryLimit {
    Series,
    Bytes,
    Samples,
}

impl QueryLimit {
    fn unit(self) -> &'static str {
        match self {
            Self::Series => "series",
            Self::Bytes => "bytes",
            Self::Samples => "samples",
        }
    }

    /// The error for a query that exceeds its own limit.
    pub(crate) fn of_query(self, left: u64) -> ExceededLimit {
        let unit = self.unit();
        let setting = match self {
            Self::Series => "max_series",
            Self::Bytes => "max_bytes",
            Self::Samples => "max_fetched_samples",
        };
        let text = format!(
            "the query fetches more than {left} {unit}. Select fewer series or a shorter time range, or raise \
             koios.query.{setting} on the node that received the query"
        );
        ExceededLimit { text, is_of_query_bytes: self == Self::Bytes }
    }

    /// The error for a fragment that exceeds the limit of the node that serves it.
    fn of_fragment(self, most: u64) -> ExceededLimit {
        let unit = self.unit();
        ExceededLimit::from(format!(
            "the query reads more than {most} {unit} on one node. Select fewer series or a shorter time range, or \
             raise koios.query.fragment_max_{unit} on that node"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scope;

    #[test]
    fn the_error_names_the_level_the_limit_and_the_setting() {
        let own =
            FragmentLimits { series_max: 7, bytes_max: 100, samples_max: 50, ..FragmentLimits::default() };
        let asked = FragmentRequest { series_max: 9, bytes_max: 40, samples_max: 50, ..scope() };
        let checked = |t: FragmentSize| t.check(&asked, &own).map_err(|e| e.to_string());
        assert_eq!(checked(FragmentSize { series: 7, bytes: 40, samples: 50 }), Ok(()));
        let text = checked(FragmentSize { series: 8, ..FragmentSize::default() }).unwrap_err();
        assert!(text.contains("7 series") && text.contains("koios.query.fragment_max_series"), "{text}");
        let text = checked(FragmentSize { bytes: 41, ..FragmentSize::default() }).unwrap_err();
        assert!(text.contains("40 bytes") && text.contains("koios.query.max_bytes"), "{text}");
        let text = checked(FragmentSize { samples: 51, ..FragmentSize::default() }).unwrap_err();
        assert!(text.contains("50 samples") && text.contains("koios.query.max_fetched_samples"), "{text}");
    }
}
