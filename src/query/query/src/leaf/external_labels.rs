//! Gives series the external labels of their cluster. As in Thanos, these replace stored labels of the same name.
//!
//! Series that differ only in such a label then look like copies of one. A response names the label, and the result warns.

use koios_chunk::InternedList;
use koios_model::Labels;

use crate::samples::interned_labels::{edit_labels, renew_hashes};

/// Returns the name of a label that has lost another value. Hashes stay as they are.
pub(super) fn add_external_labels(list: &mut InternedList, external: &Labels) -> Option<String> {
    let names = Vec::from_iter(external.iter().map(|(name, _)| name.to_owned()));
    let mut replaced = None;
    if !names.is_empty() {
        edit_labels(list, &names, &mut |stored, _| {
            if let Some((name, _)) = stored.iter().find(|(name, value)| external.get(name) != Some(*value)) {
                replaced = Some(name.to_owned());
            }
            Some((external.clone(), 0))
        });
    }
    replaced
}

/// The same with the hashes of the new labels. Returns the name only if series can no longer be told apart.
pub(super) fn show_external_labels(list: &mut InternedList, external: &Labels) -> Option<String> {
    if external.is_empty() {
        return None;
    }
    let distinct =
        |list: &InternedList| hashbrown::HashSet::<u64>::from_iter(list.series.iter().map(|s| s.hash)).len();
    let replaced = add_external_labels(list, external).map(|name| (name, distinct(list)));
    renew_hashes(list);
    let (name, before) = replaced?;
    (distinct(list) < before).then_some(name)
}

#[cfg(test)]
mod tests {
    use koios_chunk::SeriesChunks;

    use super::*;

    #[test]
    fn only_series_that_become_equal_are_reported() {
        let merged_by = |stored: [(&str, &str); 2]| {
            let series = stored.map(|(site, pod)| SeriesChunks {
                labels: Labels::from_pairs([("pod", pod), ("site", site)]),
                slot: Default::default(),
                chunks: Vec::new(),
            });
            show_external_labels(&mut series.into_iter().collect(), &Labels::from_pairs([("site", "east")]))
        };
        assert_eq!(merged_by([("a", "1"), ("b", "1")]).as_deref(), Some("site"));
        assert_eq!(merged_by([("a", "1"), ("b", "2")]), None);
        assert_eq!(merged_by([("a", "1"), ("a", "1")]), None, "copies");
    }
}
