//! Collects the copies and replicas of each series under the labels that the result shows.

use koios_chunk::replicas::{ReadOptions, Replica, Replicas};
use koios_chunk::{Chunk, ChunkError, SeriesChunks};
use koios_model::{Labels, ReplicaSlot, SampleColumns, cooperative};
use koios_promql::{EvalError, SeriesReader, SeriesSet};
use koios_tenant::TenantScope;

use crate::samples::replica_labels::remove_labels;
use crate::samples::sample_reader::SampleReader;

/// All copies and replicas of one series.
#[derive(Clone, Debug)]
pub struct MergedSeries {
    /// Labels as the result shows them.
    pub labels: Labels,
    /// The chunks.
    pub replicas: Replicas,
}

impl MergedSeries {
    /// A series without chunks.
    pub fn new(labels: Labels) -> Self {
        Self { labels, replicas: Replicas::default() }
    }

    /// Adds the chunks that one node has for one slot.
    pub fn add(&mut self, slot: ReplicaSlot, chunks: Vec<Chunk>) {
        self.replicas.add(slot.into(), chunks);
    }

    /// Call it after the last `add`.
    pub fn sort_chunks(&mut self) {
        self.replicas.sort();
    }

    /// The replicas, each as a series of its own again.
    pub fn into_parts(self) -> Vec<SeriesChunks> {
        let labels = self.labels;
        let part = |(replica, chunks): (Replica, _)| SeriesChunks {
            labels: labels.clone(),
            slot: replica.slot,
            chunks,
        };
        self.replicas.into_parts().into_iter().map(part).collect()
    }

    /// Size of all chunks in bytes.
    pub fn chunk_bytes(&self) -> usize {
        self.replicas.chunks().map(|c| c.data.len()).sum()
    }

    /// Whether the metric is `up`, of which the healthiest slot counts.
    pub(crate) fn is_up(&self) -> bool {
        self.labels.metric_name() == "up"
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
        self.replicas.read(self.is_up(), &reader.options, mint, maxt, out)
    }

    /// Appends the samples in `[mint, maxt]` to `out`, with their stored values.
    ///
    /// # Errors
    /// When a chunk is damaged.
    pub fn read_deduplicated(&self, mint: i64, maxt: i64, out: &mut SampleColumns) -> Result<(), ChunkError> {
        self.replicas.read(self.is_up(), &ReadOptions::default(), mint, maxt, out)
    }
}

impl From<SeriesChunks> for MergedSeries {
    fn from(s: SeriesChunks) -> Self {
        Self { labels: s.labels, replicas: Replicas::new(s.slot.into(), s.chunks) }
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

/// What a list of series is made of.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListContent {
    /// The coarsest resolution, milliseconds between samples; 0 if all is raw.
    pub resolution_ms: i64,
    /// Whether another producer wrote some of the series.
    pub has_other_producers: bool,
    /// See `Replicas::needs_choice`.
    pub needs_choice: bool,
}

impl MergedList {
    /// Merges the lists of several sources.
    pub(crate) fn new(lists: Vec<Vec<SeriesChunks>>, reader: SampleReader) -> Self {
        Self { series: merge_lists(lists, &reader), reader }
    }

    /// Looks at all series. A damaged chunk is reported when it is read, not here.
    pub(crate) fn content(&self) -> ListContent {
        let mut content = ListContent::default();
        for MergedSeries { replicas, .. } in &self.series {
            content.resolution_ms = content.resolution_ms.max(replicas.resolution().unwrap_or(0));
            content.has_other_producers |= replicas.parts().any(|(replica, _)| replica.slot.is_foreign());
            content.needs_choice |= replicas.needs_choice();
        }
        content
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
    fn labels(&mut self, at: usize) -> Result<Labels, EvalError> {
        Ok(self.series[at].labels.clone())
    }

    fn read(
        &mut self,
        at: usize,
        mint: i64,
        maxt: i64,
        out: &mut SampleColumns,
    ) -> Result<Labels, EvalError> {
        let series = &self.series[at];
        series
            .read_samples(&self.reader, mint, maxt, out)
            .map_err(|e| EvalError::Source(format!("{}: {e}", series.labels)))?;
        Ok(series.labels.clone())
    }
}

/// Replaces stored labels by those that these tenants see, and drops any series of other tenants.
pub(crate) fn show_to_tenants(series: &mut Vec<SeriesChunks>, tenants: Option<&TenantScope>) {
    let Some(scope) = tenants else { return };
    series.retain_mut(|s| {
        cooperative::yield_now();
        scope.visible_labels(&s.labels, s.slot.is_foreign()).map(|labels| s.labels = labels).is_some()
    });
}

/// A stored series with the labels that the result shows.
fn relabel(SeriesChunks { mut labels, slot, chunks }: SeriesChunks, reader: &SampleReader) -> MergedSeries {
    let mut replica = Replica::from(slot);
    if reader.keep_replicas {
        labels = reader.replica_labels.with_slot(labels, slot);
    } else if !reader.plain {
        replica.labels_hash = remove_labels(&mut labels, reader.replica_labels.of_slot(slot));
    }
    MergedSeries { labels, replicas: Replicas::new(replica, chunks) }
}

/// Merges the lists of several sources into one in which each series appears once.
fn merge_lists(lists: Vec<Vec<SeriesChunks>>, reader: &SampleReader) -> Vec<MergedSeries> {
    let mut lists = lists.into_iter();
    let mut all: Vec<SeriesChunks> = lists.next().unwrap_or_default();
    lists.for_each(|list| all.extend(list));
    show_to_tenants(&mut all, reader.tenants.as_deref());
    // Both types have one size, so the list stays where it is.
    let mut series: Vec<MergedSeries> = all.into_iter().map(|s| relabel(s, reader)).collect();
    if let Some(shard) = &reader.shard {
        series.retain(|s| shard.contains(&s.labels));
    }
    merge_equal(&mut series);
    series
}

/// Sorts by labels, and merges series with equal ones. The list usually consists of a few sorted runs.
pub(crate) fn merge_equal(series: &mut Vec<MergedSeries>) {
    if !series.is_sorted_by(|a, b| a.labels < b.labels) {
        series.sort_by(|a, b| a.labels.cmp(&b.labels));
        series.dedup_by(|later, first| {
            cooperative::yield_now();
            let is_same = later.labels == first.labels;
            if is_same {
                first.replicas.append(std::mem::take(&mut later.replicas));
            }
            is_same
        });
    }
    series.iter_mut().for_each(MergedSeries::sort_chunks);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::replica_labels::ReplicaLabels;

    #[test]
    fn a_list_of_series_becomes_merged_series_in_its_place() {
        assert_eq!(size_of::<MergedSeries>(), size_of::<SeriesChunks>());
    }

    #[test]
    fn own_series_lose_only_labels_that_were_named_and_never_get_one_overwritten() {
        let series = |name: &str, replica: &str, slot| SeriesChunks {
            labels: Labels::from_pairs([("__name__", name), ("replica", replica)]),
            slot,
            chunks: Vec::new(),
        };
        let (own, other, foreign) = (ReplicaSlot(0), ReplicaSlot(1), ReplicaSlot::FOREIGN);
        let stored = vec![
            series("pushed", "a", own),
            series("pushed", "b", own),
            series("pushed", "b", other),
            series("scraped", "", other),
            series("thanos", "a", foreign),
            series("thanos", "b", foreign),
        ];
        let shown = |is_named, keep_replicas| {
            let replica_labels =
                ReplicaLabels { names: ["replica".into()].into(), is_named, ..Default::default() };
            let reader = SampleReader { replica_labels, keep_replicas, ..SampleReader::default() };
            let list = merge_lists(vec![stored.clone()], &reader);
            Vec::from_iter(list.iter().map(|s| s.labels.to_string().replace('"', ""))).join(" ")
        };
        assert_eq!(shown(false, false), "pushed{replica=a} pushed{replica=b} scraped thanos");
        assert_eq!(shown(true, false), "pushed scraped thanos");
        let apart =
            "pushed{replica=a} pushed{replica=b} scraped{replica=1} thanos{replica=a} thanos{replica=b}";
        assert_eq!(shown(true, true), apart);
    }
}
