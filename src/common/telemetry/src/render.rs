//! Writes metrics in text format 0.0.4 (prometheus.io, "Exposition formats").

use std::collections::BTreeMap;
use std::fmt::Write as _;

use koios_model::format::float_g;

use crate::metrics::Histogram;
use crate::summary::Summary;

struct FamilyText {
    help: String,
    /// As the line `# TYPE` has it.
    kind: &'static str,
    lines: String,
}

/// Collects the samples of one export.
#[derive(Default)]
pub struct MetricWriter {
    blocks: BTreeMap<String, FamilyText>,
}

impl MetricWriter {
    fn family(&mut self, name: &str, help: &str, kind: &'static str) {
        if !self.blocks.contains_key(name) {
            let block = FamilyText { help: help.to_owned(), kind, lines: String::new() };
            self.blocks.insert(name.to_owned(), block);
        }
    }

    /// Reports a counter.
    pub fn counter(&mut self, name: &str, help: &str, labels: &[(&str, &str)], value: f64) {
        self.family(name, help, "counter");
        self.line(name, "", labels, None, value);
    }

    /// Reports a gauge.
    pub fn gauge(&mut self, name: &str, help: &str, labels: &[(&str, &str)], value: f64) {
        self.family(name, help, "gauge");
        self.line(name, "", labels, None, value);
    }

    /// Reports a histogram.
    pub fn histogram(&mut self, name: &str, help: &str, labels: &[(&str, &str)], histogram: &Histogram) {
        self.family(name, help, "histogram");
        let buckets = histogram.buckets();
        for (bound, count) in &buckets {
            self.line(name, "_bucket", labels, Some(("le", *bound)), *count as f64);
        }
        self.line(name, "_sum", labels, None, histogram.sum());
        // The count is that of the last bucket, so that the two agree even if values are recorded meanwhile.
        self.line(name, "_count", labels, None, buckets.last().map_or(0, |b| b.1) as f64);
    }

    /// Reports a summary with these quantiles.
    pub fn summary(
        &mut self,
        name: &str,
        help: &str,
        labels: &[(&str, &str)],
        quantiles: &[f64],
        summary: &Summary,
    ) {
        self.family(name, help, "summary");
        let (values, sum, count) = summary.snapshot(quantiles);
        for (quantile, value) in quantiles.iter().zip(values) {
            self.line(name, "", labels, Some(("quantile", *quantile)), value);
        }
        self.line(name, "_sum", labels, None, sum);
        self.line(name, "_count", labels, None, count as f64);
    }

    fn line(
        &mut self,
        name: &str,
        suffix: &str,
        labels: &[(&str, &str)],
        bound: Option<(&str, f64)>,
        value: f64,
    ) {
        let Some(block) = self.blocks.get_mut(name) else { return };
        let out = &mut block.lines;
        out.push_str(name);
        out.push_str(suffix);
        let bound = bound.map(|(label, b)| (label, float_g(b)));
        let bound = bound.as_ref().map(|(label, b)| (*label, b.as_str()));
        let mut lead = '{';
        for (label, text) in labels.iter().copied().chain(bound) {
            out.push(lead);
            let _ = write!(out, "{label}=\"");
            out.push_str(&koios_model::format::escape_label_value(text));
            out.push('"');
            lead = ',';
        }
        if lead == ',' {
            out.push('}');
        }
        let _ = writeln!(out, " {}", float_g(value));
    }

    /// Returns the text. Families are sorted by name.
    pub fn finish(self) -> String {
        let mut out = String::new();
        for (name, block) in &self.blocks {
            let _ = write!(out, "# HELP {name} ");
            out.push_str(&block.help.replace('\\', "\\\\").replace('\n', "\\n"));
            let _ = writeln!(out, "\n# TYPE {name} {}", block.kind);
            out.push_str(&block.lines);
        }
        out
    }
}
