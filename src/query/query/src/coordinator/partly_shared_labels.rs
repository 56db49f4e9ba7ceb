//! External labels that the cluster shares with only some series of a sidecar.
//!
//! A Prometheus whose external labels have changed has several label sets. Results hide a label of a series if the
//! cluster has it with the same value, as they do for the blocks of that Prometheus. Matchers on such a label can only
//! be tested afterwards. Labels that all sets share are left to `endpoints`. Pure.

use koios_chunk::SeriesChunks;
use koios_model::{Labels, Matcher};

/// See the module documentation.
#[derive(Default)]
pub(super) struct PartlySharedLabels {
    hidden: Labels,
    /// Matchers on these labels.
    matchers: Vec<Matcher>,
}

impl PartlySharedLabels {
    /// The labels that `own` shares with some of the label sets. Takes the matchers on them out of `matchers`.
    pub fn new(own: &Labels, label_sets: &[Labels], matchers: &mut Vec<Matcher>) -> Self {
        let shared = |n: &str, v: &str| label_sets.iter().filter(|set| set.get(n) == Some(v)).count();
        let partly = |n: &str, v: &str| (1..label_sets.len()).contains(&shared(n, v));
        let hidden = Labels::from_pairs(own.iter().filter(|(n, v)| partly(n, v)));
        let taken = matchers.extract_if(.., |m| hidden.get(&m.name).is_some()).collect();
        Self { hidden, matchers: taken }
    }

    /// Hides the labels, and removes series that do not match then.
    pub fn hide(&self, series: &mut Vec<SeriesChunks>) {
        if self.hidden.is_empty() {
            return;
        }
        for s in series.iter_mut() {
            let shown = s.labels.iter().filter(|(n, v)| self.hidden.get(n) != Some(v));
            s.labels = Labels::from_pairs(shown);
        }
        series.retain(|s| self.matchers.iter().all(|m| m.matches(s.labels.value(&m.name))));
    }

    /// Whether results show this value of label `name`.
    pub fn shows(&self, name: &str, value: &str) -> bool {
        self.hidden.get(name) != Some(value)
    }
}

#[cfg(test)]
mod tests {
    use koios_model::{MatchType, ReplicaSlot};

    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        Labels::from_pairs(pairs.iter().copied())
    }

    #[test]
    fn a_label_is_hidden_where_the_cluster_has_the_same() {
        let own = labels(&[("cluster", "eu"), ("zone", "1")]);
        let sets = [
            labels(&[("cluster", "eu"), ("site", "a"), ("zone", "1")]),
            labels(&[("cluster", "ue"), ("site", "a"), ("zone", "1")]),
        ];
        let shown = |kind, value: &str| {
            let matcher = |kind, name, value| Matcher::new(kind, name, value).unwrap();
            let mut matchers = vec![matcher(kind, "cluster", value), matcher(MatchType::Equal, "site", "a")];
            let partly = PartlySharedLabels::new(&own, &sets, &mut matchers);
            assert_eq!(matchers.len(), 1, "the other one is sent");
            assert!(
                !partly.shows("cluster", "eu") && partly.shows("cluster", "ue") && partly.shows("", "zone")
            );
            let one = |labels: &Labels| SeriesChunks {
                labels: labels.clone(),
                slot: ReplicaSlot::LIVE,
                chunks: Vec::new(),
            };
            let mut series = sets.iter().map(one).collect();
            partly.hide(&mut series);
            series.iter().map(|s| s.labels.value("cluster").to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(shown(MatchType::Regex, ".*"), ["", "ue"]);
        assert_eq!(shown(MatchType::Equal, "ue"), ["ue"]);
        assert_eq!(shown(MatchType::NotEqual, "ue"), [""]);
        assert!(shown(MatchType::Equal, "eu").is_empty(), "as with the cluster's own data");
        let mut matchers = Vec::new();
        assert!(PartlySharedLabels::new(&own, &sets[..1], &mut matchers).hidden.is_empty());
    }
}
