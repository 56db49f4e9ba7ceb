//! Results as a table for people: a row for each series, in the order of the result.
//!
//! Labels that all series share stand above the table, and the others are its columns. Where these do not fit, each
//! series is written as a selector. Nothing is cut off.

use std::collections::BTreeSet;

use console::{Alignment, measure_text_width, pad_str};
use koios_model::{Labels, METRIC_NAME};
use serde_json::Value;

use super::graph::{TimeAxis, short_number};
use super::promtool::value_text;
use super::{items, labels_of, samples_of, text_of};
use crate::output::layout::wrap;
use crate::output::printable;

/// Fewest and most columns of a graph.
const GRAPH_MIN: usize = 24;
const GRAPH_MAX: usize = 100;

/// `data` is that of a response, and `axis` that of a range query.
pub(super) fn lines(data: &Value, axis: Option<TimeAxis>, width: usize) -> Vec<String> {
    let (kind, rows) = (text_of(&data["resultType"]), items(data.get("result").unwrap_or(data)));
    if rows.is_empty() {
        return vec!["no data".to_owned()];
    }
    if matches!(kind, "scalar" | "string") {
        return vec![value_text(&data["result"][1])];
    }
    if rows[0].is_string() {
        return rows.iter().map(value_text).collect();
    }
    let series =
        Vec::from_iter(rows.iter().map(|row| labels_of(if kind.is_empty() { row } else { &row["metric"] })));
    let is_shared =
        |name: &str| series.len() > 1 && series.iter().all(|s| s.get(name) == series[0].get(name));
    let shared = Labels::from_pairs(series[0].iter().filter(|(name, _)| is_shared(name)));
    let own = Vec::from_iter(
        series.iter().map(|s| Labels::from_pairs(s.iter().filter(|(n, _)| shared.get(n).is_none()))),
    );
    let mut lines = Vec::from_iter((!shared.is_empty()).then(|| printable(&shared.to_string())));
    lines.extend(match kind {
        "matrix" => with_graphs(&own, rows, axis, width),
        "vector" => with_values(&own, rows, width),
        _ => Some(label_columns(&own))
            .filter(|l| widest(l) <= width)
            .unwrap_or_else(|| selectors(&own).collect()),
    });
    if series.len() > 1 {
        lines.push(format!("{} series", series.len()));
    }
    lines.iter().map(|line| wrap(line.trim_end(), width)).collect()
}

fn with_values(series: &[Labels], rows: &[Value], width: usize) -> Vec<String> {
    let value = |row| vec![String::from_iter(samples_of(row).iter().map(|(_, value)| value_text(value)))];
    let values = align(&["value"], rows.iter().map(value), Alignment::Right);
    let labels = label_columns(series);
    if widest(&labels) + widest(&values) <= width {
        return labels.iter().zip(&values).map(|(labels, value)| format!("{labels}{value}")).collect();
    }
    let selectors = ["series".to_owned()].into_iter().chain(selectors(series));
    values.iter().zip(selectors).map(|(value, selector)| format!("{value}{selector}")).collect()
}

/// A histogram is drawn by its count.
fn with_graphs(series: &[Labels], rows: &[Value], axis: Option<TimeAxis>, width: usize) -> Vec<String> {
    let number = |value: &Value| text_of(value.get("count").unwrap_or(value)).parse().unwrap_or(f64::NAN);
    let points = |row| Vec::from_iter(samples_of(row).into_iter().map(|(ms, value)| (ms, number(value))));
    let all: Vec<Vec<(i64, f64)>> = rows.iter().map(points).collect();
    let axis = axis.unwrap_or_else(|| axis_of_samples(&all));
    let summary = |samples: &Vec<(i64, f64)>| {
        let values = || samples.iter().map(|sample| sample.1);
        let numbers = [values().reduce(f64::min), values().reduce(f64::max), values().next_back()];
        Vec::from(numbers.map(|number| number.map(short_number).unwrap_or_default()))
    };
    let (numbers, labels) =
        (align(&["min", "max", "last"], all.iter().map(summary), Alignment::Right), label_columns(series));
    let room = width.saturating_sub(widest(&numbers) + 2);
    let fits = room >= widest(&labels) + axis.columns(GRAPH_MIN);
    let indent = if fits { widest(&labels) } else { 2 };
    let columns = axis.columns(room.saturating_sub(indent).min(GRAPH_MAX));
    let graphs =
        [" ".repeat(columns)].into_iter().chain(all.iter().map(|samples| axis.draw(samples, columns)));
    let mut lines = Vec::new();
    for (at, graph) in graphs.enumerate() {
        if !fits && at > 0 {
            lines.extend(selectors(&series[at - 1..at]));
        }
        lines.push(format!("{}{graph}  {}", if fits { &labels[at] } else { "  " }, numbers[at]));
    }
    let has_histograms = rows.iter().any(|row| row.get("histograms").is_some());
    lines.push(axis.describe() + if has_histograms { "; histograms by their count" } else { "" });
    lines
}

/// For the raw samples of a range selector. The step is the longest of the usual intervals of the series.
fn axis_of_samples(all: &[Vec<(i64, f64)>]) -> TimeAxis {
    let usual_interval = |samples: &Vec<(i64, f64)>| {
        let mut intervals =
            Vec::from_iter(samples.windows(2).map(|pair| pair[1].0.saturating_sub(pair[0].0)));
        intervals.sort_unstable();
        intervals.get(intervals.len() / 2).copied()
    };
    let times = || all.iter().flatten().map(|sample| sample.0);
    let (start, end) = (times().min().unwrap_or(0), times().max().unwrap_or(0));
    let step_ms = all.iter().filter_map(usual_interval).max().unwrap_or(end.saturating_sub(start));
    // Half a step of margin, because samples come a little early or late.
    TimeAxis { start: start.saturating_sub(step_ms / 2), end, step_ms }
}

fn selectors(series: &[Labels]) -> impl Iterator<Item = String> {
    series.iter().map(|labels| printable(&labels.to_string()))
}

/// A line of names, and one of values for each series.
fn label_columns(series: &[Labels]) -> Vec<String> {
    let mut names =
        Vec::from_iter(BTreeSet::from_iter(series.iter().flat_map(|s| s.iter().map(|(name, _)| name))));
    names.sort_by_key(|name| *name != METRIC_NAME);
    let values = |labels: &Labels| names.iter().map(|name| labels.value(name).to_owned()).collect();
    align(&names, series.iter().map(values), Alignment::Left)
}

/// Lines of equal width. Two spaces follow each column.
pub(crate) fn align(
    header: &[&str],
    rows: impl Iterator<Item = Vec<String>>,
    side: Alignment,
) -> Vec<String> {
    let rows = [header.iter().map(ToString::to_string).collect()].into_iter().chain(rows);
    let rows = Vec::from_iter(rows.map(|row| Vec::from_iter(row.iter().map(|cell| printable(cell)))));
    let width = |column: usize| rows.iter().map(|row| measure_text_width(&row[column])).max().unwrap_or(0);
    let widths = Vec::from_iter((0..header.len()).map(width));
    let line = |row: &Vec<String>| {
        row.iter().zip(&widths).map(|(cell, w)| format!("{}  ", pad_str(cell, *w, side, None))).collect()
    };
    rows.iter().map(line).collect()
}

fn widest(lines: &[String]) -> usize {
    lines.iter().map(|line| measure_text_width(line)).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn shared_labels_stand_above_and_wide_tables_become_selectors() {
        let data = json!({"resultType": "vector", "result": [
            {"metric": {"__name__": "up", "job": "api", "instance": "東京"}, "value": [1, "1"]},
            {"metric": {"__name__": "up", "job": "api", "instance": "b\u{1b}[2J", "x": "y"}, "value": [1, "0.25"]},
        ]});
        let wide = [
            "up{job=\"api\"}",
            "instance    x  value",
            "東京               1",
            "b\\u{1b}[2J  y   0.25",
            "2 series",
        ];
        assert_eq!(lines(&data, None, 80), wide);
        assert_eq!(lines(&data, None, 15)[1..3], ["value  series", "    1  {instance=\"東京\"}"]);
    }

    #[test]
    fn each_kind_of_result_is_shown() {
        let shown = |data| lines(&data, None, 80).join("\n");
        assert_eq!(shown(json!({"resultType": "scalar", "result": [1, "2"]})), "2");
        assert_eq!(shown(json!({"resultType": "vector", "result": []})), "no data");
        assert_eq!(shown(json!(["a", "b"])), "a\nb");
        assert_eq!(shown(json!([{"A": "b", "__name__": "up"}])), "__name__  A\nup        b");
        let histogram = json!({"metric": {}, "histogram": [1, {"count": "3", "sum": "4"}]});
        assert!(
            shown(json!({"resultType": "vector", "result": [histogram]})).ends_with("\nCount: 3, Sum: 4")
        );
        let series = json!({"metric": {"a": "b"}, "values": [[10, "1"], [19.9, "8"], [30, "2"], [50, "NaN"], [60, "1"]]});
        let matrix = shown(json!({"resultType": "matrix", "result": [series]}));
        assert!(matrix.starts_with("a          min  max  last\nb  ▁█▂ ·▁    1    8     1\n"), "{matrix}");
    }
}
