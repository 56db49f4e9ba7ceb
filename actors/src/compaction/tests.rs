//! A deletion and a merge at the same time, and the records that a deletion leaves.

use std::sync::Arc;

use koios_block::Block;
use koios_bucket_compaction::group_worker::{CompactionBackend, OutputOrder};
use koios_bucket_compaction::shared_bucket::delete_series::delete_series;
use koios_bucket_compaction::shared_bucket::publish::complete_publish;
use koios_bucket_compaction::{GroupWorker, LeaseManager, SeriesDeletion};
use koios_compact::bucket_plan::{CompactionPolicy, CompactionStep};
use koios_compact::{CompactionReason, DedupMode, merge_blocks};
use koios_model::{ManualClock, Matcher};
use koios_node_storage::BlockStorage;
use koios_objstore::block_transfer::upload_data;
use koios_store::block_import::publish::{BlockOrigin, commit_block};

use crate::actix_ext::NodeRuntime;
use crate::testing::{self, id, samples, samples_in, write_own_block};

struct Bench {
    _runtime: NodeRuntime,
    dir: tempfile::TempDir,
    storage: BlockStorage,
    leases: Arc<LeaseManager>,
}

impl Bench {
    async fn open() -> Self {
        let (dir, runtime) = (tempfile::tempdir().unwrap(), testing::runtime(ManualClock::at(9000)));
        let storage = testing::storage(&runtime, dir.path()).await;
        write_own_block(&dir.path().join("bucket"), 1, 0..1000);
        Self { _runtime: runtime, dir, leases: testing::leases(&storage), storage }
    }

    async fn delete_a(&self) -> u64 {
        let (sets, storage) = ([vec![Matcher::equal("__name__", "a")]], &self.storage);
        let deletion = SeriesDeletion::new(&sets, (0, 5000), storage.own_blocks());
        let dir = storage.deletion_dir();
        delete_series(&self.leases, &storage.block_pool, &dir, &deletion).await.unwrap()
    }
}

#[actix::test]
async fn a_merge_whose_sources_lose_series_is_dropped() {
    let bench = Bench::open().await;
    write_own_block(&bench.dir.path().join("bucket"), 2, 1000..2000);
    let guard = bench.leases.try_acquire("g", 1, "").await.unwrap().unwrap();
    let (context, (blocks, failed)) = (testing::worker_context(&bench.storage), Default::default());
    let mut backend =
        GroupWorker::new(context, CompactionPolicy::default(), guard, blocks, failed).unwrap().backend;
    let step = CompactionStep::Merge {
        blocks: vec![id(1), id(2)],
        labels: Default::default(),
        how: DedupMode::Exact,
        reason: CompactionReason::Overlap,
    };
    for is_dropped in [true, false] {
        let write = Box::new(|sources: &mut [Block], options: koios_compact::MergeOptions<'_>| {
            merge_blocks(sources, &options)
        });
        let made = backend.make(OutputOrder { step: &step, write, estimate: None }).await.unwrap();
        assert_eq!(bench.delete_a().await, if is_dropped { 2 } else { 0 });
        let published = backend.publish(made.blocks.unwrap().remove(0)).await.unwrap();
        assert_eq!(published.is_none(), is_dropped);
        assert_eq!(samples_in(&bench.storage.bucket).await, samples(&["b"], 0..2000));
        assert_eq!(bench.storage.bucket.list_blocks().await.unwrap().len(), if is_dropped { 2 } else { 3 });
    }
}

#[actix::test]
async fn an_output_that_is_committed_and_not_yet_visible_loses_the_series_too() {
    let (bench, side) = (Bench::open().await, tempfile::tempdir().unwrap());
    let (bucket, meta) = (&bench.storage.bucket, write_own_block(side.path(), 2, 0..1000));
    upload_data(bucket, &side.path().join(id(2).to_string()), id(2)).await.unwrap();
    commit_block(bucket, &meta, &BlockOrigin { group: "g".to_owned(), ..BlockOrigin::default() })
        .await
        .unwrap();
    assert_eq!(bench.delete_a().await, 2);
    assert!(complete_publish(&bench.leases, &side.path().join("index"), &meta).await.unwrap());
    assert_eq!(samples_in(bucket).await, samples(&["b"], 0..1000));
}

#[actix::test]
async fn records_beside_the_log_are_read_and_not_written() {
    let bench = Bench::open().await;
    let recorded = async || {
        koios_deletion::deletions::missed_by_wal(&bench.storage.bucket, bench.storage.own_blocks())
            .await
            .unwrap()
    };
    bench.delete_a().await;
    assert!(recorded().await.is_empty());
    let stored =
        SeriesDeletion::new(&[vec![Matcher::equal("__name__", "a")]], (0, 5000), bench.storage.own_blocks());
    let path = format!("_koios/deletion/{}", koios_model::BlockId::from_parts(9000, 1));
    koios_node_storage::objects::write_json(&bench.storage.bucket, &path, &stored).await.unwrap();
    let logged = r#"[{"id":"x","at":700,"match":["{job=\"j\"}"],"mint":5,"maxt":900}]"#;
    bench.storage.bucket.put("_koios/stored/deletions.json", logged).await.unwrap();
    let found = Vec::from_iter(recorded().await.into_iter().map(|d| (d.mint, d.maxt, d.arrived_until_ms)));
    assert_eq!(found, [(0, 5000, 9000), (5, 700, 700)]);
}
