//! The bucket of a node from its start on: opened at once, or later when it is away.
//!
//! `memory` decides which bucket must be there, `former` handles the blocks in earlier ones. A node never
//! waits long for its bucket. Until it is open, samples stay in the head and the WAL, and the status page
//! says what is wrong. Only a wrong configuration and the bucket of another cluster end the start.

pub mod accept_command;
pub mod former;
pub mod memory;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use koios_actors::store::CatalogueHandle;
use koios_cluster::Gossip;
use koios_model::{BlockId, Clock};
use koios_objstore::{Bucket, BucketAccess, ConnectOptions, ObjstoreError};
use koios_store::{BucketIssue, BucketNotice, bucket_of_cache_file, recall_blocks};
use tokio::runtime::Handle;

use self::memory::{BucketChoice, BucketMemory, KnownBucket};
use crate::settings::Settings;

/// How long the start waits for the bucket.
const FIRST_PATIENCE: Duration = Duration::from_secs(4);
/// Time limit for a later attempt.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Time between checks that the identity is still in the bucket. In a directory a check costs nothing.
const IDENTITY_INTERVAL: Duration = Duration::from_secs(30);
const LOCAL_IDENTITY_INTERVAL: Duration = Duration::from_secs(2);
/// Time between renewals of the identity. Lifecycle rules count in days.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3600);
/// File with the list of known blocks, below the storage path.
pub const KNOWN_BLOCKS: &str = "known-blocks";

/// The bucket of this start, open or not.
pub struct NodeBucket {
    pub bucket: Bucket,
    choice: BucketChoice,
    configured: KnownBucket,
    how: ConnectOptions,
}

/// Prepares the bucket and opens it, unless that takes long or fails.
///
/// # Errors
/// A wrong configuration, or a bucket of another cluster.
pub async fn open(settings: &Settings, clock: &dyn Clock, net: &Handle) -> Result<NodeBucket, String> {
    let storage = &settings.args.storage_path;
    let configured = configured(settings);
    let choice = remembered(storage, &configured).choose(&configured, memory::acceptance(storage));
    if choice.changed {
        forget_state_of_last(storage);
    }
    former::sort_lists(storage, &choice);
    let fresh_id = BlockId::from_parts(
        clock.now_ms().max(0) as u64,
        u128::from(clock.mono_ns()) << 32 | u128::from(std::process::id()),
    );
    let cluster = (!settings.own_bucket).then(|| settings.ring.cluster().to_owned());
    let how = ConnectOptions { fresh_id, may_create: choice.may_create, cluster };
    let bucket = Bucket::closed(settings.bucket.clone(), &choice.known_id);
    recall_blocks(&storage.join(KNOWN_BLOCKS), &bucket);
    let (opening, options) = (bucket.clone(), how.clone());
    let attempt = async move { tokio::time::timeout(FIRST_PATIENCE, opening.connect(&options)).await };
    match net.spawn(attempt).await.map_err(|e| e.to_string())? {
        Ok(Err(e)) if is_wrong_configuration(&e) => return Err(format!("cannot open the bucket: {e}")),
        Ok(Err(e)) => tracing::warn!(err = %e, "the bucket is not available yet; starting without it"),
        Err(_) => tracing::warn!("the bucket does not respond; starting without it"),
        Ok(Ok(())) => {}
    }
    let opened = NodeBucket { bucket, choice, configured, how };
    opened.remember(storage)?;
    Ok(opened)
}

fn is_wrong_configuration(e: &ObjstoreError) -> bool {
    match e {
        ObjstoreError::OtherCluster { .. } | ObjstoreError::Config { .. } => true,
        // The settings of a client, or a file that they name.
        ObjstoreError::Store { op, .. } => *op == "open",
        ObjstoreError::Local { op, .. } => *op == "read",
        _ => false,
    }
}

/// The bucket of the configuration.
fn configured(settings: &Settings) -> KnownBucket {
    if settings.own_bucket {
        return KnownBucket { private: true, ..KnownBucket::default() };
    }
    let (yaml, base) = settings.bucket_yaml.clone().unwrap_or_default();
    let base = std::path::absolute(&base).unwrap_or(base);
    let (place, prefix) = (settings.bucket.place(), settings.bucket.prefix.clone());
    KnownBucket { place, prefix, yaml, base, ..KnownBucket::default() }
}

/// The notes of the last start. An earlier version only left the list of blocks, with the identity of their
/// bucket.
fn remembered(storage: &Path, configured: &KnownBucket) -> BucketMemory {
    let mut memory = BucketMemory::load(storage);
    if memory.current.is_none()
        && let Some(id) = bucket_of_cache_file(&storage.join(KNOWN_BLOCKS)).filter(|id| !id.is_empty())
    {
        let private = former::own_directory_id(storage).map_or(configured.private, |own| own == id);
        memory.current = Some(KnownBucket { id, private, ..KnownBucket::default() });
    }
    memory
}

/// Removes notes about the contents of the last bucket.
fn forget_state_of_last(storage: &Path) {
    // The blocks of recent cuts, and what the WAL archive has.
    for file in ["cluster/moved", "head/shipped.json"] {
        let _ = std::fs::remove_file(storage.join(file));
    }
}

impl NodeBucket {
    /// Buckets that may have blocks of this node.
    pub fn former(&self) -> &[KnownBucket] {
        &self.choice.former
    }

    /// Notes the identity of the bucket, once it is open.
    fn remember(&self, storage: &Path) -> Result<(), String> {
        if !self.bucket.has_identity() {
            return Ok(());
        }
        let current = KnownBucket { id: self.bucket.id().to_owned(), ..self.configured.clone() };
        let is_other = |k: &&KnownBucket| k.id != current.id;
        let former = self.choice.former.iter().filter(is_other).cloned().collect();
        let memory = BucketMemory { current: Some(current), former };
        if memory != BucketMemory::load(storage) {
            memory.save(storage)?;
        }
        memory::set_acceptance(storage, None)
    }

    /// Opens the bucket in the background, if that has not worked yet, and keeps its identity in it.
    pub fn follow(
        self: Arc<Self>,
        storage: &Path,
        gossip: &Arc<Gossip>,
        catalogue: &CatalogueHandle,
        net: &Handle,
    ) {
        net.spawn(self.clone().keep_identity());
        if self.bucket.access() == BucketAccess::Writable {
            return;
        }
        let (storage, gossip, catalogue) = (storage.to_path_buf(), gossip.clone(), catalogue.clone());
        net.spawn(async move {
            let mut pause = PAUSE_MIN;
            loop {
                let was = self.bucket.access();
                let connected = tokio::time::timeout(PATIENCE, self.bucket.connect(&self.how)).await;
                let connected = connected.unwrap_or_else(|_| {
                    Err(ObjstoreError::Closed(format!("no response within {} s", PATIENCE.as_secs())))
                });
                if self.bucket.access() > was {
                    gossip.update_record(|r| self.bucket.id().clone_into(&mut r.bucket));
                    tracing::info!(bucket = self.bucket.place(), "the bucket is available");
                    if let Err(why) = self.remember(&storage) {
                        tracing::warn!(err = why, "could not note which bucket this is");
                    }
                    let _ = catalogue.refresh().await;
                }
                let Err(e) = connected else { break };
                self.report_read_only(&catalogue, &e);
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
            catalogue.view.load().status().set(BucketIssue::Write, None);
        });
    }

    async fn keep_identity(self: Arc<Self>) {
        let interval = self.bucket.local_root().map_or(IDENTITY_INTERVAL, |_| LOCAL_IDENTITY_INTERVAL);
        let mut age = Duration::ZERO;
        loop {
            tokio::time::sleep(interval).await;
            age += interval;
            let renew = age >= RENEWAL_INTERVAL;
            // The catalogue and the uploader report a bucket that is away.
            if self.bucket.keep_identity(self.how.cluster.as_deref(), renew).await.is_ok() && renew {
                age = Duration::ZERO;
            }
        }
    }

    /// Reports a bucket that can be read but not written. The catalogue reports one that cannot be read.
    fn report_read_only(&self, catalogue: &CatalogueHandle, e: &ObjstoreError) {
        if self.bucket.access() == BucketAccess::Readable {
            let notice = BucketNotice {
                cause: format!("the bucket {} cannot be written: {e}", self.bucket.place()),
                advice:
                    "give this node the permission to write. Until then, its new samples stay in its memory \
                         and WAL"
                        .to_owned(),
            };
            catalogue.view.load().status().set(BucketIssue::Write, Some(notice));
        }
    }
}
