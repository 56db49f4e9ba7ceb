//! Times for which a node or a bucket has data, and the axis on which they are drawn. Pure.

use koios_block::BlockMeta;
use serde::{Deserialize, Serialize};

/// A head whose last sample is younger than this still answers for the present, milliseconds.
const LOOKBACK_MS: i64 = 300_000;
/// A logarithmic axis is about linear for ages below this, milliseconds. `ui/src/pages/cluster/axis.ts` has the same.
const LOG_UNIT_MS: f64 = 300_000.0;
/// A report with more spans joins those that are close to each other.
const REPORTED_MAX: usize = 512;

/// What a span stands for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SpanKind {
    /// Blocks in a node's own bucket, or in a shared one.
    Blocks,
    /// Blocks of a shared bucket that a node has loaded.
    Loaded,
    /// The head of a node.
    Head,
    /// What a node that is away may have.
    Away,
    /// What a node may have that runs and gives no details.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A time range with data of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Span {
    /// The kind of data.
    pub kind: SpanKind,
    /// First millisecond.
    pub from: i64,
    /// First millisecond after it.
    pub until: i64,
    /// Milliseconds between samples; 0 for raw data.
    pub resolution: i64,
    /// Number of blocks.
    pub blocks: u64,
    /// Size of those blocks whose `meta.json` lists their files.
    pub bytes: u64,
}

/// Size of a block; 0 if its `meta.json` does not list its files.
pub fn block_bytes(meta: &BlockMeta) -> u64 {
    meta.thanos.iter().flat_map(|thanos| &thanos.files).map(|file| file.size_bytes).sum()
}

impl Span {
    /// A span without blocks.
    pub fn new(kind: SpanKind, from: i64, until: i64) -> Self {
        Self { kind, from, until, ..Self::default() }
    }

    /// The span of a head with these first and last samples; `None` if it is empty.
    pub fn head(min_time: i64, max_time: i64) -> Option<Self> {
        (min_time <= max_time).then(|| Self::new(SpanKind::Head, min_time, max_time.saturating_add(1)))
    }

    /// The span as it is at `now_ms`, a little after it was reported: a head with recent samples reaches the present.
    pub(super) fn at_present(&self, now_ms: i64) -> Self {
        let is_current = self.kind == SpanKind::Head && now_ms.saturating_sub(self.until) < LOOKBACK_MS;
        Self { until: if is_current { self.until.max(now_ms + 1) } else { self.until }, ..self.clone() }
    }

    /// The spans of blocks. Blocks that overlap are one span.
    pub fn of_blocks<'a>(
        kind: SpanKind,
        blocks: impl Iterator<Item = &'a BlockMeta>,
        now_ms: i64,
    ) -> Vec<Self> {
        let span = |meta: &BlockMeta| Self {
            resolution: meta.resolution(),
            blocks: 1,
            bytes: block_bytes(meta),
            ..Self::new(kind, meta.min_time, meta.max_time)
        };
        let spans = join(blocks.map(span).collect(), |last, next| next.from < last.until);
        match spans.iter().map(|span| span.from).min() {
            Some(start) if spans.len() > REPORTED_MAX => {
                Axis { start, end: now_ms, is_logarithmic: true }.thin(spans, REPORTED_MAX)
            }
            _ => spans,
        }
    }

    /// Whether a part of it is in `from..until`.
    pub fn overlaps(&self, from: i64, until: i64) -> bool {
        self.from < until && from < self.until
    }
}

/// Sorts the spans, and joins neighbours of one kind and resolution where `belong` says so.
fn join(mut spans: Vec<Span>, belong: impl Fn(&Span, &Span) -> bool) -> Vec<Span> {
    spans.sort_by_key(|span| (span.kind, span.resolution, span.from));
    spans.dedup_by(|next, last| {
        let joins = (last.kind, last.resolution) == (next.kind, next.resolution) && belong(last, next);
        if joins {
            last.until = last.until.max(next.until);
            (last.blocks, last.bytes) = (last.blocks + next.blocks, last.bytes.saturating_add(next.bytes));
        }
        joins
    });
    spans
}

/// The times from left to right.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Axis {
    /// The time at the left end.
    pub start: i64,
    /// The time at the right end.
    pub end: i64,
    /// Whether the distance from the right end is the logarithm of the age, so that minutes and years both have room.
    pub is_logarithmic: bool,
}

impl Axis {
    fn scaled_age(&self, time: i64) -> f64 {
        let age = (self.end as f64 - time as f64).max(0.0);
        if self.is_logarithmic { (age / LOG_UNIT_MS).ln_1p() } else { age }
    }

    /// Where a time is: 0 at the left end and before, 1 at the right end and after.
    pub fn position(&self, time: i64) -> f64 {
        (1.0 - self.scaled_age(time) / self.scaled_age(self.start).max(f64::MIN_POSITIVE)).max(0.0)
    }

    /// The time at a position.
    pub fn time_at(&self, position: f64) -> i64 {
        let scaled = (1.0 - position) * self.scaled_age(self.start);
        let age = if self.is_logarithmic { scaled.exp_m1() * LOG_UNIT_MS } else { scaled };
        self.end.saturating_sub(age.round() as i64)
    }

    /// Start and end of each of `count` columns of equal width.
    pub fn columns(&self, count: usize) -> impl Iterator<Item = (i64, i64)> {
        let edge = move |n: usize| self.time_at(n as f64 / count as f64);
        (0..count).map(move |n| (edge(n), edge(n + 1)))
    }

    /// Joins spans that cannot be told apart in `columns` columns, so that about that many of each resolution remain.
    pub fn thin(&self, spans: Vec<Span>, columns: usize) -> Vec<Span> {
        let width = |from: i64, until: i64| (self.position(until) - self.position(from)) * columns as f64;
        let is_narrow = |span: &Span| width(span.from, span.until) < 2.0;
        join(spans, |last, next| width(last.until, next.from) < 1.0 && (is_narrow(last) || is_narrow(next)))
    }
}
