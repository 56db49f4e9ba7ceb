//! Makes the n-th file or bucket operation of some work fail, for every n. No acknowledged sample may be gone for good.
//!
//! Each trial begins with a copy of the same disk and bucket. If the work reports an error, a new process repeats it
//! without faults and must succeed. If it reports success, it is taken at its word. Then the bucket and the head must
//! have exactly the expected samples.

mod file_faults;
mod work;

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use koios_faulty_store::{FaultyStore, StoreFault};
use koios_heads::HeadViews;
use koios_model::{Labels, ManualClock};
use koios_node_storage::{BlockStorage, NodeStorage, StorageError};
use koios_objstore::{Bucket, BucketConfig};
use koios_store::BlockPool;
use koios_tsdb::{Shard, ShardOptions};

use self::file_faults::{FaultyDir, FileFault};
use crate::actix_ext::{Mailbox, NodeRuntime};
use crate::ingest::ShardRouter;
use crate::testing::{self, id};

const NOW_MS: i64 = 1_000_000;
const TIMEOUT: Duration = Duration::from_secs(60);
/// Trials of one kind of fault end after so many have failed.
const FAILURES_MAX: usize = 4;

#[derive(Clone, Copy, Debug)]
enum Fault {
    File(FileFault),
    Request { lasts: bool },
    LostReply,
}

/// Where the blocks of the node are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Backend {
    OwnDirectory,
    ObjectStore,
}

/// A process of the node `n`, with one shard that is not open yet.
struct Node {
    runtime: NodeRuntime,
    storage: Arc<NodeStorage>,
    router: ShardRouter,
}

impl Node {
    async fn start(dir: &Path, bucket: &Bucket) -> Self {
        let runtime = testing::runtime(ManualClock::at(NOW_MS));
        let storage = BlockStorage {
            own_bucket: bucket.local_root().is_some(),
            block_pool: Arc::new(BlockPool::new(bucket.clone(), dir.join("cache"), Labels::empty())),
            ..testing::storage_on(&runtime, dir, bucket.clone())
        };
        let storage = testing::with_catalogue(&runtime, storage);
        while !storage.view().was_read() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let router = ShardRouter::new(vec![Mailbox::new("shard", 4)]);
        let storage = NodeStorage {
            blocks: storage,
            heads: Arc::new(HeadViews::new(1)),
            shards: Box::new(router.clone()),
        };
        Self { runtime, storage: storage.into(), router }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.runtime.stop_actors();
        self.runtime.arbiters.stop();
    }
}

fn shard_options(dir: &Path) -> ShardOptions {
    ShardOptions::new(dir.join("head/shard-0"), 0)
}

/// Paths below `root`, and contents.
fn files_in(root: &Path, below: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let read = |entry: std::io::Result<std::fs::DirEntry>| {
        let path = below.join(entry.unwrap().file_name());
        let file = root.join(&path);
        if file.is_dir() { files_in(root, &path) } else { vec![(path, std::fs::read(file).unwrap())] }
    };
    std::fs::read_dir(root.join(below)).unwrap().flat_map(read).collect()
}

/// The state before the work, and the samples after it.
struct Scenario {
    backend: Backend,
    /// The files of the node. Those below `bucket` are the objects of its bucket.
    files: Vec<(PathBuf, Vec<u8>)>,
    expected: BTreeSet<(String, i64)>,
}

impl Scenario {
    fn new(backend: Backend, expected: BTreeSet<(String, i64)>, fill: impl FnOnce(&Path)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("bucket")).unwrap();
        fill(dir.path());
        Self { backend, files: files_in(dir.path(), Path::new("")), expected }
    }

    async fn fail_each_operation(&self, work: impl AsyncFn(&Node) -> Result<(), StorageError>) {
        let mut faults = vec![Fault::File(FileFault::Once), Fault::File(FileFault::Full)];
        if self.backend == Backend::ObjectStore {
            faults.extend([
                Fault::Request { lasts: false },
                Fault::Request { lasts: true },
                Fault::LostReply,
            ]);
        }
        let mut failures = Vec::new();
        for fault in faults {
            let (mut n, before) = (1, failures.len());
            while failures.len() < before + FAILURES_MAX {
                let trial = AssertUnwindSafe(self.trial(fault, n, &work)).catch_unwind();
                match tokio::time::timeout(TIMEOUT, trial).await {
                    Ok(Ok(true)) => {}
                    Ok(Ok(false)) => break,
                    Ok(Err(_)) | Err(_) => failures.push((fault, n)),
                }
                n += 1;
            }
            println!("{fault:?}: {} operations", n - 1);
            // Work on an object store may write no file.
            let needs_no_space =
                self.backend == Backend::ObjectStore && matches!(fault, Fault::File(FileFault::Full));
            assert!(n > 1 || needs_no_space, "{fault:?} never happened");
        }
        assert!(failures.is_empty(), "{failures:?}");
    }

    async fn copy_to(&self, dir: &Path, store: &Arc<FaultyStore>) -> Bucket {
        let bucket = match self.backend {
            Backend::OwnDirectory => Bucket::open(&BucketConfig::directory(dir.join("bucket")), id(99)).await,
            Backend::ObjectStore => Bucket::from_store(store.clone(), None, id(99)).await,
        };
        let bucket = bucket.unwrap();
        for (path, bytes) in &self.files {
            if let Ok(object) = path.strip_prefix("bucket") {
                bucket.put(object.to_str().unwrap(), bytes.clone()).await.unwrap();
            } else {
                std::fs::create_dir_all(dir.join(path).parent().unwrap()).unwrap();
                std::fs::write(dir.join(path), bytes).unwrap();
            }
        }
        bucket
    }

    /// Returns whether the work had an n-th operation.
    async fn trial(
        &self,
        fault: Fault,
        n: u64,
        work: &impl AsyncFn(&Node) -> Result<(), StorageError>,
    ) -> bool {
        let (disk, store) = (FaultyDir::new(), Arc::new(FaultyStore::in_memory(0)));
        let (dir, bucket) = (disk.path(), self.copy_to(disk.path(), &store).await);
        let node = Node::start(dir, &bucket).await;
        match fault {
            Fault::File(fault) => drop(disk.set(Some((fault, n)))),
            Fault::Request { lasts } => store.set(vec![StoreFault::Nth { n, lasts }]),
            Fault::LostReply => store.set(vec![StoreFault::NthReply { n }]),
        }
        let result = work(&node).await;
        drop(node);
        let has_failed = disk.set(None) + store.counted() >= n;
        store.set(Vec::new());
        if let Err(why) = &result {
            assert!(has_failed && !why.is_bad_data(), "{fault:?} at {n}: {why}");
            // By now they have expired.
            for (lease, _) in bucket.list(koios_compact::coordination::lease::FOLDER).await.unwrap() {
                bucket.delete(&lease).await.unwrap();
            }
            if let Some(root) = bucket.local_root() {
                koios_block::remove_leftovers(root).unwrap();
            }
            let again = work(&Node::start(dir, &bucket).await).await;
            again.unwrap_or_else(|again| panic!("{fault:?} at {n}: {why}, and then: {again}"));
        }
        let mut found = testing::samples_in(&bucket).await;
        if dir.join("head").exists() {
            let (shard, report) = Shard::open(shard_options(dir), ManualClock::at(NOW_MS)).unwrap();
            assert_eq!(report.lost, None, "{fault:?} at {n}");
            found.extend(testing::samples_of(shard.view().select(&[], i64::MIN, i64::MAX).unwrap()));
        }
        assert_eq!(found, self.expected, "{fault:?} at {n}: {result:?}");
        has_failed
    }
}
