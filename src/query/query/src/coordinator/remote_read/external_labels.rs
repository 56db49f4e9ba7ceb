//! External labels for remote read and federation, whose clients evaluate samples themselves.
//!
//! Does what Prometheus does there: stored series lack the external labels, and returned series get them unless they
//! have such a label themselves. Invariant: all returned series satisfy the matchers of the request. (Prometheus
//! takes an equality matcher on its own label for granted and does not check again; in a bucket with data of other
//! producers that would return theirs as ours.)

use koios_model::{Labels, Matcher};

use crate::samples::merge::{MergedList, merge_equal};

/// Splits matchers into those to select by and those to check on the returned series.
pub(crate) fn split_matchers(external: &Labels, matchers: Vec<Matcher>) -> (Vec<Matcher>, Vec<Matcher>) {
    let (shown, mut asked): (Vec<_>, Vec<_>) =
        matchers.into_iter().partition(|m| external.get(&m.name).is_some());
    // If our label does not match, every series that gets the label fails, so the series must have such a label
    // itself.
    let fails = |m: &&Matcher| !m.matches(external.value(&m.name));
    asked.extend(shown.iter().filter(fails).cloned());
    (asked, shown)
}

/// Adds missing external labels, removes series that do not match, and sorts again.
pub(crate) fn add_external_labels(mut list: MergedList, external: &Labels, shown: &[Matcher]) -> MergedList {
    if external.is_empty() {
        return list;
    }
    for series in &mut list.series {
        let mut pairs = Vec::from_iter(series.labels.iter().chain(external));
        // The sort is stable, so the series' own value comes first and stays.
        pairs.sort_by_key(|(name, _)| *name);
        pairs.dedup_by_key(|(name, _)| *name);
        series.labels = Labels::from_sorted(pairs);
    }
    list.series.retain(|s| shown.iter().all(|m| m.matches(s.labels.value(&m.name))));
    merge_equal(&mut list.series);
    list
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::merge::MergedSeries;
    use koios_model::MatchType;

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        Labels::from_pairs(pairs.iter().copied())
    }

    fn matcher(kind: MatchType, name: &str, value: &str) -> Matcher {
        Matcher::new(kind, name, value).unwrap()
    }

    /// The returned ones of three series, for these matchers.
    fn shown(matchers: Vec<Matcher>) -> Vec<String> {
        let external = labels(&[("cluster", "eu"), ("zone", "1")]);
        let (asked, tests) = split_matchers(&external, matchers);
        let stored = [&[("a", "1")][..], &[("a", "2"), ("cluster", "us")], &[("a", "1"), ("cluster", "eu")]];
        let matching =
            stored.iter().map(|s| labels(s)).filter(|l| asked.iter().all(|m| m.matches(l.value(&m.name))));
        let series = matching.map(MergedSeries::new).collect();
        let list = add_external_labels(MergedList { series, ..MergedList::default() }, &external, &tests);
        list.series.iter().map(|s| s.labels.to_string()).collect()
    }

    #[test]
    fn what_is_shown_is_what_was_asked_for() {
        let (own, other) = (r#"{a="1", cluster="eu", zone="1"}"#, r#"{a="2", cluster="us", zone="1"}"#);
        let equal = MatchType::Equal;
        assert_eq!(shown(vec![matcher(equal, "a", "1")]), [own], "once, though it is stored twice");
        assert_eq!(shown(vec![]), [own, other]);
        assert_eq!(shown(vec![matcher(equal, "cluster", "eu")]), [own]);
        assert_eq!(shown(vec![matcher(equal, "cluster", "us")]), [other]);
        assert_eq!(shown(vec![matcher(MatchType::Regex, "cluster", "e.*")]), [own]);
        assert_eq!(shown(vec![matcher(MatchType::NotEqual, "cluster", "eu")]), [other]);
        assert_eq!(shown(vec![matcher(equal, "cluster", "")]), [""; 0]);
        assert_eq!(shown(vec![matcher(equal, "zone", "1"), matcher(equal, "a", "2")]), [other]);
    }

    #[test]
    fn a_label_of_another_value_is_selected_by() {
        let external = labels(&[("cluster", "eu")]);
        let us = matcher(MatchType::Equal, "cluster", "us");
        assert_eq!(split_matchers(&external, vec![us.clone()]), (vec![us.clone()], vec![us]));
        let eu = matcher(MatchType::Equal, "cluster", "eu");
        assert_eq!(split_matchers(&external, vec![eu.clone()]), (vec![], vec![eu]));
    }
}
