//! The body of `/api/v1/admin/tsdb/import`: one part of an import, which becomes one block.
//!
//! A part has the format of a streamed remote read response (`read::chunked_response`). So it has no file names and no
//! compression besides that of chunks, and the node writes the index itself. Invariant: every sample of an accepted part
//! was decoded once, with memory for one chunk.

use koios_chunk::{Chunk, ChunkError, Coder, Encoding, FloatCoder, HistogramIter, IntCoder, SeriesChunks};
use koios_model::timestamp::rfc3339;
use koios_model::{Labels, SampleColumns};
use koios_tenant::names::stored_labels;
use koios_tenant::{Resource, TenantScope};

use crate::DropReason;
use crate::limits::WriteLimits;
use crate::read::checked_chunks::{CONFLICT, DAMAGED};
use crate::read::client::{FrameReader, ReadResponseError, ReadResponseLimits};

/// Path of the route below `/api/v1`.
pub const PATH: &str = "/admin/tsdb/import";
/// Maximum size of a part, in bytes.
pub const BODY_BYTES_MAX: usize = 32 << 20;
/// Maximum number of series in a part.
pub const SERIES_MAX: usize = 200_000;
/// Maximum time from the first to the last sample of a part, milliseconds: the longest block of Prometheus.
pub const SPAN_MS_MAX: i64 = 31 * 86_400_000;
/// How far a sample may be ahead of the clock, milliseconds. Retention counts back from the newest block.
pub const AHEAD_MS_MAX: i64 = 600_000;
/// The earliest time of a sample, milliseconds: the start of the year 1.
pub const TIME_MS_MIN: i64 = -62_135_596_800_000;

/// Maximum size of a chunk, in bytes.
const CHUNK_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a frame, in bytes: such a chunk with the longest labels.
const FRAME_BYTES_MAX: usize = 8 << 20;
/// A part is decoded in pieces of this many bytes, so that a fault is found before the rest takes memory.
const PIECE_BYTES: usize = 64 << 10;
/// Characters of a series in a message.
const SHOWN_CHARS: usize = 200;

/// A line or a cell of a file is no sample.
pub const UNREADABLE: DropReason =
    DropReason::rejected("unreadable", "unreadable text", "correct the file and import it again");
/// A series is invalid or exceeds a limit.
pub const REFUSED_SERIES: DropReason = DropReason::rejected(
    "refused_series",
    "series that is invalid or exceeds a limit",
    "correct the series or raise the limit, and import it again",
);
/// See `check_time`.
pub const INVALID_TIME: DropReason =
    DropReason::rejected("invalid_time", "time out of bounds", "check the unit and the zone of the times");
/// The text of a dump lacks the schema of a histogram.
pub const DUMPED_HISTOGRAM: DropReason =
    DropReason::rejected("dumped_histogram", "native histogram in a dump", "import it from a running server");
/// Why `koios import` skips samples. It tells the node their numbers at its end.
pub const SKIP_REASONS: [DropReason; 6] =
    [UNREADABLE, REFUSED_SERIES, INVALID_TIME, DUMPED_HISTOGRAM, DAMAGED, CONFLICT];

/// What a client has not sent: the number of repeats, and for each reason its name, its samples and their times.
pub type UnsentSamples = (u64, Vec<(String, u64, Option<(i64, i64)>)>);

/// Why a part, or a series for one, is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    /// The body does not have the format.
    #[error("the body is not a stream of remote read frames, as `koios import` sends it: {0}")]
    Format(String),
    /// The part exceeds a limit.
    #[error("the body has more than {0}. Send smaller parts, as `koios import` does")]
    TooLarge(String),
    /// One series is invalid.
    #[error("series {series}: {why}")]
    Series {
        /// The beginning of its labels.
        series: String,
        /// What is wrong with it.
        why: String,
    },
}

impl ImportError {
    /// The fault of one series.
    pub fn series(labels: &Labels, why: impl ToString) -> Self {
        Self::Series { series: labels.to_string().chars().take(SHOWN_CHARS).collect(), why: why.to_string() }
    }
}

impl From<ReadResponseError> for ImportError {
    fn from(error: ReadResponseError) -> Self {
        match error {
            ReadResponseError::Broken(why) => Self::Format(why),
            ReadResponseError::TooMuch { what, max } => Self::TooLarge(format!("{max} {what}")),
        }
    }
}

/// Series with their stored labels, in label order. The chunks of each ascend and do not overlap.
pub type BlockSeries = Vec<(Labels, Vec<Chunk>)>;

/// What a node is asked to import.
#[derive(Debug)]
pub struct ImportRequest {
    /// Names the import. Requests with the same name and the same part store one block.
    pub job: String,
    /// The one tenant; `None` in a cluster without tenants.
    pub scope: Option<TenantScope>,
    /// The part. It is empty if the client only asks for the state of the import.
    pub body: Vec<u8>,
    /// First and last time of the import that the client asks about, milliseconds.
    pub range: Option<(i64, i64)>,
    /// From the parameter `unsent`, which is JSON.
    pub unsent: UnsentSamples,
}

/// First and last time of all samples, milliseconds.
pub fn time_range(series: &BlockSeries) -> Option<(i64, i64)> {
    let bounds = series.iter().flat_map(|(_, chunks)| chunks).map(|chunk| (chunk.min_time, chunk.max_time));
    bounds.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
}

/// Decodes and checks a part for the only tenant of `scope`. Of `limits`, those on labels apply.
///
/// # Errors
/// The first fault.
pub fn decode_part(
    body: &[u8],
    limits: &WriteLimits,
    scope: Option<&TenantScope>,
    now_ms: i64,
) -> Result<BlockSeries, ImportError> {
    let unlimited = ReadResponseLimits { series: u64::MAX, bytes: u64::MAX };
    let mut frames = FrameReader::new(unlimited).with_frame_limit(FRAME_BYTES_MAX);
    let mut all = BlockSeries::new();
    for piece in body.chunks(PIECE_BYTES) {
        frames.push(piece)?;
        for SeriesChunks { labels, chunks, .. } in frames.take() {
            check_labels(&labels, limits)?;
            let checked = chunks.iter().try_for_each(|chunk| check_chunk(chunk, now_ms));
            checked.map_err(|why| ImportError::series(&labels, why))?;
            let labels = stored_labels(labels, scope.and_then(TenantScope::mark));
            match all.last_mut() {
                Some((last, earlier)) if *last == labels => earlier.extend(chunks),
                _ if chunks.is_empty() => {}
                _ => all.push((labels, chunks)),
            }
        }
        if all.len() > SERIES_MAX {
            return Err(ImportError::TooLarge(format!("{SERIES_MAX} series")));
        }
    }
    frames.finish()?;
    all.sort_by(|a, b| a.0.cmp(&b.0));
    if let Some(pair) = all.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        return Err(ImportError::series(&pair[0].0, "it occurs twice"));
    }
    let overlap = |chunks: &[Chunk]| chunks.windows(2).any(|pair| pair[0].max_time >= pair[1].min_time);
    if let Some((labels, _)) = all.iter().find(|(_, chunks)| overlap(chunks)) {
        return Err(ImportError::series(labels, "its chunks overlap or are not in time order"));
    }
    if time_range(&all).is_some_and(|(first, last)| last - first > SPAN_MS_MAX) {
        return Err(ImportError::TooLarge("31 days of samples".to_owned()));
    }
    Ok(all)
}

/// The limits on labels for an import: those of remote write, or those of the tenant where these are lower.
pub fn label_limits(node: WriteLimits, scope: Option<&TenantScope>) -> WriteLimits {
    let lower = |own: usize, resource| {
        scope.and_then(|scope| scope.limit(resource)).map_or(own, |limit| own.min(limit.value as usize))
    };
    WriteLimits {
        labels: lower(node.labels, Resource::Labels),
        info_labels: scope.map(|_| lower(node.labels, Resource::InfoLabels)),
        name_bytes: lower(node.name_bytes, Resource::LabelNameBytes),
        value_bytes: lower(node.value_bytes, Resource::LabelValueBytes),
        ..node
    }
}

/// Checks the labels of a series.
///
/// # Errors
/// What is invalid, or the limits.
pub fn check_labels(labels: &Labels, limits: &WriteLimits) -> Result<(), ImportError> {
    if labels.metric_name().is_empty() || labels.get("").is_some() {
        return Err(ImportError::series(labels, "it has no metric name, or a label without a name"));
    }
    if limits.allows(labels) {
        return Ok(());
    }
    let WriteLimits { labels: count, name_bytes, value_bytes, .. } = limits;
    let why = format!(
        "a series may have {count} labels, with names of {name_bytes} bytes and values of {value_bytes} bytes. \
         Raise the limit in koios.receive or for the tenant, or leave the series out with --match"
    );
    Err(ImportError::series(labels, why))
}

/// A time that no sample may have.
#[derive(Debug, thiserror::Error)]
pub enum InvalidTime {
    /// This time, in milliseconds, is too far ahead.
    #[error("the time {} is more than 10 minutes in the future", rfc3339(*.0))]
    Future(i64),
    /// It has no date.
    #[error("a time is before the year 1")]
    BeforeYearOne,
}

/// Checks the time of a sample.
///
/// # Errors
/// Why no sample may have it.
pub fn check_time(t: i64, now_ms: i64) -> Result<(), InvalidTime> {
    if t > now_ms.saturating_add(AHEAD_MS_MAX) {
        Err(InvalidTime::Future(t))
    } else if t < TIME_MS_MIN {
        Err(InvalidTime::BeforeYearOne)
    } else {
        Ok(())
    }
}

fn check_chunk(chunk: &Chunk, now_ms: i64) -> Result<(), String> {
    check_time(chunk.min_time, now_ms).and(check_time(chunk.max_time, now_ms)).map_err(|e| e.to_string())?;
    if sample_times(chunk)? == Some((chunk.min_time, chunk.max_time)) {
        Ok(())
    } else {
        Err("the samples of a chunk have other times than the chunk names".to_owned())
    }
}

/// Decodes a chunk from outside and returns the times of its first and last sample; `None` if it has none.
///
/// # Errors
/// Why the chunk is damaged or too large.
pub(crate) fn sample_times(chunk: &Chunk) -> Result<Option<(i64, i64)>, String> {
    if chunk.data.len() > CHUNK_BYTES_MAX {
        return Err(format!("a chunk has more than {CHUNK_BYTES_MAX} bytes"));
    }
    let times = match chunk.encoding {
        Encoding::Histogram | Encoding::HistogramSt => histogram_times::<IntCoder>(chunk),
        Encoding::FloatHistogram | Encoding::FloatHistogramSt => histogram_times::<FloatCoder>(chunk),
        Encoding::Xor | Encoding::Xor2 | Encoding::Aggregate => {
            let mut columns = SampleColumns::default();
            chunk.read(i64::MIN, i64::MAX, &mut columns).map(|()| columns.times)
        }
    };
    let times = times.map_err(|e| e.to_string())?;
    if !times.is_sorted_by(|a, b| a < b) {
        return Err("the times in a chunk do not ascend".to_owned());
    }
    Ok(times.first().copied().zip(times.last().copied()))
}

/// Keeps one histogram at a time. All of them may take a hundred times the memory of their chunk.
fn histogram_times<C: Coder>(chunk: &Chunk) -> Result<Vec<i64>, ChunkError> {
    HistogramIter::<C>::with_encoding(chunk.encoding, &chunk.data)?.map(|sample| Ok(sample?.0)).collect()
}

#[cfg(test)]
mod tests {
    use koios_chunk::{ChunkPacker, IntHistogram, StoredValue, encode_floats};
    use koios_model::histogram::BucketSpan;

    use super::*;
    use crate::read::ChunkedResponseWriter;

    const NOW: i64 = 1_700_000_000_000;

    fn named(name: &str) -> Labels {
        Labels::from_pairs([("__name__", name)])
    }

    fn floats(times: &[i64]) -> Vec<Chunk> {
        encode_floats(times.iter().map(|t| (*t, 1.5)), 120)
    }

    fn body(series: &[(Labels, Vec<Chunk>)]) -> Vec<u8> {
        let mut out = Vec::new();
        series.iter().for_each(|(l, chunks)| ChunkedResponseWriter::default().put(&mut out, 0, l, chunks));
        out
    }

    #[test]
    fn series_are_sorted_and_get_the_mark_of_the_tenant_only() {
        let long = floats(&Vec::from_iter(0..3_000_000));
        let forged = named("a").with("__koios_tenant__", "other");
        let sent = body(&[(named("b"), long.clone()), (forged, floats(&[-5]))]);
        let part =
            decode_part(&sent, &WriteLimits::default(), Some(&TenantScope::new("shop", "default")), NOW)
                .unwrap();
        let first = r#"a{__koios_tenant__="shop", exported___koios_tenant__="other"}"#;
        assert_eq!(part[0].0.to_string(), first);
        assert!(part[1] == (named("b").with("__koios_tenant__", "shop"), long), "its frames are joined");
        assert_eq!((part.len(), time_range(&part)), (2, Some((-5, 2_999_999))));
    }

    #[test]
    fn each_fault_is_named() {
        let one = |labels, chunks| body(&[(labels, chunks)]);
        let good = one(named("a"), floats(&[1, 2]));
        let mut flipped = good.clone();
        flipped[12] ^= 1;
        let lying = Chunk { max_time: 3, ..floats(&[1, 2]).remove(0) };
        let mut packer = ChunkPacker::new(u16::MAX);
        let positive_spans = vec![BucketSpan { offset: 1, length: 0 }; 1000];
        let spans = StoredValue::Histogram(IntHistogram { positive_spans, ..IntHistogram::default() });
        (0..1000).for_each(|t| packer.push(t, &spans));
        let many = Labels::from_pairs((0..200).map(|n| (format!("l{n}"), "v"))).with("__name__", "a");
        for (sent, want) in [
            (flipped, "checksum"),
            (good[..good.len() - 1].to_vec(), "ends inside a frame"),
            (vec![0x80, 0x80, 0x80, 0x0f], "bytes in a frame"),
            ([good.clone(), one(named("b"), floats(&[1])), good.clone()].concat(), "occurs twice"),
            (good.repeat(2), "overlap"),
            (one(named("a"), vec![lying]), "other times"),
            (one(named("a"), floats(&[NOW + AHEAD_MS_MAX + 1])), "in the future"),
            (one(named("a"), floats(&[i64::MIN / 2])), "before the year 1"),
            (one(named("a"), floats(&[0, SPAN_MS_MAX + 1])), "31 days"),
            (one(named("a"), packer.finish()), "too many spans"),
            (one(Labels::from_pairs([("a", "b")]), floats(&[1])), "no metric name"),
            (one(many, floats(&[1])), "may have 128 labels"),
        ] {
            let why = decode_part(&sent, &WriteLimits::default(), None, NOW).unwrap_err().to_string();
            assert!(why.contains(want), "{want}: {why}");
        }
    }
}
