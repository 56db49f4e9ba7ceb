//! The conventions of Prometheus' "Metric and label naming". The findings have the words of promtool, because scripts
//! filter by them.

use std::collections::BTreeSet;

use koios_scrape::parse::Kind;

use super::metrics::Family;

/// Each base unit, and the other units of its quantity.
const UNITS: &[(&str, &str)] = &[
    ("amperes", ""),
    ("bytes", "bits"),
    ("celsius", "fahrenheit rankine"),
    ("grams", "ounces pounds"),
    ("joules", "calories"),
    ("kelvin", "kelvins"),
    ("meters", "inches miles yards"),
    ("metres", ""),
    ("seconds", "minutes hours days weeks"),
    ("volts", ""),
];
const UNIT_PREFIXES: &str =
    "pico nano micro milli centi deci deca hecto kilo mega giga tera peta kibi mebi mibi gibi tebi pebi";
const ABBREVIATIONS: &str = "ns us ms s sec m h d b kb mb gb tb pb";

/// The base unit of a word that is a unit.
fn base_unit(word: &str) -> Option<&'static str> {
    let bare = UNIT_PREFIXES.split(' ').find_map(|prefix| word.strip_prefix(prefix)).unwrap_or(word);
    let found =
        UNITS.iter().find(|(base, others)| *base == bare || others.split_whitespace().any(|u| u == bare));
    found.map(|(base, _)| *base)
}

fn is_camel_case(name: &str) -> bool {
    name.as_bytes().windows(2).any(|pair| pair[0].is_ascii_lowercase() && pair[1].is_ascii_uppercase())
}

/// What is unusual in a metric.
pub(super) fn findings(name: &str, family: &Family) -> BTreeSet<String> {
    let kind = family.kind.unwrap_or_default();
    let (is_counter, is_summary) = (kind == Kind::Counter, kind == Kind::Summary);
    let is_histogram = matches!(kind, Kind::Histogram | Kind::GaugeHistogram);
    let is_typed = kind != Kind::Unknown;
    let ends = |suffix| is_typed && name.ends_with(suffix);
    let has_label = |label| is_typed && family.label_names.contains(label);
    let lower = name.to_lowercase();
    let has_word = |word: &str| lower.split('_').skip(1).any(|part| part == word);
    let has_no_sum = !is_histogram && !is_summary;
    let rules = [
        (family.help.as_ref().is_none_or(String::is_empty), "no help text"),
        (family.has_duplicates, "metric not unique"),
        (is_counter && !ends("_total"), "counter metrics should have \"_total\" suffix"),
        (!is_counter && ends("_total"), "non-counter metrics should not have \"_total\" suffix"),
        (!is_histogram && ends("_bucket"), "non-histogram metrics should not have \"_bucket\" suffix"),
        (
            has_no_sum && ends("_count"),
            "non-histogram and non-summary metrics should not have \"_count\" suffix",
        ),
        (has_no_sum && ends("_sum"), "non-histogram and non-summary metrics should not have \"_sum\" suffix"),
        (!is_histogram && has_label("le"), "non-histogram metrics should not have \"le\" label"),
        (!is_summary && has_label("quantile"), "non-summary metrics should not have \"quantile\" label"),
        (name.contains(':'), "metric names should not contain ':'"),
        (is_camel_case(name), "metric names should be written in 'snake_case' not 'camelCase'"),
        (
            family.label_names.iter().any(|l| is_camel_case(l)),
            "label names should be written in 'snake_case' not 'camelCase'",
        ),
        (ABBREVIATIONS.split(' ').any(has_word), "metric names should not contain abbreviated units"),
    ];
    let mut found =
        BTreeSet::from_iter(rules.into_iter().filter(|rule| rule.0).map(|rule| rule.1.to_owned()));
    if is_typed && has_word(kind.as_str()) {
        found.insert(format!("metric name should not include type '{}'", kind.as_str()));
    }
    let unit = name.split('_').find_map(|word| Some((word, base_unit(word)?)));
    found.extend(
        unit.filter(|(word, base)| word != base)
            .map(|(word, base)| format!("use base unit {base:?} instead of {word:?}")),
    );
    found
}
