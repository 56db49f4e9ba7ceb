//! Exemplars: single observations that are attached to a series and have their own labels, such as a trace id.
//!
//! The length limit is OpenMetrics' (exemplars). Whether an exemplar may follow another one is decided by the
//! storage, not here.

use std::cmp::Ordering;

use crate::Labels;

/// Maximum number of characters in the names and values of an exemplar's labels together.
pub const EXEMPLAR_CHARS_MAX: usize = 128;

/// One observation of a series with labels of its own, such as a trace id.
#[derive(Clone, Debug)]
pub struct Exemplar {
    /// Its own labels, not those of its series.
    pub labels: Labels,
    /// Milliseconds since the epoch.
    pub t: i64,
    /// The observed value.
    pub v: f64,
}

/// Compares all fields, the value by its bits.
impl PartialEq for Exemplar {
    fn eq(&self, other: &Self) -> bool {
        (self.t, self.v.to_bits()) == (other.t, other.v.to_bits()) && self.labels == other.labels
    }
}

impl Exemplar {
    /// The order in which the storage keeps the exemplars of one series.
    pub fn order(&self, other: &Self) -> Ordering {
        let by_labels = || self.labels.hash64().cmp(&other.labels.hash64());
        self.t.cmp(&other.t).then(self.v.total_cmp(&other.v)).then_with(by_labels)
    }

    /// Whether the labels are within `EXEMPLAR_CHARS_MAX`.
    pub fn is_short(&self) -> bool {
        let chars = |s: &str| s.chars().count();
        self.labels.iter().map(|(n, v)| chars(n) + chars(v)).sum::<usize>() <= EXEMPLAR_CHARS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_count_not_bytes() {
        let of = |n: usize| Exemplar {
            labels: Labels::from_pairs([("trace", "é".repeat(n).as_str())]),
            t: 1,
            v: 1.0,
        };
        assert!(of(123).is_short() && !of(124).is_short());
        assert!(of(3) == of(3) && of(3) != of(4));
        assert!(Exemplar { v: f64::NAN, ..of(3) } == Exemplar { v: f64::NAN, ..of(3) });
    }
}
