//! The published views of all head shards. All queries of fresh samples read them.
//!
//! Holds one view per shard, which is replaced when the shard is opened again. Implements the head trait of the
//! query crate, so a query never uses the mailbox of a shard. While a shard is not open, reads fail instead
//! of returning incomplete data.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use koios_chunk::{Chunk, InternedList, SeriesCopy, Window};
use koios_model::metadata::MetricMetadata;
use koios_model::{Matcher, TextSet};
use koios_query::{FoundSeries, HeadError, HeadReader};
use koios_remote_write_queue::ArrivalLog;
use koios_telemetry::MetricWriter;
use koios_tsdb::{self as tsdb, HeadState, HeadStats, HeadView, SeriesExemplars};

use crate::head_metrics::WalMetrics;
use crate::push_activity::PushActivity;
use crate::shard_routing::SeriesId;

/// Values per shard among which `largest_value` looks for the largest sum.
const LARGEST: usize = 100;

/// The shard with this number has no view, because its WAL is being replayed.
#[derive(Debug, thiserror::Error)]
#[error("shard {0} of the head is not open yet")]
pub struct ShardNotOpen(usize);

impl From<ShardNotOpen> for HeadError {
    fn from(ShardNotOpen(shard): ShardNotOpen) -> Self {
        Self::NotOpen(shard)
    }
}

/// Views by shard number.
pub struct HeadViews {
    /// Work on the WALs of all shards.
    pub wal_metrics: WalMetrics,
    /// Gets what the shards accept, for remote write. It is set before they open.
    pub arrivals: OnceLock<Arc<ArrivalLog>>,
    /// Whether samples are being pushed.
    pub pushes: Arc<PushActivity>,
    views: Vec<ArcSwapOption<HeadView>>,
}

impl HeadViews {
    /// No views yet, for `shards` shards.
    pub fn new(shards: usize) -> Self {
        Self {
            wal_metrics: WalMetrics::default(),
            arrivals: OnceLock::new(),
            pushes: Arc::default(),
            views: (0..shards).map(|_| ArcSwapOption::empty()).collect(),
        }
    }

    /// Publishes the view of a shard.
    pub fn publish(&self, shard: usize, view: Arc<HeadView>) {
        self.views[shard].store(Some(view));
    }

    /// The view of one shard, if that is open.
    pub fn of_shard(&self, shard: usize) -> Option<Arc<HeadView>> {
        self.views.get(shard)?.load_full()
    }

    /// The labels of a series, while the head has it.
    pub fn labels(&self, id: SeriesId) -> Option<koios_model::Labels> {
        let (shard, reference) = id.split();
        Some(self.of_shard(shard)?.series(reference)?.1)
    }

    /// Calls `visit` with `Labels::hash64` of each of these series, or with `None` if the head does not have it.
    pub fn label_hashes(&self, ids: &[SeriesId], mut visit: impl FnMut(Option<u64>)) {
        for of_shard in ids.chunk_by(|a, b| a.split().0 == b.split().0) {
            match self.of_shard(of_shard[0].split().0) {
                Some(view) => view.label_hashes(of_shard.iter().map(|id| id.split().1), &mut visit),
                None => of_shard.iter().for_each(|_| visit(None)),
            }
        }
    }

    /// Number of shards.
    pub fn shards(&self) -> usize {
        self.views.len()
    }

    /// All views.
    ///
    /// # Errors
    /// When a shard is not open.
    pub fn all(&self) -> Result<Vec<Arc<HeadView>>, ShardNotOpen> {
        let open = |(i, p): (usize, &ArcSwapOption<HeadView>)| p.load_full().ok_or(ShardNotOpen(i));
        self.views.iter().enumerate().map(open).collect()
    }

    /// Writes the metrics, once all shards are open.
    pub fn export(&self, e: &mut MetricWriter) {
        let (Ok(views), Some(stats)) = (self.all(), self.stats()) else { return };
        crate::head_metrics::export(e, &views, &stats, &self.wal_metrics);
    }

    fn pinned(&self) -> Result<PinnedShards, ShardNotOpen> {
        Ok(PinnedShards(self.all()?.into_iter().map(HeadState::of).collect()))
    }

    /// Statistics of all shards together; `None` while one is not open.
    pub fn stats(&self) -> Option<HeadStats> {
        let views = self.all().ok()?;
        let mut sum = HeadStats {
            series: 0,
            chunks: 0,
            min_time: i64::MAX,
            max_time: i64::MIN,
            samples_appended: 0,
            out_of_order_appended: 0,
            out_of_order_repeated: 0,
            out_of_order_window_ms: 0,
            label_pairs: 0,
        };
        for s in views.iter().map(|v| v.stats()) {
            sum.series += s.series;
            sum.chunks += s.chunks;
            sum.min_time = sum.min_time.min(s.min_time);
            sum.max_time = sum.max_time.max(s.max_time);
            sum.samples_appended += s.samples_appended;
            sum.out_of_order_appended += s.out_of_order_appended;
            sum.out_of_order_repeated += s.out_of_order_repeated;
            sum.out_of_order_window_ms = sum.out_of_order_window_ms.max(s.out_of_order_window_ms);
            sum.label_pairs += s.label_pairs;
        }
        Some(sum)
    }

    /// The value of a label with the most series in all shards, and their number. `None` without any.
    pub fn largest_value(&self, label: &str) -> Option<(String, u64)> {
        let mut sums: BTreeMap<String, u64> = BTreeMap::new();
        for (value, series) in self.all().ok()?.iter().flat_map(|v| v.series_by_value(label, LARGEST)) {
            *sums.entry(value).or_default() += series;
        }
        sums.into_iter().max_by_key(|(_, series)| *series)
    }

    /// Exemplars with `start <= t <= end` of all series that match all matchers of at least one set, by
    /// labels and slot: this node's part of `/api/v1/query_exemplars`.
    ///
    /// # Errors
    /// When a shard is not open.
    pub fn exemplars(
        &self,
        sets: &[Vec<Matcher>],
        start: i64,
        end: i64,
    ) -> Result<Vec<SeriesExemplars>, ShardNotOpen> {
        let mut out: Vec<SeriesExemplars> =
            self.all()?.iter().flat_map(|v| v.exemplars(sets, start, end)).collect();
        out.sort_by(|a, b| (&a.labels, a.slot).cmp(&(&b.labels, b.slot)));
        Ok(out)
    }

    /// Metadata received by remote write, of one family or of all. Metadata of scraped targets is in the
    /// `TargetRegistry`.
    ///
    /// # Errors
    /// When a shard is not open.
    pub fn metadata(&self, family: Option<&str>) -> Result<Vec<(String, MetricMetadata)>, ShardNotOpen> {
        Ok(self.all()?.iter().flat_map(|v| v.metadata(family)).collect())
    }
}

/// The values of a label, or without one the label names, in the shards with samples in `[mint, maxt]`.
fn names_or_values<'a>(
    views: impl IntoIterator<Item = &'a Arc<HeadView>>,
    name: Option<&str>,
    matchers: &[Matcher],
    (mint, maxt): (i64, i64),
) -> TextSet {
    let in_range = |view: &&Arc<HeadView>| view.time_range().0 <= maxt && view.time_range().1 >= mint;
    TextSet::union_of(views.into_iter().filter(in_range).map(|view| view.names_or_values(name, matchers)))
}

impl HeadReader for HeadViews {
    fn select(
        &self,
        selectors: &[&[Matcher]],
        mint: i64,
        maxt: i64,
        add: &mut dyn FnMut(&[Chunk]) -> bool,
    ) -> Result<InternedList, HeadError> {
        self.pinned()?.select(selectors, mint, maxt, add)
    }

    fn matching(&self, matchers: &[Matcher]) -> usize {
        self.all().map_or(0, |views| views.iter().map(|v| v.matching(matchers)).sum())
    }

    fn matching_at_most(&self, matchers: &[Matcher]) -> usize {
        self.all().map_or(0, |views| views.iter().map(|v| v.matching_at_most(matchers)).sum())
    }

    fn find(
        &self,
        matchers: &[Matcher],
        window: &Window,
        replica_labels: &[String],
    ) -> Result<Box<dyn FoundSeries>, HeadError> {
        self.pinned()?.find(matchers, window, replica_labels)
    }

    fn pin(&self) -> Option<Arc<dyn HeadReader>> {
        Some(Arc::new(self.pinned().ok()?))
    }

    fn changes(&self, mint: i64, maxt: i64) -> Option<Vec<(i64, i64, u64)>> {
        Some(self.all().ok()?.iter().flat_map(|view| view.changes(mint, maxt)).collect())
    }

    fn time_range(&self) -> (i64, i64) {
        let Ok(views) = self.all() else { return (i64::MIN, i64::MAX) };
        let ranges = views.iter().map(|view| view.time_range());
        ranges.fold((i64::MAX, i64::MIN), |a, b| (a.0.min(b.0), a.1.max(b.1)))
    }

    fn label_names(&self, matchers: &[Matcher], mint: i64, maxt: i64) -> Result<TextSet, HeadError> {
        Ok(names_or_values(&self.all()?, None, matchers, (mint, maxt)))
    }

    fn label_values(
        &self,
        name: &str,
        matchers: &[Matcher],
        mint: i64,
        maxt: i64,
    ) -> Result<TextSet, HeadError> {
        Ok(names_or_values(&self.all()?, Some(name), matchers, (mint, maxt)))
    }
}

/// One state of each shard.
struct PinnedShards(Vec<HeadState>);

impl HeadReader for PinnedShards {
    fn select(
        &self,
        selectors: &[&[Matcher]],
        mint: i64,
        maxt: i64,
        add: &mut dyn FnMut(&[Chunk]) -> bool,
    ) -> Result<InternedList, HeadError> {
        let mut list = InternedList::default();
        let read =
            self.0.iter().try_for_each(|state| state.select_into(selectors, (mint, maxt), &mut list, add));
        read.map(|()| list).map_err(|e| HeadError::Read(e.into()))
    }

    fn find(
        &self,
        matchers: &[Matcher],
        window: &Window,
        replica_labels: &[String],
    ) -> Result<Box<dyn FoundSeries>, HeadError> {
        let found = tsdb::FoundSeries::in_states(self.0.clone(), matchers, *window);
        Ok(Box::new(FoundInShards(found.with_replica_labels(replica_labels))))
    }

    fn label_names(&self, matchers: &[Matcher], mint: i64, maxt: i64) -> Result<TextSet, HeadError> {
        Ok(names_or_values(self.0.iter().map(|state| &state.view), None, matchers, (mint, maxt)))
    }

    fn label_values(
        &self,
        name: &str,
        matchers: &[Matcher],
        mint: i64,
        maxt: i64,
    ) -> Result<TextSet, HeadError> {
        Ok(names_or_values(self.0.iter().map(|state| &state.view), Some(name), matchers, (mint, maxt)))
    }
}

/// Series found in all shards.
struct FoundInShards(tsdb::FoundSeries);

impl FoundSeries for FoundInShards {
    fn keys(&self) -> &[u64] {
        self.0.hashes()
    }

    fn scraped(&self) -> usize {
        self.0.scraped()
    }

    fn classes(&self, key: u64, class_of: &dyn Fn(u64) -> u16) -> Vec<u16> {
        self.0.classes(key, class_of)
    }

    fn targets(&self) -> Vec<u16> {
        self.0.targets()
    }

    fn describe(&self, wanted: &dyn Fn(usize) -> bool, visit: &mut dyn FnMut(usize, SeriesCopy)) {
        self.0.describe(wanted, visit);
    }

    fn read(&self, wanted: &dyn Fn(usize) -> bool, has_chunks: bool) -> Result<InternedList, HeadError> {
        self.0.read(wanted, has_chunks).map_err(|e| HeadError::Read(e.into()))
    }
}
