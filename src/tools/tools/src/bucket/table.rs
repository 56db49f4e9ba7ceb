//! Prints blocks as table rows.
//!
//! The columns have the same names as in `thanos tools bucket inspect`. Formats: a padded table, CSV (RFC
//! 4180) with commas or tabs, or one meta.json or id per line.

use std::io::Write;

use console::Alignment;
use koios_model::duration::format_duration;
use koios_model::timestamp::rfc3339;

use super::{ListedBlock, OutputFormat};
use crate::ToolResult;
use crate::query::table::align;

const COLUMNS: [&str; 13] = [
    "ULID",
    "FROM",
    "UNTIL",
    "RANGE",
    "COMP-LEVEL",
    "RESOLUTION",
    "#SERIES",
    "#SAMPLES",
    "#CHUNKS",
    "COMP-FAILED",
    "SOURCE",
    "LABELS",
    "MARKS",
];

fn row(block: &ListedBlock) -> [String; 13] {
    let m = &block.meta;
    let labels: Vec<String> = m.external_labels().iter().map(|(n, v)| format!("{n}={v}")).collect();
    [
        m.ulid.to_string(),
        rfc3339(m.min_time),
        rfc3339(m.max_time),
        format_duration(m.max_time.saturating_sub(m.min_time)),
        m.compaction.level.to_string(),
        format_duration(m.resolution()),
        m.stats.num_series.to_string(),
        m.stats.num_samples.to_string(),
        m.stats.num_chunks.to_string(),
        m.compaction.failed.to_string(),
        m.thanos.as_ref().map_or_else(String::new, |t| t.source.clone()),
        labels.join(","),
        block.marks.iter().copied().collect::<Vec<_>>().join(","),
    ]
}

/// Sorts by columns, the first one has priority. Numbers and times are sorted by value.
pub(super) fn sort(found: &mut [ListedBlock], by: &[String]) -> ToolResult {
    let mut columns = Vec::new();
    for name in by {
        let wanted = COLUMNS.iter().position(|c| c.eq_ignore_ascii_case(name));
        columns.push(
            wanted.ok_or_else(|| {
                format!("--sort-by {name}: no such column. Use one of {}", COLUMNS.join(", "))
            })?,
        );
    }
    let key = |block: &ListedBlock| -> Vec<(i128, String)> {
        let (m, row) = (&block.meta, row(block));
        let one = |c: &usize| {
            let number = match *c {
                1 => i128::from(m.min_time),
                2 => i128::from(m.max_time),
                3 => i128::from(m.max_time) - i128::from(m.min_time),
                5 => i128::from(m.resolution()),
                c => row[c].parse().unwrap_or(0),
            };
            (number, row[*c].clone())
        };
        columns.iter().map(one).collect()
    };
    found.sort_by_cached_key(key);
    Ok(())
}

pub(super) fn write(found: &[ListedBlock], output: OutputFormat, out: &mut dyn Write) -> ToolResult {
    let mut lines: Vec<String> = Vec::with_capacity(found.len() + 1);
    match output {
        OutputFormat::Json => {
            for block in found {
                lines.push(serde_json::to_string(&*block.meta)?);
            }
        }
        OutputFormat::Ids => lines.extend(found.iter().map(|block| block.meta.ulid.to_string())),
        OutputFormat::Csv | OutputFormat::Tsv => {
            let separator = if output == OutputFormat::Csv { ',' } else { '\t' };
            lines.push(separated(&COLUMNS.map(str::to_owned), separator));
            lines.extend(found.iter().map(|block| separated(&row(block), separator)));
        }
        OutputFormat::Wide | OutputFormat::Table => {
            let table = align(&COLUMNS, found.iter().map(|block| row(block).into()), Alignment::Left);
            let table = Vec::from_iter(table.iter().map(|line| line.trim_end()));
            lines = crate::output::fitted(&table.join("\n")).lines().map(str::to_owned).collect();
        }
    }
    lines.iter().try_for_each(|line| crate::write_line(out, line))
}

/// A line of CSV.
pub(crate) fn separated(row: &[String], separator: char) -> String {
    let cell = |c: &String| {
        if c.contains([separator, '"', '\n', '\r']) {
            format!("\"{}\"", c.replace('"', "\"\""))
        } else {
            c.clone()
        }
    };
    row.iter().map(cell).collect::<Vec<_>>().join(&separator.to_string())
}
