//! Names of metrics, units and labels, as Prometheus 3 makes them (OpenTelemetry specification, "Prometheus and OpenMetrics
//! Compatibility").

use std::borrow::Cow;
use std::sync::LazyLock;

use crate::settings::Translation;

/// Units of UCUM with their words. `tibibytes` is Prometheus' spelling.
const UNITS: &str = "d:days h:hours min:minutes s:seconds ms:milliseconds us:microseconds ns:nanoseconds By:bytes \
    KiBy:kibibytes MiBy:mebibytes GiBy:gibibytes TiBy:tibibytes KBy:kilobytes MBy:megabytes GBy:gigabytes TBy:terabytes \
    m:meters V:volts A:amperes J:joules W:watts g:grams Cel:celsius Hz:hertz 1: %:percent";
/// The same after a slash.
const PER_UNITS: &str = "s:second m:minute h:hour d:day w:week mo:month y:year";
/// The pairs of both.
static WORDS: LazyLock<[Vec<(&str, &str)>; 2]> = LazyLock::new(|| {
    [UNITS, PER_UNITS].map(|table| table.split(' ').filter_map(|entry| entry.split_once(':')).collect())
});

fn is_name_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == ':'
}

/// The words for a unit and for what it is divided by: `bytes` and `per_second` for `By/s`. Annotations in braces have none.
fn unit_words(unit: &str) -> (String, String) {
    let word = |part: &str, table: &[(&str, &str)]| {
        let part = part.trim();
        let known = table.iter().find(|(short, _)| *short == part);
        known.map_or(if part.contains(['{', '}']) { "" } else { part }, |(_, word)| word).to_owned()
    };
    let (main, per) = unit.split_once('/').unwrap_or((unit, ""));
    let [units, per_units] = &*WORDS;
    let per = word(per, per_units);
    (word(main, units), if per.is_empty() { per } else { format!("per_{per}") })
}

/// Replaces each run of other characters with one underscore.
fn collapse(text: &str, is_kept: impl Fn(char) -> bool) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if is_kept(c) {
            out.push(c);
        } else if !out.ends_with('_') {
            out.push('_');
        }
    }
    out
}

fn escape_unit(word: &str) -> String {
    collapse(word, is_name_character).trim_start_matches('_').to_owned()
}

/// The unit in metadata and in the label `__unit__`.
pub(super) fn unit_name(unit: &str) -> String {
    let (main, per) = unit_words(unit);
    let words =
        Vec::from_iter([main, per].iter().map(|word| escape_unit(word)).filter(|word| !word.is_empty()));
    words.join("_").trim_end_matches('_').to_owned()
}

/// The name of a metric family. `suffix` is `total` for a counter and `ratio` for a gauge without dimension. `None` if
/// nothing is left of the name.
pub(super) fn metric_name(name: &str, unit: &str, suffix: Option<&str>, how: &Translation) -> Option<String> {
    let mut translated = match (how.escapes(), how.adds_suffixes()) {
        (true, true) => escaped_with_suffixes(name, unit, suffix),
        (true, false) => {
            let words = name.split(|c| !is_name_character(c) && c != '_');
            Vec::from_iter(words.filter(|word| !word.is_empty())).join("_")
        }
        (false, true) => with_suffixes(name, unit, suffix),
        (false, false) => name.to_owned(),
    };
    if how.escapes() && translated.starts_with(|c: char| c.is_ascii_digit()) {
        translated.insert(0, '_');
    }
    let is_lost = translated != name && translated.bytes().all(|b| b == b'_');
    (!name.is_empty() && !is_lost).then_some(translated)
}

fn escaped_with_suffixes(name: &str, unit: &str, suffix: Option<&str>) -> String {
    let (main, per) = unit_words(unit);
    let (main, per) = (escape_unit(&main), escape_unit(&per));
    let per = if per == "per_" { "" } else { per.trim_end_matches('_') };
    let mut words = Vec::from_iter(name.split(|c| !is_name_character(c)));
    if !words.contains(&&*main) {
        words.push(if per.is_empty() { &main } else { main.trim_end_matches('_') });
    }
    words.push(per);
    words.retain(|word| !word.is_empty() && Some(*word) != suffix);
    words.extend(suffix);
    words.join("_")
}

fn with_suffixes(mut name: &str, unit: &str, suffix: Option<&str>) -> String {
    let (main, per) = unit_words(unit);
    let endings = [per.as_str(), suffix.unwrap_or_default()];
    // An ending that the name has is removed with the character before it, and comes back after the unit.
    for ending in endings.iter().rev().filter(|ending| !ending.is_empty()) {
        let mut stem = name.strip_suffix(ending).unwrap_or_default().chars();
        if stem.next_back().is_some() && !stem.as_str().is_empty() {
            name = stem.as_str();
        }
    }
    let main = if name.ends_with(&main) { "" } else { &main };
    Vec::from_iter([name, main].into_iter().chain(endings).filter(|part| !part.is_empty())).join("_")
}

/// The label for an attribute; `None` if its key is empty or becomes only underscores.
pub(super) fn label_name<'a>(key: &'a str, how: &Translation) -> Option<Cow<'a, str>> {
    let is_kept = |c: char| c.is_ascii_alphanumeric();
    let is_plain = |key: &str| key.starts_with(|c: char| c.is_ascii_alphabetic()) && key.chars().all(is_kept);
    if !how.escapes() || is_plain(key) {
        return key.bytes().any(|b| b != b'_').then_some(key.into());
    }
    let mut name = match key.strip_prefix("__").and_then(|rest| rest.strip_suffix("__")) {
        _ if how.config.label_name_preserve_multiple_underscores => key.replace(|c| !is_kept(c), "_"),
        Some(reserved) => format!("__{}__", collapse(reserved, is_kept)),
        None => collapse(key, is_kept),
    };
    if name.starts_with(|c: char| c.is_ascii_digit()) {
        name.insert_str(0, "key_");
    } else if how.config.label_name_underscore_sanitization
        && name.starts_with('_')
        && !name.starts_with("__")
    {
        name.insert_str(0, "key");
    }
    name.bytes().any(|b| b != b'_').then_some(name.into())
}
