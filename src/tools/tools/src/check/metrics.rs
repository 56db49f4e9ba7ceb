//! `koios check metrics`, with the flags, findings and exit codes of promtool. It reads a page with the parser of
//! scrapes, as OpenMetrics if it ends with `# EOF`.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::PathBuf;
use std::process::ExitCode;

use koios_model::Labels;
use koios_scrape::parse::{
    ExpositionFormat, Kind, MetadataLine, ParseOptions, ParsedSample, SampleSink, labels_of_series, parse,
};

use super::naming_rules;
use crate::ToolResult;
use crate::output::printable;
use crate::rule_files::LINT_FAILED;

#[derive(clap::Args, Debug)]
pub struct MetricsArgs {
    /// Also print the number of series of each metric.
    #[arg(long)]
    extended: bool,
    /// Whether to look for more than errors.
    #[arg(long, default_value = "all", value_parser = ["all", "none"])]
    lint: String,
    /// Files. Default: standard input.
    #[arg(default_value = "-", hide_default_value = true)]
    files: Vec<PathBuf>,
}

/// What a page says of one metric.
#[derive(Default)]
pub(super) struct Family {
    pub kind: Option<Kind>,
    pub help: Option<String>,
    pub label_names: BTreeSet<String>,
    pub has_duplicates: bool,
    series: HashSet<Labels>,
}

#[derive(Default)]
struct Page {
    is_openmetrics: bool,
    families: BTreeMap<String, Family>,
    error: Option<String>,
}

impl Page {
    /// The family that has a series of this name.
    fn family_name<'a>(&self, series: &'a str) -> &'a str {
        let Some((name, suffix)) = series.rsplit_once('_') else { return series };
        let suffixes: &[&str] = match (self.families.get(name).and_then(|f| f.kind), self.is_openmetrics) {
            _ if self.families.contains_key(series) => &[],
            (Some(Kind::Histogram), false) => &["bucket", "count", "sum"],
            (Some(Kind::Summary), false) => &["count", "sum"],
            (Some(_), true) => &["bucket", "count", "created", "gcount", "gsum", "info", "sum", "total"],
            _ => &[],
        };
        if suffixes.contains(&suffix) { name } else { series }
    }
}

impl SampleSink for Page {
    fn sample(&mut self, sample: ParsedSample<'_>) {
        match labels_of_series(sample.series, sample.kind).map(|labels| labels.build()) {
            Err(why) => drop(self.error.get_or_insert(why.to_string())),
            Ok(labels) => {
                let name = self.family_name(labels.metric_name()).to_owned();
                let family = self.families.entry(name).or_default();
                family.label_names.extend(labels.iter().map(|(name, _)| name.to_owned()));
                // A file for a backfill has many samples of one series.
                family.has_duplicates |= !family.series.insert(labels) && sample.timestamp_ms.is_none();
            }
        }
    }

    fn metadata(&mut self, line: MetadataLine<'_>) {
        let (MetadataLine::Kind(name, _) | MetadataLine::Help(name, _) | MetadataLine::Unit(name, _)) = line;
        let family = self.families.entry(name.to_owned()).or_default();
        let fault = match line {
            MetadataLine::Kind(_, kind) if family.kind.replace(kind).is_some() => "a second TYPE line",
            MetadataLine::Kind(..) if !family.series.is_empty() => "a TYPE line after its samples",
            MetadataLine::Help(_, text) if family.help.replace(text.to_owned()).is_some() => {
                "a second HELP line"
            }
            _ => return,
        };
        self.error.get_or_insert(format!("{name} has {fault}"));
    }
}

fn parse_page(bytes: &[u8]) -> Result<Page, String> {
    let mut page = Page { is_openmetrics: bytes.trim_ascii_end().ends_with(b"# EOF"), ..Page::default() };
    let format = if page.is_openmetrics { ExpositionFormat::OpenMetrics } else { ExpositionFormat::Text };
    parse(format, bytes, ParseOptions::default(), &mut page).map_err(|e| e.to_string())?;
    page.families.retain(|_, family| !family.series.is_empty());
    page.error.take().map_or(Ok(page), Err)
}

/// A page that is wrong only in its encoding is refused as in a scrape, with that cause.
fn read_page(bytes: Vec<u8>) -> ToolResult<Page> {
    let page = parse_page(&bytes);
    let cause = match &bytes[..] {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, _, ..] | [_, 0, ..] => "it is UTF-16, and must be UTF-8",
        _ if page.is_ok() => "",
        [0xef, 0xbb, 0xbf, ..] => "it begins with a byte order mark, which a target must not send",
        _ if bytes.windows(2).any(|pair| pair == b"\r\n") => "its lines end with CR LF, and must end with LF",
        _ => "",
    };
    if cause.is_empty() { Ok(page?) } else { Err(cause.into()) }
}

fn findings(page: &Page) -> Vec<String> {
    let of_family = |(name, family): (&String, &Family)| {
        // OpenMetrics names a counter without the suffix of its series.
        let suffix = if page.is_openmetrics && family.kind == Some(Kind::Counter) { "_total" } else { "" };
        let name = format!("{name}{suffix}");
        naming_rules::findings(&name, family)
            .into_iter()
            .map(move |text| format!("{} {text}", printable(&name)))
    };
    page.families.iter().flat_map(of_family).collect()
}

fn print_counts(page: &Page) {
    let mut counts = Vec::from_iter(page.families.iter().map(|(name, f)| (printable(name), f.series.len())));
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let total: usize = counts.iter().map(|(_, count)| count).sum();
    counts.push(("Total".to_owned(), total));
    let width = counts.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0).clamp(6, 200);
    let mut table = format!("{:width$}    Cardinality    Percentage\n", "Metric");
    for (name, count) in counts {
        let percent = 100.0 * count as f64 / total.max(1) as f64;
        table += &format!("{name:width$}    {count:<11}    {percent:.2}%\n");
    }
    print!("{}", crate::output::fitted(&table));
}

pub(crate) fn run(args: &MetricsArgs) -> ExitCode {
    let (mut failed, mut linted) = (false, false);
    for file in &args.files {
        let prefix = if file == "-" { String::new() } else { format!("{}: ", file.display()) };
        match super::read_input(file).and_then(read_page) {
            Err(why) => {
                eprintln!("error: {prefix}{}", printable(&why.to_string()));
                failed = true;
            }
            Ok(page) => {
                for finding in findings(&page).iter().filter(|_| args.lint != "none") {
                    eprintln!("{}{finding}", if args.files.len() > 1 { prefix.as_str() } else { "" });
                    linted = true;
                }
                if args.extended {
                    print_counts(&page);
                }
            }
        }
    }
    if !failed && linted { LINT_FAILED.into() } else { u8::from(failed).into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str) -> String {
        read_page(text.into()).map_or_else(|why| why.to_string(), |page| findings(&page).join("\n"))
    }

    #[test]
    fn errors_and_findings_are_named() {
        for (page, want) in [
            ("# HELP a b\n# TYPE a histogram\na_bucket{le=\"+Inf\"} 1\na_sum 1\na_count 1\n", ""),
            ("# TYPE a counter\n# HELP a b\na_total 1\na_created 1\n# EOF\n", ""),
            ("# HELP a b\na{x=\"1\",y=\"2\"} 1\na{y=\"2\",x=\"1\"} 1\n", "a metric not unique"),
            ("# HELP a b\n# HELP a c\na 1\n", "a has a second HELP line"),
            ("a 1\n# TYPE a gauge\n", "a has a TYPE line after its samples"),
            ("\u{feff}a 1\n", "it begins with a byte order mark, which a target must not send"),
            ("a\0 \x001\0\n\0", "it is UTF-16, and must be UTF-8"),
            ("# HELP a b\n", ""),
        ] {
            assert_eq!(check(page), want, "{page}");
        }
        assert!(check("a 1\nb{ 1\n").starts_with("line 2"));
    }
}
