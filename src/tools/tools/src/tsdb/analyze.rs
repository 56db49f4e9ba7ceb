//! `koios tsdb analyze`: which labels make a block large: churn, cardinality, fullness of chunks.
//!
//! Numbers are promtool's: a series churns by the share of the block's time that it does not cover.

use std::collections::HashMap;
use std::io::Write;

use koios_block::Block;
use koios_compact::CompactError;
use koios_model::{METRIC_NAME, Matcher};

/// A chunk with as many samples is full.
const FULL: usize = 120;
const BUCKETS: usize = 10;

/// What an analysis found.
#[derive(Default)]
pub(super) struct Analysis {
    total_series: usize,
    /// Series looked at, when matchers were given.
    matched_series: Option<usize>,
    /// By label name and value.
    labels: HashMap<String, HashMap<String, PairCounts>>,
    /// Chunks by tenths of fullness, with the extended analysis.
    fullness: Option<[u64; BUCKETS]>,
}

/// The series with one label pair.
#[derive(Default)]
struct PairCounts {
    series: u64,
    /// Time of the block that they do not cover, together.
    uncovered_ms: u64,
}

/// Analyses a block, or what of it satisfies all matchers. `extended` reads every chunk.
pub(super) fn analyze(block: &Block, matchers: &[Matcher], extended: bool) -> Result<Analysis, CompactError> {
    let of = CompactError::source_error(block.meta().ulid);
    let numbers = block.index().select(matchers).map_err(&of)?;
    let mut found = Analysis {
        total_series: block.index().all_series().map_err(&of)?.count(),
        matched_series: (!matchers.is_empty()).then_some(numbers.len()),
        fullness: extended.then_some([0; BUCKETS]),
        ..Analysis::default()
    };
    for number in numbers {
        let entry = block.index().series(number).map_err(&of)?;
        let covered = entry.chunks.first().zip(entry.chunks.last());
        let covered = covered.map_or(0, |(a, b)| b.max_time.saturating_sub(a.min_time).max(0) as u64);
        for (name, value) in &entry.labels {
            let pair = found.labels.entry(name.to_owned()).or_default().entry(value.to_owned()).or_default();
            pair.series += 1;
            pair.uncovered_ms += span_ms(block).saturating_sub(covered);
        }
        if let Some(fullness) = &mut found.fullness {
            let chunks = block.read_chunks(number, &entry.chunks).map_err(&of)?;
            for n in chunks.iter().filter_map(|c| c.sample_count()) {
                fullness[(BUCKETS * n.min(FULL) / FULL).min(BUCKETS - 1)] += 1;
            }
        }
    }
    Ok(found)
}

fn span_ms(block: &Block) -> u64 {
    block.meta().max_time.abs_diff(block.meta().min_time)
}

impl Analysis {
    /// A figure of each label pair, with the pair as text.
    fn of_pairs(&self, figure: impl Fn(&PairCounts) -> u64) -> Vec<(u64, String)> {
        let pairs = self.labels.iter().flat_map(|(name, values)| values.iter().map(move |pair| (name, pair)));
        pairs.map(|(name, (value, counts))| (figure(counts), format!("{name}={value}"))).collect()
    }

    /// The sum of a figure over the values of each label name, with the name.
    fn of_names(&self, figure: impl Fn((&String, &PairCounts)) -> u64) -> Vec<(u64, String)> {
        self.labels.iter().map(|(name, values)| (values.iter().map(&figure).sum(), name.clone())).collect()
    }

    /// Writes the analysis, with at most `limit` items a list.
    pub(super) fn write(&self, block: &Block, limit: usize, out: &mut dyn Write) -> std::io::Result<()> {
        let pairs = self.of_pairs(|pair| pair.series);
        writeln!(out, "Block ID: {}", block.meta().ulid)?;
        writeln!(out, "Duration: {}", super::duration(block.meta()))?;
        writeln!(out, "Total Series: {}", self.total_series)?;
        if let Some(n) = self.matched_series {
            writeln!(out, "Matched Series: {n}")?;
        }
        writeln!(out, "Label names: {}", self.labels.len())?;
        writeln!(out, "Postings (unique label pairs): {}", pairs.len())?;
        writeln!(out, "Postings entries (total label pairs): {}", pairs.iter().map(|(n, _)| n).sum::<u64>())?;
        let in_spans = |list: Vec<(u64, String)>| {
            Vec::from_iter(list.into_iter().map(|(ms, text)| (ms / span_ms(block).max(1), text)))
        };
        let metrics = self.labels.get(METRIC_NAME).into_iter().flatten();
        for (title, mut items) in [
            ("Label pairs most involved in churning", in_spans(self.of_pairs(|pair| pair.uncovered_ms))),
            ("Label names most involved in churning", in_spans(self.of_names(|(_, pair)| pair.uncovered_ms))),
            ("Most common label pairs", pairs),
            ("Label names with highest cumulative label value length", self.of_names(|v| v.0.len() as u64)),
            ("Highest cardinality labels", self.of_names(|_| 1)),
            ("Highest cardinality metric names", metrics.map(|(name, n)| (n.series, name.clone())).collect()),
        ] {
            items.sort_by(|a, b| b.0.cmp(&a.0).then_with(|| a.1.cmp(&b.1)));
            writeln!(out, "\n{title}:")?;
            items.iter().take(limit).try_for_each(|(n, text)| writeln!(out, "{n} {text}"))?;
        }
        if let Some(fullness) = &self.fullness {
            writeln!(out, "\nCompaction analysis:")?;
            writeln!(out, "Fullness: Amount of samples in chunks (100% is {FULL} samples)")?;
            let chunks: u64 = fullness.iter().sum();
            for (i, n) in fullness.iter().enumerate() {
                let percent = (100 * n).checked_div(chunks).unwrap_or(0) as usize;
                writeln!(out, "{:>7}%: {}", (i + 1) * 10, "#".repeat(percent))?;
            }
        }
        Ok(())
    }
}
