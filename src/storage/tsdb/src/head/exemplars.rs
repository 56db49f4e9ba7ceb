//! Exemplars of one shard: a ring buffer of bounded length over all series, so that the newest ones stay.
//! With tenants, the oldest exemplar of a tenant that has more than an equal share makes room.
//!
//! As in Prometheus (`tsdb/exemplar.go`), an exemplar may be older than the newest one of its series by less than the
//! out-of-order window, an exact repetition is ignored, and label texts are limited. Exemplars outlive their series in
//! the head, so the ring keeps the labels. Invariants: the exemplars of a series are in `Exemplar::order`, and leave in
//! that order; a series without exemplars is removed.

use std::collections::{BTreeMap, VecDeque};

use hashbrown::HashMap;
use koios_model::{Exemplar, Labels, Matcher, ReplicaSlot};
use koios_tenant::STORED_LABEL;

use crate::types::{ExemplarRejectReason, ExemplarStats, SeriesExemplars};

/// Most exemplars of its series that may follow a late one. They are moved for it.
const NEWER_MAX: usize = 4096;

struct ExemplarSeries {
    slot: ReplicaSlot,
    labels: Labels,
    exemplars: VecDeque<Exemplar>,
}

impl ExemplarSeries {
    /// Where an exemplar is, or else where it belongs.
    fn search(&self, e: &Exemplar) -> Result<usize, usize> {
        if self.exemplars.back().is_none_or(|last| last.t < e.t) {
            return Err(self.exemplars.len());
        }
        self.exemplars.binary_search_by(|stored| stored.order(e))
    }
}

/// Called with one part of the ring: its series by reference, and its exemplars.
pub(crate) type ExemplarVisitor<'v> = dyn FnMut(&[(u64, ReplicaSlot, &Labels)], &[(u64, &Exemplar)]) + 'v;

pub(crate) struct ExemplarRing {
    max: usize,
    /// For each tenant that has some, the series reference of each exemplar, oldest exemplar first.
    order: BTreeMap<String, VecDeque<u64>>,
    len: usize,
    owners: HashMap<u64, ExemplarSeries>,
    appended: u64,
    out_of_order: u64,
}

impl ExemplarRing {
    pub(crate) fn new(max: usize) -> Self {
        let (order, owners, appended, out_of_order) = Default::default();
        Self { max, order, len: 0, owners, appended, out_of_order }
    }

    /// Whether an exemplar may be added to a series, with this out-of-order window. `Ok(false)` when it is there already.
    pub(crate) fn check(&self, id: u64, e: &Exemplar, window_ms: i64) -> Result<bool, ExemplarRejectReason> {
        if self.max == 0 {
            return Err(ExemplarRejectReason::Disabled);
        }
        if !e.is_short() {
            return Err(ExemplarRejectReason::LabelsTooLong);
        }
        let Some(series) = self.owners.get(&id) else { return Ok(true) };
        let Err(at) = series.search(e) else { return Ok(false) };
        let late_ms = series.exemplars.back().map_or(0, |last| last.t.saturating_sub(e.t));
        let newer = series.exemplars.len() - at;
        if (newer > 0 && late_ms >= window_ms) || newer > NEWER_MAX {
            return Err(ExemplarRejectReason::OutOfOrder);
        }
        Ok(true)
    }

    /// The last exemplar of a series.
    pub(crate) fn newest(&self, id: u64) -> Option<&Exemplar> {
        self.owners.get(&id)?.exemplars.back()
    }

    pub(crate) fn note_out_of_order(&mut self) {
        self.out_of_order += 1;
    }

    /// Adds an exemplar that `check` allowed. `who` returns slot and labels; it is called for a series without
    /// exemplars.
    pub(crate) fn push(&mut self, id: u64, e: Exemplar, who: impl FnOnce() -> (ReplicaSlot, Labels)) {
        let owner = self.owners.entry(id).or_insert_with(|| {
            let (slot, labels) = who();
            ExemplarSeries { slot, labels, exemplars: VecDeque::new() }
        });
        let (Ok(at) | Err(at)) = owner.search(&e);
        owner.exemplars.insert(at, e);
        let (tenant, share) = (owner.labels.value(STORED_LABEL), self.max / self.order.len().max(1));
        let own = match self.order.get_mut(tenant) {
            Some(own) => own,
            None => self.order.entry(tenant.to_owned()).or_default(),
        };
        own.push_back(id);
        (self.len, self.appended) = (self.len + 1, self.appended + 1);
        if self.len > self.max.max(1) {
            match (own.len() > share.max(1)).then(|| own.pop_front()).flatten() {
                Some(oldest) => self.remove_first_of(oldest),
                None => self.drop_oldest(),
            }
        }
    }

    /// Changes the capacity. The newest exemplars stay.
    pub(crate) fn resize(&mut self, max: usize) {
        self.max = max;
        while self.len > max {
            self.drop_oldest();
        }
    }

    /// Drops the oldest exemplar of the tenant that has the most.
    fn drop_oldest(&mut self) {
        let oldest = self.order.values_mut().max_by_key(|ids| ids.len()).and_then(VecDeque::pop_front);
        self.order.retain(|_, ids| !ids.is_empty());
        oldest.into_iter().for_each(|id| self.remove_first_of(id));
    }

    fn remove_first_of(&mut self, id: u64) {
        self.len -= 1;
        if let Some(owner) = self.owners.get_mut(&id) {
            owner.exemplars.pop_front();
            if owner.exemplars.is_empty() {
                self.owners.remove(&id);
            }
        }
    }

    /// Exemplars within a time range of the series that satisfy all matchers of any set, sorted by labels and
    /// slot.
    pub(crate) fn select(&self, sets: &[Vec<Matcher>], start: i64, end: i64) -> Vec<SeriesExemplars> {
        let fits = |o: &ExemplarSeries| {
            sets.iter().any(|set| set.iter().all(|m| m.matches(o.labels.value(&m.name))))
        };
        let mut out: Vec<SeriesExemplars> = Vec::new();
        for o in self.owners.values().filter(|o| fits(o)) {
            let exemplars: Vec<Exemplar> =
                o.exemplars.iter().filter(|e| (start..=end).contains(&e.t)).cloned().collect();
            if !exemplars.is_empty() {
                out.push(SeriesExemplars { slot: o.slot, labels: o.labels.clone(), exemplars });
            }
        }
        out.sort_by(|a, b| (&a.labels, a.slot).cmp(&(&b.labels, b.slot)));
        // A series that was removed from the head and came back has two references.
        out.dedup_by(|later, first| {
            let same = (&later.labels, later.slot) == (&first.labels, first.slot);
            if same {
                first.exemplars.append(&mut later.exemplars);
                first.exemplars.sort_by_key(|e| e.t);
            }
            same
        });
        out
    }

    /// Visits all exemplars in the order of the ring, `piece` at a time.
    pub(crate) fn pieces(&self, piece: usize, visit: &mut ExemplarVisitor<'_>) {
        let mut at: HashMap<u64, usize> = HashMap::new();
        for ids in Vec::from_iter(self.order.values().flatten().copied()).chunks(piece) {
            let (mut series, mut exemplars) = (Vec::new(), Vec::with_capacity(ids.len()));
            for &id in ids {
                let Some(owner) = self.owners.get(&id) else { continue };
                let nth = at.entry(id).or_default();
                exemplars.extend(owner.exemplars.get(*nth).map(|e| (id, e)));
                *nth += 1;
                series.push((id, owner.slot, &owner.labels));
            }
            series.sort_unstable_by_key(|s| s.0);
            series.dedup_by_key(|s| s.0);
            visit(&series, &exemplars);
        }
    }

    pub(crate) fn stats(&self) -> ExemplarStats {
        let newest = self.owners.values().filter_map(|o| o.exemplars.back()).map(|e| e.t).max();
        ExemplarStats {
            stored: self.len as u64,
            series: self.owners.len() as u64,
            max: self.max as u64,
            appended: self.appended,
            out_of_order: self.out_of_order,
            newest: newest.unwrap_or(i64::MIN),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn e(t: i64, v: f64, id: &str) -> Exemplar {
        Exemplar { labels: Labels::from_pairs([("trace", id)]), t, v }
    }

    fn add(ring: &mut ExemplarRing, id: u64, e: Exemplar) -> Result<bool, ExemplarRejectReason> {
        let taken = ring.check(id, &e, 0)?;
        if taken {
            let job = format!("j{}", id % 10);
            ring.push(id, e, || (ReplicaSlot(0), Labels::from_pairs([("job", job.as_str())])));
        }
        Ok(taken)
    }

    #[test]
    fn order_and_repetitions() {
        let mut ring = ExemplarRing::new(10);
        assert_eq!(add(&mut ring, 1, e(10, 1.0, "a")), Ok(true));
        assert_eq!(add(&mut ring, 1, e(10, 1.0, "a")), Ok(false));
        assert_eq!(add(&mut ring, 1, e(9, 1.0, "b")), Err(ExemplarRejectReason::OutOfOrder));
        assert_eq!(add(&mut ring, 1, e(10, 0.5, "b")), Err(ExemplarRejectReason::OutOfOrder));
        assert_eq!(ring.check(1, &e(10, 0.5, "b"), 1), Ok(true), "with a window");
        assert_eq!(add(&mut ring, 1, e(10, 2.0, "b")), Ok(true));
        assert_eq!(add(&mut ring, 1, e(10, 1.0, "a")), Ok(false), "not only the newest may be repeated");
        assert_eq!(add(&mut ring, 2, e(1, 2.0, "b")), Ok(true), "series do not disturb each other");
        assert_eq!(add(&mut ring, 1, e(11, 0.0, &"x".repeat(124))), Err(ExemplarRejectReason::LabelsTooLong));
        assert_eq!(add(&mut ExemplarRing::new(0), 1, e(10, 1.0, "a")), Err(ExemplarRejectReason::Disabled));
    }

    #[test]
    fn a_late_exemplar_moves_a_bounded_number_of_others() {
        let mut ring = ExemplarRing::new(10_000);
        for t in 0..=NEWER_MAX as i64 {
            add(&mut ring, 1, e(t * 2, 0.0, "x")).unwrap();
        }
        let checked = [1, -1].map(|t| ring.check(1, &e(t, 0.0, "x"), i64::MAX));
        assert_eq!(checked, [Ok(true), Err(ExemplarRejectReason::OutOfOrder)]);
    }

    #[test]
    fn the_ring_forgets_the_oldest_of_all() {
        let mut ring = ExemplarRing::new(5);
        for i in 0..12i64 {
            assert_eq!(add(&mut ring, (i % 4) as u64, e(i, 0.0, "x")), Ok(true));
        }
        let all = ring.select(&[vec![]], i64::MIN, i64::MAX);
        let mut times: Vec<i64> = all.iter().flat_map(|s| s.exemplars.iter().map(|e| e.t)).collect();
        times.sort_unstable();
        assert_eq!(times, [7, 8, 9, 10, 11]);
        assert_eq!((ring.stats().stored, ring.stats().series, ring.stats().newest), (5, 4, 11));
        for i in 0..5 {
            add(&mut ring, 9, e(100 + i, 0.0, "x")).unwrap();
        }
        assert_eq!(ring.stats().series, 1);
        let sets = [vec![Matcher::equal("job", "no")], vec![Matcher::equal("job", "j9")]];
        assert_eq!(ring.select(&sets, 101, 102)[0].exemplars.len(), 2);
        assert!(ring.select(&sets[..1], 0, 200).is_empty() && ring.select(&[], 0, 200).is_empty());
    }

    #[test]
    fn a_tenant_with_many_exemplars_displaces_only_its_own() {
        let mut ring = ExemplarRing::new(10);
        for (id, tenant, count) in [(1, "many", 20), (2, "few", 3), (1, "many", 100), (3, "late", 100)] {
            let labels = || (ReplicaSlot(0), Labels::from_pairs([(STORED_LABEL, tenant)]));
            (0..count).for_each(|t| ring.push(id, e(t, 0.0, "x"), labels));
        }
        assert_eq!(
            Vec::from_iter(ring.select(&[vec![]], 0, 100).iter().map(|s| s.exemplars.len())),
            [3, 3, 4]
        );
    }

    #[test]
    fn two_references_of_one_series_are_one_answer() {
        let mut ring = ExemplarRing::new(5);
        add(&mut ring, 11, e(5, 0.0, "x")).unwrap();
        add(&mut ring, 1, e(3, 0.0, "x")).unwrap();
        let all = ring.select(&[vec![]], 0, 9);
        assert_eq!((all.len(), all[0].exemplars.iter().map(|e| e.t).collect::<Vec<_>>()), (1, vec![3, 5]));
        let mut seen = Vec::new();
        ring.pieces(1, &mut |series, exemplars| seen.push((series[0].0, exemplars[0].1.t)));
        assert_eq!(seen, [(11, 5), (1, 3)]);
    }
}
