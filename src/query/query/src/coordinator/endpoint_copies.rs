//! For which times the samples of an absent endpoint are nowhere else. Pure.
//!
//! The two Prometheus of an HA pair have the same external labels except for the replica labels, and scrape the same
//! targets. While one is away, the other has its samples, as far back as it has run without a restart. Blocks of the
//! absent one in this cluster's bucket count too. For a member of a group, so do the others with its external labels.

use std::collections::BTreeMap;

use koios_cluster::TimeRange;
use koios_model::Labels;
use koios_store::CatalogueView;
use koios_store::block_ranges::subtract;
use koios_store::storeapi::client::EndpointInfo;

/// Where copies can be.
pub(crate) struct EndpointCopies<'a> {
    /// Endpoints that answer.
    pub answering: &'a [EndpointInfo],
    /// Labels in which the replicas of a pair differ. Empty when each replica counts as a producer of its own.
    pub replica_labels: &'a [String],
    /// Blocks of this cluster's bucket.
    pub catalogue: &'a CatalogueView,
}

impl EndpointCopies<'_> {
    /// The parts of `range` (inclusive) that only `absent` may have, in time order and without overlap.
    pub fn uncovered(&self, absent: &EndpointInfo, range: (i64, i64)) -> Vec<(i64, i64)> {
        let range = (range.0.max(absent.mint), range.1.min(absent.maxt));
        if range.0 > range.1 {
            return Vec::new();
        }
        // A sidecar has one producer, whose labels may have changed. Another endpoint may have one for each set.
        let sets = &absent.label_sets;
        let producers: Vec<&[Labels]> = match absent.continuous_since {
            Some(_) => vec![sets],
            None => sets.chunks(1).collect(),
        };
        let open = producers.into_iter().flat_map(|labels| self.uncovered_producer(labels, range));
        let mut open = if sets.is_empty() { vec![range] } else { open.collect() };
        for member in
            self.answering.iter().filter(|other| absent.has_copy_in(other) && other.mint <= other.maxt)
        {
            subtract(&mut open, (member.mint, member.maxt));
        }
        let open =
            TimeRange::merged(open.into_iter().map(|(from, until)| TimeRange { from, until }).collect());
        open.into_iter().map(|r| (r.from, r.until)).collect()
    }

    /// The same for one producer with these external labels, now or earlier.
    fn uncovered_producer(&self, sets: &[Labels], range: (i64, i64)) -> Vec<(i64, i64)> {
        let pairs: Vec<Labels> = sets.iter().map(|labels| labels.without(self.replica_labels)).collect();
        let mut open = vec![range];
        for other in self.answering {
            let is_replica =
                || other.label_sets.iter().any(|set| pairs.contains(&set.without(self.replica_labels)));
            if let Some(since) = other.continuous_since.filter(|_| is_replica()) {
                subtract(&mut open, (since, i64::MAX));
            }
        }
        let is_same = |set: &Labels, block: &BTreeMap<String, String>| {
            set.len() == block.len() && block.iter().all(|(n, v)| set.get(n) == Some(v))
        };
        for block in self.catalogue.blocks_in(range.0, range.1).filter(|m| m.resolution() == 0) {
            let labels = block.thanos.as_ref().map(|t| &t.labels);
            if labels.is_some_and(|labels| sets.iter().any(|set| is_same(set, labels))) {
                subtract(&mut open, (block.min_time, block.max_time - 1));
            }
        }
        open
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(sets: &[&[(&str, &str)]], since: Option<i64>) -> EndpointInfo {
        EndpointInfo {
            kind: "sidecar".to_owned(),
            label_sets: sets.iter().map(|set| Labels::from_pairs(set.iter().copied())).collect(),
            mint: 0,
            maxt: i64::MAX,
            has_store: true,
            site: None,
            slot_label: None,
            offers: Vec::new(),
            continuous_since: since,
            group: None,
        }
    }

    #[test]
    fn a_replica_covers_what_it_has_seen_without_a_restart() {
        let by = |replica_labels: &[String], absent: &EndpointInfo, answering: &[EndpointInfo]| {
            let catalogue = CatalogueView::default();
            let copies = EndpointCopies { answering, replica_labels, catalogue: &catalogue };
            copies.uncovered(absent, (100, 900))
        };
        let uncovered = |absent: &EndpointInfo, answering: &[EndpointInfo]| {
            by(&["replica".to_owned()], absent, answering)
        };
        let a = info(&[&[("cluster", "eu"), ("replica", "a")]], Some(0));
        let b = |since| info(&[&[("cluster", "eu"), ("replica", "b")]], since);
        assert_eq!(uncovered(&a, &[]), [(100, 900)]);
        assert_eq!(uncovered(&a, &[b(Some(50))]), []);
        assert_eq!(by(&[], &a, &[b(Some(50))]), [(100, 900)], "replicas are not merged");
        assert_eq!(uncovered(&a, &[b(Some(500))]), [(100, 499)]);
        assert_eq!(uncovered(&a, &[b(None)]), [(100, 900)], "nobody knows how far back it is whole");
        let other = info(&[&[("cluster", "us"), ("replica", "b")]], Some(0));
        assert_eq!(uncovered(&a, &[other]), [(100, 900)], "another pair");
        assert_eq!(uncovered(&info(&[], None), &[b(Some(0))]), [(100, 900)]);
        let late = EndpointInfo { mint: 700, ..a.clone() };
        assert_eq!(uncovered(&late, &[]), [(700, 900)]);
    }

    #[test]
    fn a_member_of_a_group_covers_one_with_the_same_labels() {
        let member = |group: &str, sets: &[&[(&str, &str)]]| EndpointInfo {
            group: Some(group.into()),
            ..info(sets, None)
        };
        let uncovered = |absent: &EndpointInfo, other: EndpointInfo| {
            EndpointCopies { answering: &[other], replica_labels: &[], catalogue: &CatalogueView::default() }
                .uncovered(absent, (100, 900))
        };
        for sets in [&[][..], &[&[("cluster", "eu")][..]]] {
            let absent = member("g", sets);
            assert_eq!(uncovered(&absent, absent.clone()), []);
            assert_eq!(uncovered(&absent, EndpointInfo { maxt: 500, ..absent.clone() }), [(501, 900)]);
            assert_eq!(uncovered(&absent, member("other", sets)), [(100, 900)]);
            assert_eq!(uncovered(&absent, member("g", &[&[("cluster", "us")]])), [(100, 900)]);
            assert_eq!(uncovered(&info(sets, None), info(sets, None)), [(100, 900)], "they may be shards");
        }
    }

    #[test]
    fn ranges_lose_what_is_covered() {
        let left = |covered| {
            let mut open = vec![(0, 9), (20, 29)];
            subtract(&mut open, covered);
            open
        };
        assert_eq!(left((5, 24)), [(0, 4), (25, 29)]);
        assert_eq!(left((2, 3)), [(0, 1), (4, 9), (20, 29)]);
        assert_eq!(left((10, 19)), [(0, 9), (20, 29)]);
        assert_eq!(left((i64::MIN, i64::MAX)), []);
    }
}
