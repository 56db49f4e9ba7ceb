//! Converts label pairs from requests to stored label sets.
//!
//! Owns the rules for a label set: it has a metric name, no empty and no repeated names, and is within the limits.
//! Bytes that are not UTF-8 become replacement characters.
//! Pairs are accepted in any order and sorted (Grafana's rule writer sends them unsorted). Labels with empty
//! values are left out, as in Prometheus. All resolved label sets of a request share one size limit, because the
//! references of version 2 let a small request expand to a large one.

use std::collections::BTreeMap;

use koios_model::{Labels, METRIC_NAME};

use crate::limits::WriteLimits;
use crate::rejections::{PushRejectReason, truncate_text};

/// Why a label set is not stored.
#[derive(Debug, PartialEq)]
pub(crate) enum LabelFault {
    /// Only this series is invalid.
    Series(PushRejectReason, String),
    /// The label sets of the request exceed their common size limit.
    Budget,
}

/// Properties of the pairs, recorded while they arrive. With them a normal set needs no further checks of each pair.
#[derive(Clone, Copy)]
struct LabelPairStats {
    ascending: bool,
    empty_value: bool,
    named: bool,
    longest_name: usize,
    longest_value: usize,
    bytes: usize,
}

const NOTHING_SEEN: LabelPairStats = LabelPairStats {
    ascending: true,
    empty_value: false,
    named: false,
    longest_name: 0,
    longest_value: 0,
    bytes: 0,
};

/// Collects the label pairs of one set after another.
pub(crate) struct LabelReader<'a> {
    pairs: Vec<(&'a [u8], &'a [u8])>,
    seen: LabelPairStats,
    scratch: Vec<u8>,
    budget: usize,
}

impl<'a> LabelReader<'a> {
    pub(crate) fn new(limits: &WriteLimits) -> Self {
        Self {
            pairs: Vec::with_capacity(32),
            seen: NOTHING_SEEN,
            scratch: Vec::with_capacity(512),
            budget: limits.label_bytes,
        }
    }

    pub(crate) fn clear(&mut self) {
        self.pairs.clear();
        self.seen = NOTHING_SEEN;
    }

    #[inline]
    pub(crate) fn push(&mut self, name: &'a [u8], value: &'a [u8]) {
        let seen = &mut self.seen;
        seen.ascending &= self.pairs.last().is_none_or(|(last, _)| *last < name);
        seen.empty_value |= value.is_empty();
        seen.named |= name == METRIC_NAME.as_bytes() && !value.is_empty();
        seen.longest_name = seen.longest_name.max(name.len());
        seen.longest_value = seen.longest_value.max(value.len());
        seen.bytes += name.len() + value.len();
        self.pairs.push((name, value));
    }

    /// Length of all names and values, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.seen.bytes
    }

    /// The metric name, if it is among the pairs.
    pub(crate) fn metric_name(&self) -> &'a [u8] {
        self.pairs.iter().find(|(n, _)| *n == METRIC_NAME.as_bytes()).map_or(&[], |(_, v)| v)
    }

    /// Counts resolved bytes against the size limit of the request; `false` when it is exceeded.
    pub(crate) fn charge(&mut self, bytes: usize) -> bool {
        self.budget.checked_sub(bytes).map(|rest| self.budget = rest).is_some()
    }

    /// The label set of a series.
    pub(crate) fn series(&mut self, limits: &WriteLimits) -> Result<Labels, LabelFault> {
        self.order()?;
        if !self.seen.named {
            return Err(self.invalid("no metric name (label __name__)"));
        }
        self.check_limits(limits)?;
        self.build()
    }

    /// A label set that needs no metric name and has no limits, such as that of an exemplar.
    pub(crate) fn any_labels(&mut self) -> Result<Labels, LabelFault> {
        self.order()?;
        self.build()
    }

    /// Sorts the pairs and removes those with empty values.
    fn order(&mut self) -> Result<(), LabelFault> {
        if !self.seen.ascending {
            self.pairs.sort_unstable();
            if let Some(w) = self.pairs.windows(2).find(|w| w[0].0 == w[1].0) {
                let twice = String::from_utf8_lossy(w[0].0).into_owned();
                return Err(self.invalid(&format!("label name {twice:?} occurs more than once")));
            }
        }
        if self.pairs.first().is_some_and(|(n, _)| n.is_empty()) {
            return Err(self.invalid("a label has no name"));
        }
        if self.seen.empty_value {
            self.pairs.retain(|(_, v)| !v.is_empty());
        }
        Ok(())
    }

    fn check_limits(&self, limits: &WriteLimits) -> Result<(), LabelFault> {
        let seen = &self.seen;
        if self.pairs.len() <= limits.labels
            && seen.longest_name <= limits.name_bytes
            && seen.longest_value <= limits.value_bytes
        {
            return Ok(());
        }
        let fail =
            |what: String| Err(LabelFault::Series(PushRejectReason::LabelLimit, self.describe_series(&what)));
        if self.pairs.len() > limits.labels {
            return fail(format!("{} labels, at most {}", self.pairs.len(), limits.labels));
        }
        for (n, v) in &self.pairs {
            if n.len() > limits.name_bytes {
                return fail(format!("a label name of {} bytes, at most {}", n.len(), limits.name_bytes));
            }
            if v.len() > limits.value_bytes {
                let name = String::from_utf8_lossy(n);
                return fail(format!(
                    "the value of {name:?} has {} bytes, at most {}",
                    v.len(),
                    limits.value_bytes
                ));
            }
        }
        Ok(())
    }

    fn build(&mut self) -> Result<Labels, LabelFault> {
        if !self.charge(self.seen.bytes + 4 * self.pairs.len()) {
            return Err(LabelFault::Budget);
        }
        let made = Labels::from_sorted_bytes(&mut self.scratch, self.pairs.iter().copied());
        made.map_or_else(|| self.build_with_replacements(), Ok)
    }

    #[cold]
    fn build_with_replacements(&mut self) -> Result<Labels, LabelFault> {
        // A replacement character has three bytes.
        if !self.charge(2 * self.seen.bytes) {
            return Err(LabelFault::Budget);
        }
        let text = String::from_utf8_lossy;
        let pairs = BTreeMap::from_iter(self.pairs.iter().map(|(name, value)| (text(name), text(value))));
        if pairs.len() < self.pairs.len() {
            return Err(self.invalid("two label names differ only in bytes that are not UTF-8"));
        }
        Ok(Labels::from_sorted(pairs.iter().map(|(name, value)| (&**name, &**value))))
    }

    fn invalid(&self, why: &str) -> LabelFault {
        LabelFault::Series(PushRejectReason::InvalidLabels, self.describe_series(why))
    }

    /// An error message with the series that it is about.
    fn describe_series(&self, why: &str) -> String {
        let text = |b: &[u8]| String::from_utf8_lossy(&b[..b.len().min(64)]).into_owned();
        let pairs = self.pairs.iter().take(16).map(|(n, v)| format!("{}={:?}", text(n), text(v)));
        truncate_text(format!("{why}: {{{}}}", pairs.collect::<Vec<_>>().join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(pairs: &[(&[u8], &[u8])], limits: &WriteLimits) -> Result<Labels, LabelFault> {
        let mut reader = LabelReader::new(limits);
        pairs.iter().for_each(|(n, v)| reader.push(n, v));
        reader.series(limits)
    }

    fn reason(pairs: &[(&[u8], &[u8])], limits: &WriteLimits) -> (PushRejectReason, String) {
        match read(pairs, limits) {
            Err(LabelFault::Series(reason, why)) => (reason, why),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn any_order_is_sorted_and_empty_values_go() {
        let got =
            read(&[(b"b", b"2"), (b"__name__", b"up"), (b"c", b""), (b"a", b"1")], &WriteLimits::default());
        assert_eq!(got, Ok(Labels::from_pairs([("__name__", "up"), ("a", "1"), ("b", "2")])));
    }

    #[test]
    fn bytes_that_are_not_utf8_are_replaced() {
        let got = read(
            &[(b"__name__", b"up"), (b"\x80", b"caf\xe9"), ("é".as_bytes(), b"1")],
            &WriteLimits::default(),
        );
        assert_eq!(
            got,
            Ok(Labels::from_pairs([("__name__", "up"), ("é", "1"), ("\u{fffd}", "caf\u{fffd}")]))
        );
    }

    #[test]
    fn what_cannot_be_a_series() {
        let l = WriteLimits::default();
        for (pairs, word) in [
            (&[(&b"a"[..], &b"1"[..])][..], "no metric name"),
            (&[(b"__name__", b"")], "no metric name"),
            (&[(b"__name__", b"x"), (b"a", b"1"), (b"a", b"1")], "\"a\" occurs more than once"),
            (&[(b"__name__", b"x"), (b"a", b""), (b"a", b"1")], "more than once"),
            (&[(b"__name__", b"x"), (b"", b"1")], "no name"),
            (&[(b"__name__", b"x"), (b"\xc3", b"a"), (b"\xc4", b"a")], "not UTF-8"),
            (&[], "no metric name"),
        ] {
            let (reason, why) = reason(pairs, &l);
            assert_eq!(reason, PushRejectReason::InvalidLabels);
            assert!(why.contains(word), "{why}");
        }
    }

    #[test]
    fn limits_are_named() {
        let l = WriteLimits { labels: 2, name_bytes: 8, value_bytes: 4, ..WriteLimits::default() };
        let named: (&[u8], &[u8]) = (b"__name__", b"x");
        for (pair, word) in [
            ([(&b"a"[..], &b"1"[..]), (b"b", b"1")].to_vec(), "3 labels, at most 2"),
            (vec![(b"abcdefghi", b"1")], "name of 9 bytes, at most 8"),
            (vec![(b"a", b"12345")], "5 bytes, at most 4"),
        ] {
            let pairs: Vec<_> = std::iter::once(named).chain(pair).collect();
            let (reason, why) = reason(&pairs, &l);
            assert!(reason == PushRejectReason::LabelLimit && why.contains(word), "{why}");
        }
        let l = WriteLimits { label_bytes: 12, ..l };
        assert_eq!(read(&[named], &l), Err(LabelFault::Budget));
    }
}
