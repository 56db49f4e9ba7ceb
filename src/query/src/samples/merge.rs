//! Merges replicas into one series: exact deduplication by timestamp.
//!
//! Both replica slots of a target are scraped on one schedule and stamped with the scheduled time, so replicas carry
//! the same timestamps. For each timestamp one sample is kept: a value before a staleness marker, then the lower
//! slot, then the greater bits. The rule depends only on the samples of that timestamp, so the result is the same on
//! every node, for every order of arrival and every requested range. For `up` the healthiest slot counts. Samples of
//! other producers and downsampled chunks are read through a `SampleReader`.

use std::borrow::Cow;
use std::sync::Arc;

use koios_chunk::{Chunk, ChunkError, Encoding, SeriesChunks};
use koios_model::histogram::{CounterReset, FloatHistogram};
use koios_model::{Labels, ReplicaSlot, SampleColumns, cooperative, is_stale};
use koios_promql::{SeriesReader, SeriesSet};
use koios_tenant::TenantScope;

use crate::samples::sample_reader::SampleReader;

/// All copies of one series.
#[derive(Clone, Debug)]
pub struct MergedSeries {
    /// Labels without the replica slot.
    pub labels: Labels,
    parts: SlotChunks,
}

/// Chunks by slot. Most series come from one slot, and then this is the list that storage made: a query over many
/// series at one moment holds little else.
#[derive(Clone, Debug)]
enum SlotChunks {
    One(ReplicaSlot, Vec<Chunk>),
    Several(Vec<(ReplicaSlot, Vec<Chunk>)>),
}

impl MergedSeries {
    /// A series without chunks.
    pub fn new(labels: Labels) -> Self {
        Self { labels, parts: SlotChunks::Several(Vec::new()) }
    }

    /// Adds the chunks that one node has for one slot.
    pub fn add(&mut self, slot: ReplicaSlot, chunks: Vec<Chunk>) {
        match &mut self.parts {
            SlotChunks::One(one, known) if *one == slot => known.extend(chunks),
            SlotChunks::One(one, known) => {
                let first = (*one, std::mem::take(known));
                self.parts = SlotChunks::Several(vec![first, (slot, chunks)]);
            }
            SlotChunks::Several(all) => match all.iter_mut().find(|(s, _)| *s == slot) {
                Some((_, known)) => known.extend(chunks),
                None => all.push((slot, chunks)),
            },
        }
    }

    /// The copies, each as a series of its own again.
    pub fn into_parts(self) -> Vec<SeriesChunks> {
        let labels = self.labels;
        let part = |(slot, chunks)| SeriesChunks { labels: labels.clone(), slot, chunks };
        match self.parts {
            SlotChunks::One(slot, chunks) => vec![part((slot, chunks))],
            SlotChunks::Several(all) => all.into_iter().map(part).collect(),
        }
    }

    /// Adds the chunks of another series with the same labels. Both have sorted chunks, and so has the result.
    pub(crate) fn merge(&mut self, other: Self) {
        other.into_parts().into_iter().for_each(|part| self.add(part.slot, part.chunks));
        self.sort_chunks();
    }

    /// Sorts chunks by time and drops duplicates, for example of a chunk served from a head and from its block.
    pub fn sort_chunks(&mut self) {
        match &mut self.parts {
            SlotChunks::One(_, chunks) => seal(chunks),
            SlotChunks::Several(all) => {
                all.sort_by_key(|(slot, _)| *slot);
                all.iter_mut().for_each(|(_, chunks)| seal(chunks));
            }
        }
    }

    fn parts(&self) -> impl Iterator<Item = (ReplicaSlot, &[Chunk])> {
        let (one, several) = match &self.parts {
            SlotChunks::One(slot, chunks) => (Some((*slot, chunks.as_slice())), &[][..]),
            SlotChunks::Several(all) => (None, all.as_slice()),
        };
        one.into_iter().chain(several.iter().map(|(slot, chunks)| (*slot, chunks.as_slice())))
    }

    /// Times of the first and last sample of each chunk.
    pub(crate) fn chunk_times(&self) -> impl Iterator<Item = (i64, i64)> {
        self.parts().flat_map(|(_, chunks)| chunks).map(|c| (c.min_time, c.max_time))
    }

    /// Size of all chunks in bytes.
    pub fn chunk_bytes(&self) -> usize {
        self.parts().flat_map(|(_, c)| c).map(|c| c.data.len()).sum()
    }

    /// The chunks in range, if they are of one slot and do not overlap. Then there is nothing to merge.
    fn only_run(&self, mint: i64, maxt: i64) -> Option<impl Iterator<Item = &Chunk>> {
        let mut parts = self.parts();
        let (Some((_, chunks)), None) = (parts.next(), parts.next()) else { return None };
        let wanted = move |c: &&Chunk| c.min_time <= maxt && c.max_time >= mint;
        let mut run_end = i64::MIN;
        let follows = |c: &Chunk| {
            let follows = c.min_time > run_end;
            run_end = run_end.max(c.max_time);
            follows
        };
        chunks.iter().filter(wanted).all(follows).then(|| chunks.iter().filter(wanted))
    }

    /// The chunks with samples in `[mint, maxt]` in time order, if no merging is needed: Koios' own, of one slot,
    /// without overlap. They may have samples outside the range.
    pub fn whole_chunks(&self, mint: i64, maxt: i64) -> Option<Vec<Chunk>> {
        match self.parts().next() {
            None => None,
            Some((slot, _)) if slot.is_foreign() => None,
            Some(_) => self.only_run(mint, maxt).map(|run| run.cloned().collect()),
        }
    }

    /// Appends the samples in `[mint, maxt]` to `out`, as the `SampleReader` wants them.
    ///
    /// # Errors
    /// When a chunk is damaged.
    pub fn read_samples(
        &self,
        reader: &SampleReader,
        mint: i64,
        maxt: i64,
        out: &mut SampleColumns,
    ) -> Result<(), ChunkError> {
        cooperative::yield_now();
        let foreign = self.other_producers_chunks();
        let coarse = || self.parts().flat_map(|(_, c)| c).any(|c| c.encoding == Encoding::Aggregate);
        if foreign.is_none() && !(reader.coarse && coarse()) {
            return self.read_deduplicated(mint, maxt, out);
        }
        // Start timestamps hold for the stored values only, so the engine handles the resets of such a counter.
        let has_starts = self.parts().flat_map(|(_, c)| c).any(Chunk::has_start_fields);
        let unadjusted = (has_starts && !coarse()).then(|| reader.without_counter_adjustment());
        let reader = unadjusted.as_ref().unwrap_or(reader);
        let mut own: Vec<(ReplicaSlot, SampleColumns)> = Vec::new();
        for (slot, chunks) in self.parts().filter(|(slot, _)| !slot.is_foreign()) {
            own.push((slot, reader.read_replica(chunks.iter())?));
        }
        let mut samples = SampleColumns::default();
        merge_runs(&own, self.is_up_metric(), &mut samples);
        if let Some((chunks, live)) = foreign {
            samples = reader.read_deduplicated(&chunks, Some(samples).filter(|own| !own.is_empty()), live)?;
        }
        let from = samples.times.partition_point(|t| *t < mint);
        let until = samples.times.partition_point(|t| *t <= maxt);
        (from..until).for_each(|i| out.push_from(&samples, i));
        Ok(())
    }

    /// Chunks of other producers in time order, and whether one of these producers served some of them itself.
    fn other_producers_chunks(&self) -> Option<(Cow<'_, [Chunk]>, bool)> {
        let mut parts = self.parts().filter(|(slot, _)| slot.is_foreign());
        let (slot, chunks) = parts.next()?;
        let Some((_, more)) = parts.next() else { return Some((chunks.into(), slot == ReplicaSlot::LIVE)) };
        let mut all: Vec<Chunk> = chunks.iter().chain(more).cloned().collect();
        all.sort_by_key(|c| (c.min_time, c.max_time));
        Some((all.into(), true))
    }

    fn is_up_metric(&self) -> bool {
        self.labels.metric_name() == "up"
    }

    /// Appends the deduplicated samples in `[mint, maxt]` to `out`.
    ///
    /// # Errors
    /// When a chunk is damaged.
    pub fn read_deduplicated(&self, mint: i64, maxt: i64, out: &mut SampleColumns) -> Result<(), ChunkError> {
        if let Some(mut only) = self.only_run(mint, maxt) {
            return only.try_for_each(|chunk| chunk.read(mint, maxt, out));
        }
        let healthiest = self.is_up_metric();
        let mut runs: Vec<(ReplicaSlot, SampleColumns)> = Vec::new();
        for (slot, chunks) in self.parts() {
            let mut run = SampleColumns::default();
            let mut run_end = i64::MIN;
            for chunk in chunks.iter().filter(|c| c.min_time <= maxt && c.max_time >= mint) {
                if chunk.min_time <= run_end {
                    runs.push((slot, std::mem::take(&mut run)));
                }
                chunk.read(mint, maxt, &mut run)?;
                run_end = run_end.max(chunk.max_time);
            }
            runs.push((slot, run));
        }
        runs.retain(|(_, c)| !c.is_empty());
        merge_runs(&runs, healthiest, out);
        Ok(())
    }
}

/// Series in label order, and how to read them.
#[derive(Debug, Default)]
pub struct MergedList {
    /// Sorted by labels, each with all its replicas.
    pub series: Vec<MergedSeries>,
    /// How their chunks become samples.
    pub reader: SampleReader,
}

impl MergedList {
    /// Whether another producer wrote some of the series.
    pub fn has_other_producers(&self) -> bool {
        self.series.iter().any(|s| s.parts().any(|(slot, _)| slot.is_foreign()))
    }
}

impl SeriesSet for MergedList {
    fn len(&self) -> usize {
        self.series.len()
    }

    fn is_sorted(&self) -> bool {
        true
    }

    fn reader<'a>(&'a self, _: Option<&'a [String]>) -> Box<dyn SeriesReader + 'a> {
        Box::new(self)
    }
}

impl SeriesReader for &MergedList {
    fn labels(&mut self, at: usize) -> Result<Labels, String> {
        Ok(self.series[at].labels.clone())
    }

    fn read(&mut self, at: usize, mint: i64, maxt: i64, out: &mut SampleColumns) -> Result<Labels, String> {
        let series = &self.series[at];
        series.read_samples(&self.reader, mint, maxt, out).map_err(|e| format!("{}: {e}", series.labels))?;
        Ok(series.labels.clone())
    }
}

impl From<SeriesChunks> for MergedSeries {
    fn from(s: SeriesChunks) -> Self {
        Self { labels: s.labels, parts: SlotChunks::One(s.slot, s.chunks) }
    }
}

fn seal(chunks: &mut Vec<Chunk>) {
    // At equal times the greater bytes come first, as in Thanos.
    chunks.sort_by(|a, b| {
        let times = |c: &Chunk| (c.min_time, c.max_time);
        times(a).cmp(&times(b)).then_with(|| b.data.cmp(&a.data))
    });
    chunks.dedup_by(|a, b| a.min_time == b.min_time && a.max_time == b.max_time && a.data == b.data);
}

/// Merges sorted runs into `out`.
fn merge_runs(runs: &[(ReplicaSlot, SampleColumns)], healthiest: bool, out: &mut SampleColumns) {
    if let [(_, only)] = runs {
        if only.histograms.is_none()
            && only.starts.is_none()
            && out.histograms.is_none()
            && out.starts.is_none()
        {
            out.times.extend_from_slice(&only.times);
            out.values.extend_from_slice(&only.values);
        } else {
            (0..only.len()).for_each(|i| out.push_from(only, i));
        }
        return;
    }
    let mut at = vec![0usize; runs.len()];
    let mut last_run = None;
    loop {
        let next = runs.iter().zip(&at).filter_map(|((_, c), i)| c.times.get(*i)).min().copied();
        let Some(t) = next else { return };
        let mut best: Option<((ReplicaSlot, f64), usize)> = None;
        for (run, ((slot, c), i)) in runs.iter().zip(&at).enumerate() {
            if c.times.get(*i) == Some(&t) {
                let candidate = (*slot, c.values[*i]);
                if best.is_none_or(|(b, _)| is_preferred(candidate, b, healthiest)) {
                    best = Some((candidate, run));
                }
            }
        }
        if let Some((_, run)) = best {
            push(out, &runs[run].1, at[run], last_run == Some(run));
            last_run = Some(run);
        }
        for ((_, c), i) in runs.iter().zip(&mut at) {
            *i += usize::from(c.times.get(*i) == Some(&t));
        }
    }
}

/// Copies one sample. The counter reset hint of a histogram holds only next to its own predecessor.
fn push(out: &mut SampleColumns, run: &SampleColumns, i: usize, continues: bool) {
    match run.histogram(i) {
        Some(h) if !continues && h.reset_hint == CounterReset::NotReset => {
            let unsure = FloatHistogram { reset_hint: CounterReset::Unknown, ..(**h).clone() };
            out.push_histogram(run.times[i], Arc::new(unsure));
            out.set_start(run.start(i));
        }
        _ => out.push_from(run, i),
    }
}

fn is_preferred(a: (ReplicaSlot, f64), b: (ReplicaSlot, f64), healthiest: bool) -> bool {
    let (stale_a, stale_b) = (is_stale(a.1), is_stale(b.1));
    if stale_a != stale_b {
        return stale_b;
    }
    if healthiest && a.1 != b.1 {
        return a.1 > b.1;
    }
    if a.0 != b.0 { a.0 < b.0 } else { a.1.to_bits() > b.1.to_bits() }
}

/// Replaces stored labels by those that these tenants see, and drops any series of other tenants.
pub(crate) fn show_to_tenants(series: &mut Vec<SeriesChunks>, tenants: Option<&TenantScope>) {
    let Some(scope) = tenants else { return };
    series.retain_mut(|s| {
        cooperative::yield_now();
        scope.visible_labels(&s.labels, s.slot.is_foreign()).map(|labels| s.labels = labels).is_some()
    });
}

/// Merges series with equal labels. Lists are usually sorted, so this is a merge of sorted runs.
pub(crate) fn merge_lists(lists: Vec<Vec<SeriesChunks>>, reader: &SampleReader) -> Vec<MergedSeries> {
    let mut lists = lists.into_iter();
    let mut all: Vec<SeriesChunks> = lists.next().unwrap_or_default();
    lists.for_each(|list| all.extend(list));
    show_to_tenants(&mut all, reader.tenants.as_deref());
    for s in all.iter_mut().filter(|s| reader.changes_labels(s.slot)) {
        s.labels = reader.visible_labels(s.slot, std::mem::take(&mut s.labels));
    }
    if let Some(shard) = &reader.shard {
        all.retain(|s| shard.contains(&s.labels));
    }
    if all.is_sorted_by(|a, b| a.labels < b.labels) {
        // Nothing to merge: the list itself is the result.
        let mut series: Vec<MergedSeries> = all.into_iter().map(MergedSeries::from).collect();
        series.iter_mut().for_each(MergedSeries::sort_chunks);
        return series;
    }
    all.sort_by(|a, b| a.labels.cmp(&b.labels));
    let mut series: Vec<MergedSeries> = Vec::with_capacity(all.len());
    for s in all {
        cooperative::yield_now();
        match series.last_mut() {
            Some(last) if last.labels == s.labels => last.add(s.slot, s.chunks),
            _ => series.push(s.into()),
        }
    }
    series.iter_mut().for_each(MergedSeries::sort_chunks);
    series
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_chunk::encode_xor;
    use koios_model::stale_nan;
    use proptest::prelude::*;

    fn chunks(samples: &[(i64, f64)], per_chunk: usize) -> Vec<Chunk> {
        let mut c = SampleColumns::default();
        for (t, v) in samples {
            c.push(*t, *v);
        }
        encode_xor(&c, per_chunk)
    }

    fn read(name: &str, parts: &[(u8, &[(i64, f64)])]) -> Vec<(i64, u64)> {
        let mut m = MergedSeries::new(Labels::from_pairs([("__name__", name)]));
        for (slot, samples) in parts {
            m.add(ReplicaSlot(*slot), chunks(samples, 2));
        }
        m.sort_chunks();
        let mut out = SampleColumns::default();
        m.read_deduplicated(i64::MIN, i64::MAX, &mut out).unwrap();
        out.iter().map(|s| (s.t, s.v.to_bits())).collect()
    }

    #[test]
    fn values_beat_stale_markers_and_lower_slots_win() {
        let got = read(
            "m",
            &[(1, &[(1, 10.0), (2, 20.0), (4, 40.0)]), (0, &[(1, 11.0), (2, stale_nan()), (3, 31.0)])],
        );
        let want = [(1, 11.0f64), (2, 20.0), (3, 31.0), (4, 40.0)].map(|(t, v)| (t, v.to_bits()));
        assert_eq!(got, want);
    }

    #[test]
    fn histograms_survive_and_lose_hints_where_replicas_alternate() {
        let part = |times: &[i64]| {
            let mut c = SampleColumns::default();
            times.iter().for_each(|&t| {
                let h = FloatHistogram { count: t as f64, sum: 1.0, ..FloatHistogram::default() };
                c.push_histogram(t, Arc::new(h));
            });
            koios_chunk::encode(&c, 100)
        };
        let hints = |parts: &[&[i64]]| {
            let mut m = MergedSeries::new(Labels::from_pairs([("__name__", "h")]));
            parts.iter().enumerate().for_each(|(slot, times)| m.add(ReplicaSlot(slot as u8), part(times)));
            m.sort_chunks();
            let mut out = SampleColumns::default();
            m.read_deduplicated(i64::MIN, i64::MAX, &mut out).unwrap();
            (0..out.len()).map(|i| (out.times[i], out.histogram(i).unwrap().reset_hint)).collect::<Vec<_>>()
        };
        let (unknown, not) = (CounterReset::Unknown, CounterReset::NotReset);
        assert_eq!(hints(&[&[1, 2, 3]]), [(1, unknown), (2, not), (3, not)]);
        let both = hints(&[&[1, 2, 5], &[1, 3, 4]]);
        assert_eq!(both, [(1, unknown), (2, not), (3, unknown), (4, not), (5, unknown)]);
    }

    #[test]
    fn chunks_are_whole_where_nothing_is_to_be_merged() {
        let rising: Vec<(i64, f64)> = (0..6).map(|t| (t, t as f64)).collect();
        let of = |parts: &[(ReplicaSlot, &[(i64, f64)])], mint, maxt| {
            let mut m = MergedSeries::new(Labels::from_pairs([("__name__", "m")]));
            parts.iter().for_each(|(slot, samples)| m.add(*slot, chunks(samples, 2)));
            m.sort_chunks();
            let found = m.whole_chunks(mint, maxt)?;
            Some(found.iter().map(|c| (c.min_time, c.max_time)).collect::<Vec<_>>())
        };
        assert_eq!(of(&[(ReplicaSlot(1), &rising)], 1, 2), Some(vec![(0, 1), (2, 3)]));
        assert_eq!(of(&[(ReplicaSlot(1), &rising)], 9, 10), Some(vec![]));
        assert_eq!(of(&[(ReplicaSlot(0), &rising), (ReplicaSlot(1), &rising)], 0, 9), None, "two slots");
        assert_eq!(of(&[(ReplicaSlot(0), &rising), (ReplicaSlot(0), &rising[1..])], 0, 9), None, "overlaps");
        assert_eq!(of(&[(ReplicaSlot::FOREIGN, &rising)], 0, 9), None, "another producer's");
        let (mut a, b) = (MergedSeries::new(Labels::empty()), chunks(&rising[2..], 2));
        a.add(ReplicaSlot(0), chunks(&rising[..2], 2));
        a.merge(SeriesChunks { labels: Labels::empty(), slot: ReplicaSlot(0), chunks: b }.into());
        assert_eq!(a.whole_chunks(0, 9).map(|c| c.len()), Some(3));
    }

    #[test]
    fn up_is_what_the_healthiest_slot_saw() {
        assert_eq!(read("up", &[(0, &[(1, 0.0)]), (1, &[(1, 1.0)])]), [(1, 1.0f64.to_bits())]);
        assert_eq!(read("down", &[(0, &[(1, 0.0)]), (1, &[(1, 1.0)])]), [(1, 0.0f64.to_bits())]);
    }

    #[test]
    fn a_list_of_series_becomes_merged_series_in_its_place() {
        assert_eq!(size_of::<MergedSeries>(), size_of::<SeriesChunks>());
    }

    proptest! {
        /// Any split over slots, nodes and chunk sizes, with duplicates, in any order of arrival, reads the same.
        #[test]
        fn arrival_order_and_copies_do_not_matter(
            samples in proptest::collection::btree_map(0i64..500, -3i64..3, 1..60),
            cut in 1usize..30,
            per_chunk in 1usize..9,
            order in any::<bool>(),
        ) {
            let all: Vec<(i64, f64)> = samples.iter().map(|(t, v)| (*t, *v as f64)).collect();
            let cut = cut.min(all.len());
            let parts: Vec<(u8, Vec<Chunk>)> = vec![
                (0, chunks(&all[..cut], per_chunk)),
                (0, chunks(&all[cut / 2..], per_chunk + 1)),
                (1, chunks(&all, 3)),
                (1, chunks(&all, 3)),
            ];
            let labels = Labels::from_pairs([("__name__", "m")]);
            let mut m: Option<MergedSeries> = None;
            let ordered: Box<dyn Iterator<Item = _>> = if order { Box::new(parts.into_iter()) } else { Box::new(parts.into_iter().rev()) };
            for (slot, c) in ordered {
                match &mut m {
                    Some(m) => m.add(ReplicaSlot(slot), c),
                    None => m = Some(MergedSeries::from(SeriesChunks { labels: labels.clone(), slot: ReplicaSlot(slot), chunks: c })),
                }
            }
            let mut m = m.unwrap();
            m.sort_chunks();
            let mut out = SampleColumns::default();
            m.read_deduplicated(i64::MIN, i64::MAX, &mut out).unwrap();
            let got: Vec<(i64, f64)> = out.iter().map(|s| (s.t, s.v)).collect();
            prop_assert_eq!(got, all);
        }
    }
}
