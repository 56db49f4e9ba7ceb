//! Compaction rounds on a real directory with the real catalogue and block pool: what queries see before,
//! during and after.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use actix::{Handler, Message};
use koios_block::meta::ThanosMeta;
use koios_block::{Block, BlockEntry, BlockMetaExtras, list_blocks};
use koios_bucket_compaction::local_round::CompactionReport;
use koios_bucket_compaction::{LocalBucket, LocalBucketSetup, SeriesDeletion};
use koios_compact::bucket_plan::CompactionPolicy;
use koios_compact::level_ranges;
use koios_compact::retention::Retention;
use koios_model::{BlockId, ManualClock, Matcher};
use koios_store::CatalogueView;

use super::{CleanTombstones, CompactNow, LocalCompactor, SnapshotBlocks};
use crate::actix_ext::{BoundedMessage, Mailbox, NodeRuntime};
use crate::testing::{self, STEP, id};

const RANGE: i64 = 20_000;

/// Block `n` with two series over `[mint, maxt)`, a sample every 100 ms.
fn write(root: &Path, n: u64, mint: i64, maxt: i64) {
    let labels = [("replica".to_owned(), "0".to_owned())].into();
    let thanos = ThanosMeta { labels, source: "test".to_owned(), ..ThanosMeta::default() };
    let extras = BlockMetaExtras { thanos: Some(thanos), ..BlockMetaExtras::default() };
    testing::write_block(root, n, &["a", "b"], mint..maxt, extras);
}

struct Bench {
    runtime: NodeRuntime,
    dir: tempfile::TempDir,
    local: Arc<LocalBucket>,
    compactor: Mailbox<LocalCompactor>,
    clock: Arc<ManualClock>,
}

impl Bench {
    async fn open(dir: tempfile::TempDir, retention: Retention, keep: Duration) -> Self {
        Self::open_with(dir, retention, CompactionPolicy::default(), keep).await
    }

    async fn open_with(
        dir: tempfile::TempDir,
        retention: Retention,
        policy: CompactionPolicy,
        keep: Duration,
    ) -> Self {
        let clock = ManualClock::at(1_000_000);
        let runtime = testing::runtime(clock.clone());
        let storage = testing::with_catalogue(&runtime, testing::storage(&runtime, dir.path()).await);
        let setup = LocalBucketSetup {
            memory: runtime.memory.clone(),
            policy: CompactionPolicy { ranges_ms: level_ranges(RANGE, 9 * RANGE), ..policy },
            retention: retention.into(),
            keep,
        };
        let local = LocalBucket::new(storage, dir.path().join("bucket"), setup);
        let compactor = LocalCompactor::mailbox();
        LocalCompactor::start(&runtime, &compactor, &local);
        Self { runtime, dir, local, compactor, clock }
    }

    async fn ask<M: Message<Result: Send> + Send + 'static>(&self, m: M) -> M::Result
    where
        LocalCompactor: Handler<BoundedMessage<M>>,
    {
        self.compactor.ask(m, Duration::from_secs(60)).await.unwrap()
    }

    async fn delete(&self, sets: &[Vec<Matcher>], range: (i64, i64)) -> u64 {
        self.local.delete(&SeriesDeletion::new(sets, range, self.local.storage.own_blocks())).await.unwrap()
    }

    async fn refresh(&self) -> Arc<CatalogueView> {
        self.local.storage.catalogue.refresh().await.unwrap()
    }

    fn root(&self) -> std::path::PathBuf {
        self.dir.path().join("bucket")
    }

    fn on_disk(&self) -> Vec<BlockId> {
        testing::on_disk(&self.root())
    }

    fn view(&self) -> Arc<CatalogueView> {
        self.local.storage.view()
    }

    /// How often a query with this list of blocks counts each sample, by series.
    async fn counted(&self, view: &CatalogueView) -> BTreeMap<String, BTreeMap<i64, usize>> {
        let mut counts: BTreeMap<String, BTreeMap<i64, usize>> = BTreeMap::new();
        for id in view.covering_blocks(i64::MIN, i64::MAX) {
            let block = self.local.storage.block_pool.get(id).await.unwrap();
            for series in block.block().select(&[], i64::MIN, i64::MAX).unwrap() {
                let times = series.read(i64::MIN, i64::MAX).unwrap().times;
                let of = counts.entry(series.labels.metric_name().to_owned()).or_default();
                times.into_iter().for_each(|t| *of.entry(t).or_default() += 1);
            }
        }
        counts
    }

    async fn assert_each_once(&self, view: &CatalogueView, from: i64, to: i64) {
        let want: BTreeMap<i64, usize> = (from..to).step_by(STEP as usize).map(|t| (t, 1)).collect();
        let counted = self.counted(view).await;
        assert_eq!(counted.keys().collect::<Vec<_>>(), ["a", "b"]);
        assert!(counted.values().all(|c| *c == want));
    }

    fn close(self) -> tempfile::TempDir {
        self.runtime.stop_actors();
        self.dir
    }
}

fn five_blocks() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("bucket");
    std::fs::create_dir_all(&root).unwrap();
    for n in 0..5 {
        write(&root, n as u64, n * RANGE, (n + 1) * RANGE);
    }
    // Also a block that is being copied into the bucket.
    std::fs::create_dir_all(root.join(format!("{}.tmp-for-creation/chunks", id(50)))).unwrap();
    dir
}

#[actix::test]
async fn a_round_merges_and_old_questions_stay_complete_until_the_sources_go() {
    let bench = Bench::open(five_blocks(), Retention::default(), Duration::from_secs(100)).await;
    bench.refresh().await;
    let before = bench.view();
    let report = bench.ask(CompactNow).await.unwrap();
    assert_eq!((report.made.len(), report.removed, report.expired), (1, 0, 0));
    assert_eq!(bench.on_disk().len(), 6, "sources stay for questions that know them: {:?}", bench.on_disk());
    bench.assert_each_once(&before, 0, 5 * RANGE).await;
    let after = bench.view();
    assert_eq!(after.covering_blocks(i64::MIN, i64::MAX), [id(3), id(4), report.made[0]]);
    bench.assert_each_once(&after, 0, 5 * RANGE).await;
    bench.clock.advance_ms(100_000);
    assert_eq!(bench.ask(CompactNow).await.unwrap().removed, 3);
    assert_eq!(bench.on_disk(), [id(3), id(4), report.made[0]]);
    bench.assert_each_once(&bench.view(), 0, 5 * RANGE).await;
    assert!(bench.root().join(format!("{}.tmp-for-creation/chunks", id(50))).exists());
    assert_eq!(bench.ask(CompactNow).await.unwrap(), CompactionReport::default(), "nothing more to do");
}

#[actix::test]
async fn after_a_crash_between_merge_and_removal_the_restart_resolves() {
    let bench = Bench::open(five_blocks(), Retention::default(), Duration::from_secs(100)).await;
    let made = bench.ask(CompactNow).await.unwrap().made[0];
    // The process dies. Only the directory is left, with source blocks and output.
    let dir = bench.close();
    let bench = Bench::open(dir, Retention::default(), Duration::ZERO).await;
    bench.refresh().await;
    bench.assert_each_once(&bench.view(), 0, 5 * RANGE).await;
    let report = bench.ask(CompactNow).await.unwrap();
    assert_eq!((report.removed, report.made.len()), (3, 0));
    assert_eq!(bench.on_disk(), [id(3), id(4), made]);
    bench.assert_each_once(&bench.view(), 0, 5 * RANGE).await;
}

#[actix::test]
async fn a_damaged_output_gives_way_to_its_sources() {
    let bench = Bench::open(five_blocks(), Retention::default(), Duration::from_secs(100)).await;
    let made = bench.ask(CompactNow).await.unwrap().made[0];
    let dir = bench.close();
    let index = dir.path().join("bucket").join(made.to_string()).join("index");
    let bytes = std::fs::read(&index).unwrap();
    std::fs::write(&index, &bytes[..bytes.len() / 2]).unwrap();
    let bench = Bench::open(dir, Retention::default(), Duration::ZERO).await;
    bench.clock.advance_ms(1000);
    bench.refresh().await;
    assert!(bench.local.storage.block_pool.get(made).await.is_err(), "a question meets the damage");
    let view = bench.refresh().await;
    assert!(view.damaged_blocks().contains_key(&made));
    bench.assert_each_once(&view, 0, 5 * RANGE).await;
    let report = bench.ask(CompactNow).await.unwrap();
    assert_eq!((report.made.len(), bench.on_disk().contains(&made)), (1, false), "merged again: {report:?}");
    assert_ne!(report.made[0], made);
    bench.assert_each_once(&bench.view(), 0, 5 * RANGE).await;
}

#[actix::test]
async fn a_damaged_source_is_put_aside_and_the_rest_goes_on() {
    let dir = five_blocks();
    let root = dir.path().join("bucket");
    for n in 5..9i64 {
        write(&root, n as u64, n * RANGE, (n + 1) * RANGE);
    }
    // A chunk of block 1 is corrupted, which is detected only when it is read.
    let path = root.join(id(1).to_string()).join("chunks/000001");
    let mut bytes = std::fs::read(&path).unwrap();
    let at = bytes.len() - 20;
    bytes[at] ^= 4;
    std::fs::write(&path, bytes).unwrap();
    let bench = Bench::open(dir, Retention::default(), Duration::ZERO).await;
    let report = bench.ask(CompactNow).await.unwrap();
    assert_eq!(report.made.len(), 1, "the other range is merged: {report:?}");
    let view = bench.refresh().await;
    assert!(view.damaged_blocks()[&id(1)].contains("checksum"), "{:?}", view.damaged_blocks());
    assert!(view.covering_blocks(0, 10 * RANGE).contains(&id(1)), "an answer names what it lacks");
    assert!(bench.root().join(id(1).to_string()).exists(), "nothing is thrown away");
}

#[actix::test]
async fn retention_takes_the_oldest_blocks_out_of_the_view_first() {
    let retention = Retention { time_ms: 3 * RANGE, ..Retention::default() };
    let bench = Bench::open(five_blocks(), retention, Duration::from_secs(100)).await;
    bench.refresh().await;
    let before = bench.view();
    let report = bench.ask(CompactNow).await.unwrap();
    assert_eq!(report.expired, 2);
    assert_eq!(bench.view().covering_blocks(i64::MIN, i64::MAX), [id(2), id(3), id(4)]);
    bench.assert_each_once(&before, 0, 5 * RANGE).await;
    bench.clock.advance_ms(100_000);
    bench.ask(CompactNow).await.unwrap();
    assert_eq!(bench.on_disk(), [id(2), id(3), id(4)]);
    let dir = bench.close();
    let one = koios_compact::disk_usage::dir_bytes(&dir.path().join("bucket").join(id(4).to_string()));
    let retention = Retention { bytes: one * 5 / 2, ..Retention::default() };
    let bench = Bench::open(dir, retention, Duration::ZERO).await;
    bench.ask(CompactNow).await.unwrap();
    assert_eq!(bench.on_disk(), [id(3), id(4)]);
}

/// A raw block is deleted while its source blocks still have their files: they do not become visible again.
#[actix::test]
async fn coarse_blocks_outlive_raw_ones_by_the_retention_of_resolutions() {
    let policy = CompactionPolicy {
        spans_ms: [3 * RANGE; 2],
        retention_ms: [RANGE, 0, 0],
        ..CompactionPolicy::default()
    };
    let keep = Duration::from_secs(100);
    let bench = Bench::open_with(five_blocks(), Retention::default(), policy, keep).await;
    let made = bench.ask(CompactNow).await.unwrap().made;
    let [_, five, hour] = made[..] else { panic!("one merged, two coarse: {made:?}") };
    let view = bench.view();
    assert_eq!(view.covering_blocks(i64::MIN, i64::MAX), [five], "the finest that is left");
    assert_eq!(view.active_blocks().map(|m| m.ulid).collect::<Vec<_>>(), [five.min(hour), five.max(hour)]);
    assert_eq!(bench.ask(CompactNow).await.unwrap(), CompactionReport::default(), "nothing comes back");
    bench.clock.advance_ms(100_000);
    assert_eq!(bench.ask(CompactNow).await.unwrap().removed, 6);
    assert_eq!(bench.on_disk(), [five.min(hour), five.max(hour)]);
}

#[actix::test]
async fn deleted_series_vanish_at_once_and_for_good_after_cleaning() {
    let bench = Bench::open(five_blocks(), Retention::default(), Duration::ZERO).await;
    bench.refresh().await;
    let sets = vec![vec![Matcher::equal("__name__", "a"), Matcher::equal("replica", "")]];
    let touched = bench.delete(&sets, (RANGE / 2, 3 * RANGE / 2 - STEP)).await;
    assert_eq!(touched, 2, "one series in two blocks");
    let left = |counted: &BTreeMap<String, BTreeMap<i64, usize>>| (counted["a"].len(), counted["b"].len());
    let all = (5 * RANGE / STEP) as usize;
    let deleted = (RANGE / STEP) as usize;
    assert_eq!(left(&bench.counted(&bench.view()).await), (all - deleted, all));
    let snapshot = bench.dir.path().join("snapshot");
    let linked = bench.ask(SnapshotBlocks(snapshot.clone())).await.unwrap();
    assert_eq!(linked.len(), 5);
    let replaced = bench.ask(CleanTombstones).await.unwrap();
    assert_eq!(replaced, [id(0), id(1)]);
    assert_eq!(left(&bench.counted(&*bench.refresh().await).await), (all - deleted, all));
    assert_eq!(bench.on_disk().len(), 5);
    let tombstones = |entry: &BlockEntry| Block::open(&entry.path).unwrap().tombstones().len();
    assert!(list_blocks(&bench.root()).unwrap().iter().all(|e| tombstones(e) == 0));
    let kept = list_blocks(&snapshot).unwrap();
    assert_eq!(kept.iter().map(tombstones).sum::<usize>(), 2, "the snapshot is as it was");
    assert!(bench.ask(CleanTombstones).await.unwrap().is_empty());
    assert_eq!(bench.delete(&[vec![]], (i64::MIN, i64::MAX)).await, 10);
    assert_eq!(bench.ask(CleanTombstones).await.unwrap().len(), 5);
    assert!(bench.counted(&*bench.refresh().await).await.is_empty());
    assert!(bench.on_disk().is_empty(), "nothing was left to write");
}

/// Queries that start at any moment of a round, each with the list of blocks of that moment.
#[actix::test]
async fn questions_during_rounds_count_each_sample_once() {
    let bench = Arc::new(Bench::open(five_blocks(), Retention::default(), Duration::from_secs(100)).await);
    bench.refresh().await;
    let done = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let (asking, end) = (bench.clone(), done.clone());
    let asker = actix::spawn(async move {
        let mut asked = 0;
        while !end.load(std::sync::atomic::Ordering::Acquire) || asked < 20 {
            let view = asking.view();
            tokio::task::yield_now().await;
            asking.assert_each_once(&view, 0, 5 * RANGE).await;
            asked += 1;
        }
        asked
    });
    for _ in 0..4 {
        // Rewritten, although none of the counted samples is deleted.
        let sets = vec![vec![Matcher::equal("__name__", "a")]];
        bench.delete(&sets, (1, STEP - 1)).await;
        bench.ask(CompactNow).await.unwrap();
        bench.ask(CleanTombstones).await.unwrap();
        bench.clock.advance_ms(60_000);
    }
    done.store(true, std::sync::atomic::Ordering::Release);
    assert!(asker.await.unwrap() >= 20);
}

#[actix::test]
async fn a_round_ends_beside_a_marked_block_that_lacks_files() {
    let dir = five_blocks();
    let block = dir.path().join("bucket").join(id(4).to_string());
    let mark = r#"{"version":1,"deletion_time":1,"replaced_by":["one that is gone"]}"#;
    std::fs::write(block.join("deletion-mark.json"), mark).unwrap();
    std::fs::remove_file(block.join("index")).unwrap();
    let policy = CompactionPolicy { delete_delay_ms: 0, ..CompactionPolicy::default() };
    let bench = Bench::open_with(dir, Retention::default(), policy, Duration::ZERO).await;
    // Now the mark hides the block, so nothing finds it damaged.
    bench.clock.advance_ms(3 * 86_400_000);
    assert_eq!(bench.ask(CompactNow).await.unwrap().made.len(), 1);
    assert!(block.exists());
    bench.close();
}
