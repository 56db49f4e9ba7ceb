//! The place of the backups of one cluster: blocks as in a bucket, and a manifest for each backup.
//!
//! A manifest is written after all that it names, and deleted before it.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use koios_block::Tombstones;
use koios_model::{BlockId, SystemClock};
use koios_objstore::block_transfer::{META, delete_block};
use koios_objstore::bucket::KOIOS_FOLDER;
use koios_objstore::{Bucket, BucketAccess, BucketConfig, ConnectOptions, Provider};
use koios_store::block_import::backup_list::IntendedChange;
use koios_store::block_visibility::TOMBSTONES;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::{Result, TransferError};

const FOLDER: &str = "_koios/backups";
const FORMAT_PATH: &str = "_koios/backups/format";
const FORMAT: &str = "1";
pub(super) const REQUESTS_AT_ONCE: usize = 16;
/// How long a block stays of which no backup has ever been known.
const UNNAMED_KEPT_MS: i64 = 86_400_000;

/// One backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Manifest {
    /// It has what the cluster had stored at this time, milliseconds.
    pub time_ms: i64,
    /// By ULID: the name of the file with the tombstones that the block had, if any.
    pub blocks: BTreeMap<String, Option<String>>,
    /// Size of these blocks.
    pub bytes: u64,
    /// The rule groups that were stored through the API, by namespace.
    pub rules: serde_json::Value,
    /// The external labels of the cluster.
    pub external_labels: BTreeMap<String, String>,
    /// One sentence for each part of the cluster's data that it lacks.
    pub missing: Vec<String>,
    /// The identity of the cluster; empty if it is not known.
    #[serde(default)]
    pub cluster: String,
    /// The deletions and rewrites that held, by their ids.
    #[serde(default)]
    pub changes: BTreeMap<String, IntendedChange>,
    /// By ULID: when the blocks of this backup and of earlier ones were last found sound.
    #[serde(default)]
    pub checks: BTreeMap<String, BlockCheck>,
}

impl Manifest {
    /// Whether one cluster has made both. Without an identity, the external labels tell.
    pub fn has_cluster_of(&self, other: &Self) -> bool {
        if self.cluster.is_empty() || other.cluster.is_empty() {
            self.external_labels == other.external_labels
        } else {
            self.cluster == other.cluster
        }
    }
}

/// A block that was written or read back.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct BlockCheck {
    /// When, milliseconds.
    pub time_ms: i64,
    /// The last change of its files at that time, milliseconds by the clock of the store.
    pub changed_ms: i64,
    /// Of its `meta.json`, which has no checksum of its own.
    pub meta_digest: u64,
}

/// The files of a block in the place.
#[derive(Debug, Default)]
pub(super) struct StoredBlock {
    /// Their sizes, by their paths in the block.
    pub sizes: BTreeMap<String, u64>,
    /// The last change of one that is not tombstones, milliseconds by the clock of the store.
    pub changed_ms: i64,
}

/// By ULID.
pub(super) type StoredFiles = BTreeMap<String, StoredBlock>;

#[derive(Clone)]
pub(super) struct Destination {
    pub bucket: Bucket,
    /// False for a copy of a bucket, or a snapshot.
    pub has_manifests: bool,
}

fn manifest_path(time_ms: i64) -> String {
    format!("{FOLDER}/{time_ms}.json")
}

impl Destination {
    /// Opens a place that may be read-only.
    pub async fn open_existing(place: &BucketConfig) -> Result<Self> {
        if let Provider::Filesystem(dir) = &place.provider {
            dir.read_dir().map_err(TransferError::io(dir.display()))?;
        }
        let (bucket, connected) = Self::connect(place).await;
        if bucket.access() == BucketAccess::Closed {
            connected?;
        }
        Self::identify(bucket).await
    }

    /// Opens a place for a backup. One with other content is refused, because blocks that no backup names are deleted.
    pub async fn create(place: &BucketConfig) -> Result<Self> {
        let (bucket, connected) = Self::connect(place).await;
        connected?;
        let Self { bucket, has_manifests } = Self::identify(bucket).await?;
        if !has_manifests {
            let has_archives = !bucket.list(&format!("{KOIOS_FOLDER}/wal")).await?.is_empty();
            if has_archives || !bucket.list_blocks().await?.is_empty() {
                let why = "it has data that is no backup. Name an empty place, or one of earlier backups";
                return Err(TransferError::input(place.location(), why));
            }
            bucket.put(FORMAT_PATH, FORMAT).await?;
        }
        Ok(Self { bucket, has_manifests: true })
    }

    async fn connect(place: &BucketConfig) -> (Bucket, Result) {
        let now_ms = SystemClock::shared().now_ms().max(0) as u64;
        let fresh_id = BlockId::from_parts(now_ms, u128::from(std::process::id()));
        let bucket = Bucket::closed(place.clone(), "");
        let connected = bucket.connect(&ConnectOptions { fresh_id, may_create: true }).await;
        (bucket, connected.map_err(Into::into))
    }

    async fn identify(bucket: Bucket) -> Result<Self> {
        let format = bucket.find(FORMAT_PATH).await?;
        if format.as_ref().is_some_and(|found| found.trim_ascii() != FORMAT.as_bytes()) {
            return Err(TransferError::input(
                bucket.name(),
                "a later version of Koios has written it. Use that version",
            ));
        }
        Ok(Self { bucket, has_manifests: format.is_some() })
    }

    /// The times of the backups, oldest first.
    pub async fn times(&self) -> Result<BTreeSet<i64>> {
        let time = |path: &str| path.rsplit('/').next()?.strip_suffix(".json")?.parse().ok();
        Ok(self.bucket.list(FOLDER).await?.iter().filter_map(|(path, _)| time(path)).collect())
    }

    pub async fn manifest(&self, time_ms: i64) -> Result<Manifest> {
        let path = manifest_path(time_ms);
        let damaged = |why| {
            TransferError::input(
                &path,
                format!("it is damaged: {why}. Delete it; the other backups stay whole"),
            )
        };
        serde_json::from_slice(&self.bucket.get(&path).await?).map_err(damaged)
    }

    /// Oldest first.
    pub async fn manifests(&self) -> Result<Vec<Manifest>> {
        let reads = stream::iter(self.times().await?).map(|time_ms| self.manifest(time_ms));
        reads.buffered(REQUESTS_AT_ONCE).try_collect().await
    }

    pub async fn publish(&self, manifest: &Manifest) -> Result {
        Ok(self
            .bucket
            .put(&manifest_path(manifest.time_ms), format!("{:#}\n", serde_json::json!(manifest)))
            .await?)
    }

    pub async fn files(&self) -> Result<StoredFiles> {
        let mut blocks = StoredFiles::new();
        for (path, bytes, changed_ms) in self.bucket.objects("").await? {
            if let Some((id, file)) = path.split_once('/').filter(|(id, _)| id.parse::<BlockId>().is_ok()) {
                let block = blocks.entry(id.to_owned()).or_default();
                block.sizes.insert(file.to_owned(), bytes);
                if !file.starts_with(TOMBSTONES) {
                    block.changed_ms = block.changed_ms.max(changed_ms);
                }
            }
        }
        Ok(blocks)
    }

    /// Stores the tombstones of a block beside those of earlier backups. Returns the name of their file.
    pub async fn put_tombstones(&self, block: &str, tombstones: &Tombstones) -> Result<String> {
        let bytes = tombstones.encode();
        let name = format!("tombstones-{:032x}", xxh3_128(&bytes));
        self.bucket.put(&format!("{block}/{name}"), bytes).await?;
        Ok(name)
    }

    /// Deletes the backups of these times, and the blocks that no other has.
    pub async fn remove(&self, times: &BTreeSet<i64>) -> Result {
        let (mut needed, mut released) = (BTreeSet::new(), BTreeSet::new());
        for manifest in self.manifests().await? {
            let ids = if times.contains(&manifest.time_ms) { &mut released } else { &mut needed };
            ids.extend(manifest.blocks.into_keys());
        }
        for time_ms in times {
            self.bucket.delete(&manifest_path(*time_ms)).await?;
        }
        // A backup that runs beside this one may need a block that no manifest names yet.
        let settled_ms = SystemClock::shared().now_ms() - UNNAMED_KEPT_MS;
        let mut unnamed: BTreeMap<BlockId, bool> = BTreeMap::new();
        for (path, _, changed_ms) in self.bucket.objects("").await? {
            let id = path.split('/').next().filter(|id| !needed.contains(*id)).and_then(|id| id.parse().ok());
            if let Some(id) = id {
                *unnamed.entry(id).or_insert(true) &=
                    changed_ms < settled_ms || released.contains(&id.to_string());
            }
        }
        unnamed.retain(|_, is_settled| *is_settled);
        let deletions = Vec::from_iter(unnamed.into_keys().map(|id| delete_block(&self.bucket, id)));
        stream::iter(deletions).buffer_unordered(REQUESTS_AT_ONCE).try_collect::<()>().await?;
        Ok(())
    }
}

/// Whether the files of a backup are those that a node has listed. `meta.json` is uploaded last, and may be worded anew.
pub(super) fn is_stored(stored: Option<&StoredBlock>, listed: &BTreeMap<String, u64>) -> bool {
    let mut data =
        listed.iter().filter(|(file, _)| *file == "index" || file.starts_with("chunks/")).peekable();
    data.peek().is_some()
        && stored.is_some_and(|stored| {
            stored.sizes.contains_key(META) && data.all(|(file, bytes)| stored.sizes.get(file) == Some(bytes))
        })
}
