//! The bucket of a node from its start on: opened at once, or later when it is away.
//!
//! `known_buckets` decides which bucket must be there, `former_buckets` handles the blocks in earlier ones.
//! A node never waits long for its bucket. Until it is open, samples stay in the head and the WAL, and the status page
//! says what is wrong. Only a wrong configuration ends the start here.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::Gossip;
use koios_model::{BlockId, Clock};
use koios_node_storage::{CatalogueHandle, ListingRole, StorageError};
use koios_objstore::installation::FIRST_INSTALLATION;
use koios_objstore::{Bucket, BucketAccess, BucketConfig, ConnectOptions, ObjstoreError};
use koios_runtime::{Backoff, Tasks};
use koios_store::{BucketIssue, BucketNotice, bucket_of_cache_file, recall_blocks};
use tokio::runtime::Handle;

use crate::bucket_files::{KNOWN_BLOCKS, own_directory_id, sort_lists};
use crate::known_buckets::{self, BucketChoice, KnownBucket, KnownBuckets};

/// How long the start waits for the bucket.
const FIRST_TIMEOUT: Duration = Duration::from_secs(4);
/// Time limit for a later attempt.
const TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Time between checks that the identity is still in the bucket. In an object store only the lister
/// checks; in a directory a check costs nothing.
const IDENTITY_INTERVAL: Duration = Duration::from_secs(30);
const LOCAL_IDENTITY_INTERVAL: Duration = Duration::from_secs(2);
/// Time between renewals of the identity. Lifecycle rules count in days.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3600);

/// The bucket as the operator configured it.
pub struct NodeBucketSetup {
    /// The storage directory of the node.
    pub storage: PathBuf,
    /// The object store or directory.
    pub config: BucketConfig,
    /// The configuration as text, and the start of relative paths in it.
    pub yaml: Option<(String, PathBuf)>,
    /// Whether the bucket belongs to this node alone.
    pub is_private: bool,
    /// Name of the cluster, if this node stores samples in a shared bucket.
    pub cluster: Option<String>,
}

/// The bucket of this start, open or not.
pub struct NodeBucket {
    /// Refuses requests until it is open.
    pub bucket: Bucket,
    storage: PathBuf,
    choice: BucketChoice,
    configured: KnownBucket,
    options: ConnectOptions,
    cluster: Option<String>,
}

fn is_wrong_configuration(e: &ObjstoreError) -> bool {
    match e {
        ObjstoreError::Config { .. } => true,
        // The settings of a client, or a file that they name.
        ObjstoreError::Store { op, .. } => *op == "open",
        ObjstoreError::Local { op, .. } => *op == "read",
        _ => false,
    }
}

/// The bucket of the configuration.
fn configured(setup: &NodeBucketSetup) -> KnownBucket {
    if setup.is_private {
        return KnownBucket { private: true, ..KnownBucket::default() };
    }
    let (yaml, base) = setup.yaml.clone().unwrap_or_default();
    let base = std::path::absolute(&base).unwrap_or(base);
    let (location, prefix) = (setup.config.location(), setup.config.prefix.clone());
    KnownBucket { location, prefix, yaml, base, ..KnownBucket::default() }
}

/// The notes of the last start. If they are lost, the list of blocks still has the identity of its bucket, so that a directory
/// that is not mounted does not become a new one.
fn remembered(storage: &Path, configured: &KnownBucket) -> KnownBuckets {
    let mut buckets = KnownBuckets::load(storage);
    if buckets.current.is_none()
        && let Some(id) = bucket_of_cache_file(&storage.join(KNOWN_BLOCKS)).filter(|id| !id.is_empty())
    {
        let private = own_directory_id(storage).map_or(configured.private, |own| own == id);
        let place = if private == configured.private { configured.clone() } else { KnownBucket::default() };
        buckets.current = Some(KnownBucket { id, private, ..place });
    }
    buckets
}

/// Removes notes about the contents of the last bucket.
fn forget_state_of_last(storage: &Path) {
    // The blocks of recent cuts, and what the WAL archive has.
    for file in ["cluster/moved", "cluster/archives-complete", "head/shipped.json"] {
        let _ = std::fs::remove_file(storage.join(file));
    }
}

impl NodeBucket {
    /// Prepares the bucket and opens it, unless that takes long or fails.
    ///
    /// # Errors
    /// A wrong configuration.
    pub async fn open(setup: NodeBucketSetup, clock: &dyn Clock, net: &Handle) -> Result<Self, StorageError> {
        let mut configured = configured(&setup);
        let NodeBucketSetup { storage, config, cluster, .. } = setup;
        let buckets = remembered(&storage, &configured);
        let choice = buckets.choose(&configured, known_buckets::acceptance(&storage));
        configured.has_installations =
            choice.changed || buckets.current.is_none_or(|last| last.has_installations);
        if choice.changed {
            forget_state_of_last(&storage);
        }
        sort_lists(&storage, &choice);
        let fresh_id = BlockId::from_parts(
            clock.now_ms().max(0) as u64,
            u128::from(clock.mono_ns()) << 32 | u128::from(std::process::id()),
        );
        let options = ConnectOptions { fresh_id, may_create: choice.may_create };
        let installation = configured.private.then_some(FIRST_INSTALLATION);
        let bucket = Bucket::closed(config, &choice.known_id).for_installation(installation);
        recall_blocks(&storage.join(KNOWN_BLOCKS), &bucket);
        let opened =
            Self { bucket: bucket.clone(), storage, choice, configured, options: options.clone(), cluster };
        let attempt = async move { tokio::time::timeout(FIRST_TIMEOUT, bucket.connect(&options)).await };
        match net.spawn(attempt).await? {
            Ok(Err(e)) if is_wrong_configuration(&e) => {
                return Err(StorageError::context("cannot open the bucket", e));
            }
            Ok(Err(e)) => tracing::warn!(err = %e, "the bucket is not available yet; starting without it"),
            Err(_) => tracing::warn!("the bucket does not respond; starting without it"),
            Ok(Ok(())) => {}
        }
        opened.remember()?;
        opened.remove_unfinished_blocks();
        Ok(opened)
    }

    /// Deletes the remains of interrupted writes and deletions. Only before anything writes to the bucket: a block that
    /// is being copied into it looks the same.
    fn remove_unfinished_blocks(&self) {
        match self.bucket.local_root().filter(|_| self.configured.private).map(koios_block::remove_leftovers)
        {
            None | Some(Ok(0)) => {}
            Some(Ok(directories)) => tracing::info!(directories, "deleted unfinished blocks of the last run"),
            Some(Err(e)) => {
                tracing::warn!(err = %e, "unfinished blocks of the last run stay until the next start")
            }
        }
    }

    /// Buckets that may have blocks of this node.
    pub fn former(&self) -> &[KnownBucket] {
        &self.choice.former
    }

    /// Whether this node used the bucket before that had records of installations.
    pub fn was_used_without_installations(&self) -> bool {
        !self.configured.has_installations
    }

    /// Notes the identity of the bucket, once it is open.
    fn remember(&self) -> Result<(), StorageError> {
        if !self.bucket.has_identity() {
            return Ok(());
        }
        let current = KnownBucket { id: self.bucket.id().to_owned(), ..self.configured.clone() };
        let is_other = |k: &&KnownBucket| k.id != current.id;
        let former = self.choice.former.iter().filter(is_other).cloned().collect();
        let buckets = KnownBuckets { current: Some(current), former };
        if buckets != KnownBuckets::load(&self.storage) {
            buckets.save(&self.storage)?;
        }
        known_buckets::set_acceptance(&self.storage, None)
    }

    /// Opens the bucket in the background, if that has not worked yet, and keeps its identity in it.
    pub fn follow(self: &Arc<Self>, tasks: &Tasks, gossip: &Arc<Gossip>, catalogue: &CatalogueHandle) {
        let state = (self.clone(), catalogue.role.clone());
        tasks.supervise("bucket-identity", state, |(this, role)| this.keep_identity(role));
        let access = self.bucket.access();
        if access != BucketAccess::Writable {
            let state = (self.clone(), gossip.clone(), catalogue.clone());
            tasks.supervise("bucket-connect", state, move |(this, gossip, catalogue)| async move {
                this.connect_until_writable(access, &gossip, &catalogue).await;
            });
        }
    }

    /// Tells peers and the catalogue whenever the bucket allows more than `known`.
    async fn connect_until_writable(
        &self,
        mut known: BucketAccess,
        gossip: &Gossip,
        catalogue: &CatalogueHandle,
    ) {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            let connected = tokio::time::timeout(TIMEOUT, self.bucket.connect(&self.options)).await;
            let connected = connected.unwrap_or_else(|_| {
                Err(ObjstoreError::Closed(format!("no response within {} s", TIMEOUT.as_secs())))
            });
            if self.bucket.access() > known {
                gossip.update_record(|r| self.bucket.id().clone_into(&mut r.bucket));
                tracing::info!(bucket = self.bucket.location(), "the bucket is available");
                if let Err(why) = self.remember() {
                    tracing::warn!(err = %why, "could not note which bucket this is");
                }
                let _ = catalogue.refresh().await;
            }
            let Err(e) = connected else { break };
            self.report_read_only(catalogue, &e);
            backoff.wait().await;
            known = self.bucket.access();
        }
        catalogue.view.load().status().set(BucketIssue::Write, None);
    }

    async fn keep_identity(self: Arc<Self>, role: Arc<ListingRole>) {
        let interval = self.bucket.local_root().map_or(IDENTITY_INTERVAL, |_| LOCAL_IDENTITY_INTERVAL);
        let mut age = Duration::ZERO;
        loop {
            tokio::time::sleep(interval).await;
            age += interval;
            if !role.is_lister() && self.bucket.local_root().is_none() {
                continue;
            }
            let renew = age >= RENEWAL_INTERVAL;
            // The catalogue and the uploader report a bucket that is away.
            if self.bucket.keep_identity(self.cluster.as_deref(), renew).await.is_ok() && renew {
                age = Duration::ZERO;
            }
        }
    }

    /// Reports a bucket that can be read but not written. The catalogue reports one that cannot be read.
    fn report_read_only(&self, catalogue: &CatalogueHandle, e: &ObjstoreError) {
        if self.bucket.access() == BucketAccess::Readable {
            let notice = BucketNotice {
                cause: format!("the bucket {} cannot be written: {e}", self.bucket.location()),
                advice:
                    "give this node the permission to write. Until then, its new samples stay in its memory \
                         and WAL"
                        .to_owned(),
            };
            catalogue.view.load().status().set(BucketIssue::Write, Some(notice));
        }
    }
}
