//! What a selector counts as: a use of some names, a use of whatever it matches, or nothing. And selectors for names.

use koios_model::{METRIC_NAME, MatchType, Matcher};

/// A longer selector is recorded without its matchers on other labels, or else as one that matches everything. Bytes.
const SELECTOR_BYTES_MAX: usize = 16 << 10;
/// Names in one relabel rule, so that a person can still edit it.
const RULE_NAMES_MAX: usize = 50;
/// A pattern that matches this name does not single out metrics.
const IMPROBABLE_NAME: &str = "zq9_x7j";

/// What a request takes from the series of a selector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reads {
    /// Their samples.
    Samples,
    /// Only their labels or their number. Such a request is a use only of metrics that it singles out by name. Otherwise
    /// one look at the cardinality of all series would use every metric.
    Labels,
}

pub(crate) enum Used<'a> {
    Names(&'a [String]),
    /// PromQL.
    Selector(String),
}

pub(crate) fn used_by(matchers: &[Matcher], reads: Reads) -> Option<Used<'_>> {
    let on_name = || matchers.iter().filter(|m| m.name == METRIC_NAME);
    if let Some(names) = on_name().find_map(Matcher::values) {
        return Some(Used::Names(names));
    }
    let singles_out = on_name().any(|m| m.kind == MatchType::Regex && !m.matches(IMPROBABLE_NAME));
    if !singles_out && reads == Reads::Labels {
        return None;
    }
    // Without the other matchers, a panel is one entry for all values of its variables.
    let whole = (!singles_out).then(|| text(matchers.iter())).flatten();
    whole.or_else(|| text(on_name())).or_else(|| text([].iter())).map(Used::Selector)
}

/// A selector of a few hundred bytes that matches at least the same series.
pub(crate) fn short_text(matchers: &[Matcher]) -> String {
    let mut room = 400usize;
    let mut fits =
        |m: &&Matcher| room.checked_sub(m.name.len() + m.value.len() + 5).map(|left| room = left).is_some();
    text(Vec::from_iter(matchers.iter().filter(&mut fits)).into_iter()).unwrap_or_default()
}

/// A selector that parses; `None` if it is too long.
fn text<'a>(matchers: impl Iterator<Item = &'a Matcher> + Clone) -> Option<String> {
    let mut parts = Vec::from_iter(matchers.clone().map(Matcher::to_string));
    parts.extend(matchers.into_iter().all(Matcher::matches_empty).then(|| format!("{METRIC_NAME}!=\"\"")));
    parts.sort();
    Some(format!("{{{}}}", parts.join(","))).filter(|text| text.len() <= SELECTOR_BYTES_MAX)
}

/// The regular expression that matches exactly these names.
pub fn any_name(names: &[impl AsRef<str>]) -> String {
    let mut pattern = String::new();
    for name in names {
        pattern.extend((!pattern.is_empty()).then_some('|'));
        for c in name.as_ref().chars() {
            pattern.extend(r"\.+*?()|[]{}^$".contains(c).then_some('\\').into_iter().chain([c]));
        }
    }
    pattern
}

/// The regular expressions of the relabel rules that drop these metrics.
pub fn drop_rules(mut names: Vec<&str>) -> Vec<String> {
    names.sort_unstable();
    names.chunks(RULE_NAMES_MAX).map(any_name).collect()
}
