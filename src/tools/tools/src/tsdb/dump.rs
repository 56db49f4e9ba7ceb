//! `koios tsdb dump`: prints every sample as a line of text.
//!
//! Superseded and downsampled blocks are left out. If all blocks have the same external labels, the output is that of
//! promtool, without these labels. Otherwise the blocks are grouped by their external labels, and the groups are printed
//! one after the other with the external labels added to each series.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use koios_block::{Block, BlockError};
use koios_chunk::StoredValue;
use koios_compact::{CompactError, for_each_series};
use koios_import_export::openmetrics::{self, SampleCounts};
use koios_model::format::{float_g, go_quote};
use koios_model::{Labels, Matcher};
use koios_store::served_block::override_external_labels;

use crate::{ToolResult, output_error};

#[derive(Args, Debug)]
pub struct DumpArgs {
    /// First time, milliseconds.
    #[arg(long, default_value_t = i64::MIN, allow_hyphen_values = true)]
    min_time: i64,
    /// Last time, milliseconds.
    #[arg(long, default_value_t = i64::MAX, allow_hyphen_values = true)]
    max_time: i64,
    /// Only series that match this selector. Repeatable.
    #[arg(long = "match", value_name = "SELECTOR")]
    selectors: Vec<String>,
    /// Output format.
    #[arg(long, value_enum, default_value = "prom")]
    format: Format,
    /// A data directory of Koios or Prometheus, or a directory of blocks.
    #[arg(default_value = "./data")]
    db: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    // `{__name__="m", a="1"} 1.5 1700000000000`.
    Prom,
    // `m{a="1"} 1.5 1700000000.000`, floats only, closed by `# EOF`.
    Openmetrics,
}

/// Writes all samples, with series in label order. Lines that were written before an error are valid.
pub(super) fn run(args: &DumpArgs, out: &mut dyn Write) -> ToolResult {
    let sets = args.selectors.iter().map(|s| super::selected(s)).collect::<Result<Vec<_>, _>>()?;
    let blocks = super::open(&args.db)?;
    let mut streams: BTreeMap<_, Vec<&Block>> = BTreeMap::new();
    for block in &blocks {
        let meta = block.meta();
        let is_superseded = blocks.iter().any(|other| other.meta().supersedes(meta));
        if meta.resolution() == 0 && !is_superseded && meta.overlaps(args.min_time, args.max_time) {
            streams.entry(meta.external_labels()).or_default().push(block);
        }
    }
    let mut counts = SampleCounts::default();
    for (external, blocks) in &streams {
        let external = Labels::from_pairs(external.iter().filter(|_| streams.len() > 1));
        write_stream(blocks, &external, &sets, args, out, &mut counts)?;
    }
    counts.left_out().inspect(|text| eprintln!("koios: warning: {text}"));
    if args.format == Format::Openmetrics {
        out.write_all(openmetrics::END).map_err(output_error)
    } else {
        Ok(())
    }
}

/// Writes the series that satisfy all matchers of one set; without a set, all series.
fn write_stream(
    blocks: &[&Block],
    external: &Labels,
    sets: &[Vec<Matcher>],
    args: &DumpArgs,
    out: &mut dyn Write,
    counts: &mut SampleCounts,
) -> ToolResult {
    // Several sets are tested here: a series may satisfy more than one and is shown once.
    let single = if let [only] = sets { &only[..] } else { &[] };
    for_each_series(blocks, single, |id, labels, chunks| {
        let fits = |set: &Vec<Matcher>| set.iter().all(|m| m.matches(labels.value(&m.name)));
        if sets.len() > 1 && !sets.iter().any(fits) {
            return Ok(());
        }
        let labels = override_external_labels(external, labels);
        if args.format == Format::Openmetrics {
            return Ok(openmetrics::write_series(
                out,
                &labels,
                &chunks,
                (args.min_time, args.max_time),
                counts,
            )?);
        }
        let head = line_head(&labels);
        for chunk in chunks.iter().filter(|chunk| chunk.overlaps(args.min_time, args.max_time)) {
            let samples = chunk.stored_values().map_err(|source| BlockError::Chunk { reference: 0, source });
            let mut samples = samples.map_err(CompactError::source_error(id))?;
            samples.retain(|(t, _)| (args.min_time..=args.max_time).contains(t));
            samples.iter().try_for_each(|(t, v)| line(&head, *t, v, out)).map_err(output_error)?;
        }
        Ok(())
    })
}

fn line_head(labels: &Labels) -> String {
    let name =
        |n: &str| if koios_model::labels::is_legacy_label_name(n) { n.to_owned() } else { go_quote(n) };
    let pairs: Vec<String> = labels.iter().map(|(n, v)| format!("{}={}", name(n), go_quote(v))).collect();
    format!("{{{}}}", pairs.join(", "))
}

fn line(head: &str, t: i64, v: &StoredValue, out: &mut dyn Write) -> std::io::Result<()> {
    match v {
        StoredValue::Float(v) => writeln!(out, "{head} {} {t}", float_g(*v)),
        StoredValue::Histogram(h) => writeln!(out, "{head} {} {t}", h.to_float()),
        StoredValue::FloatHistogram(h) => writeln!(out, "{head} {h} {t}"),
    }
}
