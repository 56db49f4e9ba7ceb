//! The work that meets the faults: recovery, hand-over, import, compaction and deletion.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use koios_block::crc32c;
use koios_block_copies::CopyReceiver;
use koios_block_copies::protocol::{CopyEnd, CopyOffer, CopyPart};
use koios_block_upload::{BlockImporter, prometheus_import};
use koios_bucket_compaction::shared_bucket::bucket_scanner::BucketScanner;
use koios_bucket_compaction::shared_bucket::delete_series::delete_series;
use koios_bucket_compaction::{GroupWorker, LocalBucket, LocalBucketSetup, SeriesDeletion};
use koios_compact::bucket_plan::CompactionPolicy;
use koios_compact::retention::Retention;
use koios_model::{Labels, ManualClock, Matcher, ReplicaSlot};
use koios_node_storage::{NodeStorage, StorageError};
use koios_placement::WalId;
use koios_store::OwnBlocks;
use koios_store::block_import::Check;
use koios_tsdb::{AppendBatch, SampleEntry, SeriesKey, Shard};
use koios_wal_archive::archive_object::{self, ArchiveObjectIndex, ArchivePart};
use koios_wal_archive::decisions;
use koios_wal_archive::file_key::WalFileKey;
use koios_wal_archive::recovery_scan::RecoveryState;

use super::{Backend, NOW_MS, Node, Scenario, TIMEOUT, files_in, shard_options};
use crate::actix_ext::Mailbox;
use crate::compaction::local_compactor::{CleanTombstones, CompactNow, LocalCompactor};
use crate::ingest::shard::ShardActor;
use crate::testing::{self, STEP, id, samples, write_own_block};
use crate::upload::block_uploader::{BlockUploader, BlockUploaderSetup, CutAll};

const BOTH: [&str; 2] = ["a", "b"];
const BACKENDS: [Backend; 2] = [Backend::OwnDirectory, Backend::ObjectStore];

/// A head with the samples of `times`: the first half in a checkpoint, the rest in a segment.
fn write_head(dir: &Path, times: Range<i64>) -> Shard {
    let (mut shard, _) = Shard::open(shard_options(dir), ManualClock::at(NOW_MS)).unwrap();
    for t in times.clone().step_by(STEP as usize) {
        let series =
            BOTH.map(|name| SeriesKey::New(ReplicaSlot(0), Labels::from_pairs([("__name__", name)])));
        let entries = series.map(|series| SampleEntry { series, t, v: (t as f64).into() }).into();
        assert!(
            shard.append(&AppendBatch { entries, ..AppendBatch::default() }).unwrap().rejected.is_empty()
        );
        if t == times.start.midpoint(times.end) {
            shard.begin_checkpoint().unwrap().run().unwrap();
        }
    }
    shard.syncer().sync().unwrap();
    shard
}

#[actix::test]
async fn recovery_of_an_archived_wal() {
    let scenario = Scenario::new(Backend::ObjectStore, samples(&BOTH, 0..1000), |dir| {
        let (lost_disk, log) = (tempfile::tempdir().unwrap(), WalId { node: "n".to_owned(), log: 7 });
        let syncer = write_head(lost_disk.path(), 0..1000).syncer();
        std::fs::create_dir_all(dir.join("bucket").join(log.folder())).unwrap();
        for (number, file) in (0..).zip(syncer.durable_files().unwrap()) {
            let data = syncer.read_file(file.kind, file.number, 0, file.bytes as usize).unwrap().unwrap();
            let (bytes, last, crc) = (file.bytes as u32, file.closed, crc32c(&data));
            let parts = vec![ArchivePart { file: WalFileKey::of(0, &file), offset: 0, bytes, last, crc }];
            let object = archive_object::encode(&ArchiveObjectIndex { parts, ..Default::default() }, &[data]);
            std::fs::write(dir.join("bucket").join(log.segment_key(number)), object).unwrap();
        }
    });
    let recover = async |node: &Node| {
        let (recovery, mut state) =
            (testing::wal_recovery(node.storage.blocks.clone()), RecoveryState::default());
        // The second scan finishes what an earlier process has committed.
        for _ in 0..2 {
            recovery.scan_archives(&mut state).await?;
        }
        let left = decisions::list_archived_objects(&node.storage.bucket).await?;
        assert!(left.is_empty(), "{left:?} {:?}", node.storage.view().status().notices());
        Ok(())
    };
    scenario.fail_each_operation(recover).await;
}

#[actix::test]
async fn hand_over_of_the_head() {
    let cut_all = async |node: &Node| {
        let storage = node.storage.clone();
        let (shard, _) = Shard::open(shard_options(&storage.dir), storage.clock.clone())?;
        storage.heads.publish(0, shard.view());
        let (shard, heads, tasks) =
            (parking_lot::Mutex::new(Some(shard)), storage.heads.clone(), node.runtime.tasks.clone());
        node.runtime.start_actor(&node.router.shards()[0], "background", move |exit_guard| {
            ShardActor::new(0, || Ok(shard.lock().take().unwrap()), &heads, tasks.clone(), exit_guard)
        });
        let (failures, writer, peers_see) = (Arc::default(), "n".to_owned(), Arc::new(|| true));
        let uploader = BlockUploader::start(
            &node.runtime,
            BlockUploaderSetup {
                backlog_pause: Default::default(),
                early_cuts: Default::default(),
                storage,
                router: node.router.clone(),
                failures,
                writer,
                peers_see,
            },
        );
        uploader.ask(CutAll, TIMEOUT).await??;
        Ok(())
    };
    for backend in BACKENDS {
        let scenario = Scenario::new(backend, samples(&BOTH, 0..1000), |dir| drop(write_head(dir, 0..1000)));
        scenario.fail_each_operation(&cut_all).await;
    }
}

/// The node that leaves deletes its block when the receiver reports success.
#[actix::test]
async fn hand_over_of_a_block() {
    let leaving = tempfile::tempdir().unwrap();
    let block = write_own_block(leaving.path(), 1, 0..1000).ulid;
    let files = files_in(&leaving.path().join(block.to_string()), Path::new(""));
    let sizes =
        BTreeMap::from_iter(files.iter().map(|(path, data)| (path.display().to_string(), data.len() as u64)));
    let receive = async |node: &Node| {
        let receiver = CopyReceiver { storage: node.storage.clone(), local: None, stops: Arc::default() };
        if receiver.offer(&CopyOffer { block, bytes: 0, max_time: None }).held {
            return Ok(());
        }
        for (path, data) in &files {
            let part = CopyPart { block, file: path.display().to_string(), offset: 0 };
            receiver.part(part, data.clone()).await.map_err(StorageError::other)?;
        }
        receiver.end(CopyEnd { block, files: sizes.clone() }).await.map_err(StorageError::other)
    };
    for backend in BACKENDS {
        Scenario::new(backend, samples(&BOTH, 0..1000), |_| {}).fail_each_operation(&receive).await;
    }
}

/// A WAL segment of Prometheus with the series `a` and one sample at `t`.
fn prometheus_segment(t: i64) -> Vec<u8> {
    let series = [&[1][..], &7u64.to_be_bytes(), b"\x01\x08__name__\x01a"].concat();
    let sample =
        [&[2][..], &7u64.to_be_bytes(), &t.to_be_bytes(), &[0, 0], &(t as f64).to_be_bytes()].concat();
    let frame =
        |r: Vec<u8>| [&[1][..], &(r.len() as u16).to_be_bytes(), &crc32c(&r).to_be_bytes(), &r].concat();
    [frame(series), frame(sample)].concat()
}

#[actix::test]
async fn import_of_a_prometheus_directory() {
    let expected = &samples(&BOTH, 0..1000) | &samples(&["a"], 1000..1001);
    let scenario = Scenario::new(Backend::OwnDirectory, expected, |dir| {
        testing::write_block(dir, 1, &BOTH, 0..1000, Default::default());
        std::fs::create_dir(dir.join("wal")).unwrap();
        std::fs::write(dir.join("wal/00000000"), prometheus_segment(1000)).unwrap();
    });
    let import = async |node: &Node| {
        prometheus_import::run(&node.storage, vec![shard_options(&node.storage.dir)]).await?;
        let mut head = koios_cluster::HeadSummary::default();
        node.storage.ledger.lock().describe(&mut head);
        assert!(head.unreplicated.iter().any(|range| (range.from..=range.until).contains(&1000)));
        assert_eq!(head.lost, []);
        Ok(())
    };
    scenario.fail_each_operation(import).await;
}

#[actix::test]
async fn import_of_a_block() {
    let import = async |node: &Node| {
        let (storage, dir) = (node.storage.blocks.clone(), &node.storage.dir);
        let block = koios_block::BlockEntry { id: id(1), path: dir.join(id(1).to_string()) };
        BlockImporter { storage, staging: dir.join("staging") }.import(&block, None, Check::Samples).await
    };
    for backend in BACKENDS {
        let fill = |dir: &Path| drop(testing::write_block(dir, 1, &BOTH, 0..1000, Default::default()));
        Scenario::new(backend, samples(&BOTH, 0..1000), fill).fail_each_operation(&import).await;
    }
}

/// Merges the blocks, and deletes the sources at once.
fn policy() -> CompactionPolicy {
    CompactionPolicy { downsample: false, delete_delay_ms: 0, ..CompactionPolicy::default() }
}

fn local_bucket(node: &Node) -> (Arc<LocalBucket>, Mailbox<LocalCompactor>) {
    let (memory, retention) = (node.runtime.memory.clone(), Retention::default().into());
    let setup = LocalBucketSetup { memory, policy: policy(), retention, keep: Duration::ZERO };
    let local = LocalBucket::new(node.storage.blocks.clone(), node.storage.dir.join("bucket"), setup);
    let compactor = LocalCompactor::mailbox();
    LocalCompactor::start(&node.runtime, &compactor, &local);
    (local, compactor)
}

async fn compact_shared(storage: &NodeStorage, policy: CompactionPolicy) -> Result<(), StorageError> {
    let found = BucketScanner::new(storage.bucket.clone(), storage.clock.clone(), 0).scan().await?;
    let guard = testing::leases(storage).try_acquire("g", 1, "").await?.ok_or("the lease is taken")?;
    let mut worker =
        GroupWorker::new(testing::worker_context(storage), policy, guard, found.blocks, found.short)?;
    worker.run(&|_| {}).await.map_err(|why| why.to_string())?;
    // A mark would keep a sound block from being compacted, for good.
    let objects = storage.bucket.list("").await?;
    assert!(!objects.iter().any(|(path, _)| path.contains("no-compact")), "{:?}", worker.did.passed_over);
    Ok(())
}

#[actix::test]
async fn compaction() {
    let compact = async |node: &Node| {
        if !node.storage.own_bucket {
            return compact_shared(&node.storage, policy()).await;
        }
        local_bucket(node).1.ask(CompactNow, TIMEOUT).await??;
        assert_eq!(node.storage.block_pool.damaged(), BTreeMap::new());
        Ok(())
    };
    for backend in BACKENDS {
        // Blocks that overlap are merged at once.
        let fill = |dir: &Path| {
            drop([(1, 0..600), (2, 400..1000)].map(|(n, t)| write_own_block(&dir.join("bucket"), n, t)))
        };
        Scenario::new(backend, samples(&BOTH, 0..1000), fill).fail_each_operation(&compact).await;
    }
}

/// A deletion that reports success has deleted, and the rewrite of the block keeps all other samples.
#[actix::test]
async fn deletion() {
    let sets = [vec![Matcher::equal("__name__", "a")]];
    let deletion = SeriesDeletion::new(&sets, (0, 499), &OwnBlocks::none(Labels::empty()));
    let delete = async |node: &Node| {
        let storage = &node.storage;
        if storage.own_bucket {
            let (local, compactor) = local_bucket(node);
            local.delete(&deletion).await?;
            return compactor.ask(CleanTombstones, TIMEOUT).await?.map(drop);
        }
        delete_series(&testing::leases(storage), &storage.block_pool, &storage.deletion_dir(), &deletion)
            .await?;
        compact_shared(storage, CompactionPolicy { clean: true, ..policy() }).await
    };
    for backend in BACKENDS {
        let expected = &samples(&["a"], 500..1000) | &samples(&["b"], 0..1000);
        let fill = |dir: &Path| drop(write_own_block(&dir.join("bucket"), 1, 0..1000));
        Scenario::new(backend, expected, fill).fail_each_operation(&delete).await;
    }
}
