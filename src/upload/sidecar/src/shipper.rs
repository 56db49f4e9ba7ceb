//! Uploads the blocks of the Prometheus to the bucket, like Thanos' shipper.
//!
//! Each round scans the data directory. A new block is first hard-linked into `thanos/upload/<ULID>`,
//! so that the Prometheus may delete it meanwhile (`staged_blocks`). It gets a `thanos` section with the external labels that
//! its samples have (`label_history`), and is uploaded with meta.json last. A block that `thanos.shipper.json`
//! lists is never uploaded again, because a compactor may have deleted it from the bucket. For any other the
//! shipper checks the bucket, and repeats an interrupted upload. Blocks without samples and blocks that cannot
//! be opened are skipped, and compacted blocks too unless a flag includes them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_block::meta::ThanosMeta;
use koios_block::{BlockEntry, BlockMeta, list_blocks};
use koios_model::atomic_file::AtomicFile;
use koios_model::timestamp::rfc3339;
use koios_model::{BlockId, Clock, ErrorCode, HasErrorCode, Labels};
use koios_objstore::Bucket;
use koios_runtime::disk::blocking;
use koios_store::block_import::{BlockSource, Check, ImportTarget, Labelling, import_block};
use serde::{Deserialize, Serialize};

use super::SidecarError;
use super::prometheus_watcher::PrometheusWatcher;
use super::staged_blocks;
use super::uploaded_blocks::UploadedBlocks;

/// Value of `source` in the `thanos` section.
const SOURCE: &str = "sidecar";

/// Format of `thanos.shipper.json`.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ShipperMeta {
    version: u32,
    /// Thanos writes `null` for none.
    uploaded: Option<Vec<String>>,
}

/// What a shipper needs. A new shipper can be made from a clone after a panic.
#[derive(Clone)]
pub struct ShipperSetup {
    /// Data directory of the Prometheus.
    pub(crate) dir: PathBuf,
    /// The file that lists the uploaded blocks.
    pub(crate) meta_file: PathBuf,
    pub(crate) uploads_compacted: bool,
    pub(crate) bucket: Bucket,
    pub(crate) watcher: Arc<PrometheusWatcher>,
    pub(crate) uploaded: Arc<UploadedBlocks>,
    pub(crate) clock: Arc<dyn Clock>,
}

/// Uploads blocks. Only one shipper at a time may work on a data directory.
pub struct Shipper {
    setup: ShipperSetup,
    /// Blocks that were uploaded, as far as is known.
    done: BTreeSet<BlockId>,
    failure: Option<String>,
}

/// The result of one round. A failed block does not stop the others.
#[derive(Default)]
struct Round {
    uploaded: usize,
    failure: Option<String>,
}

impl Round {
    fn add(&mut self, id: BlockId, uploaded: Result<bool, String>) {
        match uploaded {
            Ok(is_new) => self.uploaded += usize::from(is_new),
            Err(why) => self.failure = Some(format!("block {id}: {why}")),
        }
    }
}

/// The path of the list of uploaded blocks. Checks that `name` is only a name and that `dir` is no file. The
/// Prometheus may make the directory later.
pub(crate) fn meta_file(dir: &Path, name: &str) -> Result<PathBuf, SidecarError> {
    if name.is_empty() || Path::new(name).components().count() != 1 || name.contains("..") {
        return Err(SidecarError::MetaFileName(name.to_owned()));
    }
    if dir.is_file() {
        return Err(SidecarError::DataDir(dir.to_owned()));
    }
    Ok(dir.join(name))
}

impl Shipper {
    /// Reads and uploads nothing yet.
    pub fn new(setup: ShipperSetup) -> Self {
        Self { setup, done: BTreeSet::new(), failure: None }
    }

    /// Why blocks do not reach the bucket, as of the last round.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Scans the data directory and uploads its new blocks. A failure is logged, and the next call tries again.
    ///
    /// Returns whether there are new blocks in the bucket.
    pub async fn ship(&mut self) -> bool {
        let ShipperSetup { uploaded, dir, .. } = self.setup.clone();
        let scan = move || {
            uploaded.scan(&dir);
            staged_blocks::list(&dir)
        };
        let links = tokio::task::spawn_blocking(scan).await.unwrap_or_default();
        let state = self.setup.watcher.state();
        let mut round = Round::default();
        // In each round, because the volume may be mounted after the start.
        let listed = blocking(|| read_meta_file(&self.setup.meta_file));
        self.done.extend(listed.iter().flatten());
        for link in &links {
            let finished = self.finish_link(link, state.external.as_ref()).await;
            round.add(link.id, finished);
        }
        if !blocking(|| self.setup.dir.is_dir()) {
            // Only a Prometheus that runs must have made its directory.
            let why = || format!("{} does not exist. Check --prometheus.data-dir", self.setup.dir.display());
            round.failure = state.unavailable.is_none().then(why);
        } else if let (Some(external), None) = (state.external, state.no_upload) {
            if listed.is_none() {
                tracing::warn!(
                    file = %self.setup.meta_file.display(),
                    "cannot read the list of uploaded blocks; all blocks that the bucket lacks are uploaded"
                );
            }
            let result = self.upload_new(&external, &mut round).await;
            round.failure = round.failure.or(result.err());
        }
        koios_telemetry::log_state!(round.failure.as_ref(), "upload of Prometheus blocks failed, will retry");
        if round.uploaded > 0 {
            tracing::info!(blocks = round.uploaded, "uploaded blocks of the Prometheus");
        }
        self.failure = round.failure;
        round.uploaded > 0
    }

    /// Removes a link whose block is in the bucket, and uploads one whose block the Prometheus has deleted. Returns
    /// whether it has uploaded.
    async fn finish_link(&mut self, link: &BlockEntry, external: Option<&Labels>) -> Result<bool, String> {
        if self.is_in_bucket(link.id).await {
            return remove_link(&link.path).map(|()| false);
        }
        if !blocking(|| staged_blocks::is_orphan(&self.setup.dir, link)) {
            return Ok(false);
        }
        let Some(meta) = blocking(|| staged_blocks::whole_meta(link)).map_err(|e| e.to_string())? else {
            return Ok(false);
        };
        match (meta.thanos, external) {
            (Some(_), _) => self.upload_link(&link.path, Labelling::Keep).await,
            // Thanos adds the labels after it has made the link.
            (None, Some(external)) => {
                self.upload_link(&link.path, Labelling::Producer(&self.section(external))).await
            }
            (None, None) => Ok(false),
        }
    }

    async fn is_in_bucket(&mut self, id: BlockId) -> bool {
        if !self.done.contains(&id)
            && ImportTarget::Plain(&self.setup.bucket).has_block(id).await.unwrap_or(false)
        {
            self.done.insert(id);
        }
        self.done.contains(&id)
    }

    async fn upload_new(&mut self, external: &Labels, round: &mut Round) -> Result<(), String> {
        let found = blocking(|| list_blocks(&self.setup.dir)).map_err(|e| e.to_string())?;
        let ids: BTreeSet<BlockId> = found.iter().map(|b| b.id).collect();
        self.done.retain(|id| ids.contains(id));
        for block in found {
            if !self.done.contains(&block.id) {
                let uploaded = self.upload_block(&block, external).await;
                round.add(block.id, uploaded);
            }
        }
        blocking(|| self.write_meta_file())
    }

    async fn upload_block(&mut self, block: &BlockEntry, external: &Labels) -> Result<bool, String> {
        let meta = match blocking(|| BlockMeta::read(&block.path)) {
            // The block is being written or deleted.
            Err(why) if why.code() == ErrorCode::NotFound => return Ok(false),
            meta => meta.map_err(|why| why.to_string())?,
        };
        if meta.stats.num_samples == 0 || (meta.compaction.level > 1 && !self.setup.uploads_compacted) {
            return Ok(false);
        }
        if self.is_in_bucket(block.id).await {
            return Ok(false);
        }
        let labels = self.setup.uploaded.begin_upload(&meta, external);
        match staged_blocks::stage(&self.setup.dir, block, &self.section(&labels)).await {
            Ok(link) => self.upload_link(&link, Labelling::Keep).await,
            Err(_) if !blocking(|| block.path.exists()) => Ok(false),
            Err(why) => Err(why.to_string()),
        }
    }

    async fn upload_link(&mut self, link: &Path, labelling: Labelling<'_>) -> Result<bool, String> {
        let (source, target) =
            (BlockSource::Directory(link, Check::Index), ImportTarget::Plain(&self.setup.bucket));
        self.done.insert(import_block(source, labelling, target).await.map_err(|e| e.to_string())?);
        remove_link(link).map(|()| true)
    }

    fn section(&self, external: &Labels) -> ThanosMeta {
        let labels = external.iter().map(|(n, v)| (n.to_owned(), v.to_owned())).collect();
        let mut thanos =
            ThanosMeta { version: 1, labels, source: SOURCE.to_owned(), ..ThanosMeta::default() };
        thanos.other.insert("upload_time".to_owned(), rfc3339(self.setup.clock.now_ms()).into());
        thanos
    }

    /// Writes the list of uploaded blocks to the data directory.
    fn write_meta_file(&self) -> Result<(), String> {
        let meta =
            ShipperMeta { version: 1, uploaded: Some(self.done.iter().map(BlockId::to_string).collect()) };
        let mut bytes = serde_json::to_vec_pretty(&meta).expect("BUG: the list is always valid JSON");
        bytes.push(b'\n');
        let path = &self.setup.meta_file;
        if std::fs::read(path).is_ok_and(|now| now == bytes) {
            return Ok(());
        }
        let file = AtomicFile::new(path).temporary(path.with_extension("tmp"));
        file.write(&bytes).map_err(|e| e.to_string())
    }
}

/// The blocks that this or an earlier sidecar has uploaded. `None` if the list is damaged.
fn read_meta_file(file: &Path) -> Option<Vec<BlockId>> {
    match std::fs::read(file).map(|bytes| serde_json::from_slice(&bytes)) {
        Ok(Ok(ShipperMeta { version: 1, uploaded })) => {
            Some(uploaded.iter().flatten().filter_map(|id| id.parse().ok()).collect())
        }
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Some(Vec::new()),
        _ => None,
    }
}

fn remove_link(link: &Path) -> Result<(), String> {
    blocking(|| std::fs::remove_dir_all(link)).map_err(|e| format!("{}: {e}", link.display()))
}
