//! `koios tsdb dump`: prints every sample as a line of text.
//!
//! Superseded and downsampled blocks are left out. If all blocks have the same external labels, the output is that of
//! promtool, without these labels. Otherwise the blocks are grouped by their external labels, and the groups are printed
//! one after the other with the external labels added to each series.

use std::collections::BTreeMap;
use std::io::Write;

use koios_block::Block;
use koios_chunk::StoredValue;
use koios_model::format::{float_f, float_g};
use koios_model::{Labels, LabelsBuilder, METRIC_NAME, Matcher};

use super::{InspectError, InspectedBlocks};
use crate::error::CompactError;
use crate::float_merge::FloatMerger;
use crate::merge::{DedupMode, merged_chunks};
use crate::series_iterator::{BlockCursor, SeriesIterator};

/// Output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DumpFormat {
    /// `{__name__="m", a="1"} 1.5 1700000000000`.
    #[default]
    Prometheus,
    /// `m{a="1"} 1.5 1700000000.000`, floats only, closed by `# EOF`.
    OpenMetrics,
}

/// What is dumped.
#[derive(Clone, Debug)]
pub struct DumpOptions {
    /// First time, milliseconds.
    pub min_time: i64,
    /// Last time, inclusive.
    pub max_time: i64,
    /// Sets of matchers; a series is shown if it satisfies all matchers of one set. No set: all series.
    pub sets: Vec<Vec<Matcher>>,
    /// Format of the lines.
    pub format: DumpFormat,
}

impl Default for DumpOptions {
    fn default() -> Self {
        Self { min_time: i64::MIN, max_time: i64::MAX, sets: Vec::new(), format: DumpFormat::default() }
    }
}

/// Writes all samples, with series in label order.
///
/// # Errors
/// `InspectError`. Lines that were written before it are valid.
pub fn dump(shown: &InspectedBlocks, options: &DumpOptions, out: &mut dyn Write) -> Result<(), InspectError> {
    let is_dumped = |b: &&Block| {
        b.meta().resolution() == 0 && !shown.blocks.iter().any(|o| o.meta().supersedes(b.meta()))
    };
    let mut streams: BTreeMap<BTreeMap<String, String>, Vec<&Block>> = BTreeMap::new();
    for block in shown.blocks.iter().filter(is_dumped) {
        if block.meta().overlaps(options.min_time, options.max_time) {
            streams.entry(block.meta().external_labels()).or_default().push(block);
        }
    }
    let several = streams.len() > 1;
    for (external, blocks) in streams {
        let none = BTreeMap::new();
        stream(&blocks, if several { &external } else { &none }, options, out)?;
    }
    if options.format == DumpFormat::OpenMetrics {
        writeln!(out, "# EOF")?;
    }
    Ok(())
}

fn stream(
    blocks: &[&Block],
    external: &BTreeMap<String, String>,
    options: &DumpOptions,
    out: &mut dyn Write,
) -> Result<(), InspectError> {
    // Several sets are tested here: a series may satisfy more than one and is shown once.
    let single: &[Matcher] = match &options.sets[..] {
        [only] => only,
        _ => &[],
    };
    let mut series = SeriesIterator::new_unmapped(blocks, single)?;
    while series.advance()? {
        let labels = series.label_set()?;
        let fits = |set: &Vec<Matcher>| set.iter().all(|m| m.matches(labels.value(&m.name)));
        if options.sets.len() > 1 && !options.sets.iter().any(fits) {
            continue;
        }
        let source_error = CompactError::source_error(
            series.blocks_with_series().next().map_or(blocks[0], BlockCursor::block).meta().ulid,
        );
        let mut chunks = merged_chunks(&series, DedupMode::Exact, &mut FloatMerger::default())?;
        chunks.retain(|c| c.overlaps(options.min_time, options.max_time));
        let mut shown = LabelsBuilder::from_labels(&labels);
        external.iter().for_each(|(n, v)| {
            shown.set(n, v);
        });
        let head = line_head(&shown.build(), options.format);
        for chunk in chunks {
            let samples = chunk
                .stored_values()
                .map_err(|source| source_error(koios_block::BlockError::Chunk { reference: 0, source }))?;
            for (t, v) in samples {
                if (options.min_time..=options.max_time).contains(&t) {
                    line(&head, t, &v, options.format, out)?;
                }
            }
        }
    }
    Ok(())
}

fn line_head(labels: &Labels, format: DumpFormat) -> String {
    if format == DumpFormat::OpenMetrics {
        let rest = quoted(labels.iter().filter(|(n, _)| *n != METRIC_NAME));
        return format!("{}{rest}", labels.metric_name());
    }
    quoted(labels.iter())
}

fn quoted<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let quote = koios_model::format::go_quote;
    let name = |n: &str| if koios_model::labels::is_legacy_label_name(n) { n.to_owned() } else { quote(n) };
    let pairs: Vec<String> = pairs.map(|(n, v)| format!("{}={}", name(n), quote(v))).collect();
    format!("{{{}}}", pairs.join(", "))
}

fn line(head: &str, t: i64, v: &StoredValue, format: DumpFormat, out: &mut dyn Write) -> std::io::Result<()> {
    match (format, v) {
        (DumpFormat::OpenMetrics, StoredValue::Float(v)) => {
            let (s, ms) = (t.div_euclid(1000), t.rem_euclid(1000));
            writeln!(out, "{head} {} {s}.{ms:03}", float_f(*v))
        }
        (DumpFormat::OpenMetrics, _) => Ok(()),
        (_, StoredValue::Float(v)) => writeln!(out, "{head} {} {t}", float_g(*v)),
        (_, StoredValue::Histogram(h)) => writeln!(out, "{head} {} {t}", h.to_float()),
        (_, StoredValue::FloatHistogram(h)) => writeln!(out, "{head} {h} {t}"),
    }
}
