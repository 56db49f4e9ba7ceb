//! Uploads the blocks of the Prometheus to the bucket, like Thanos' shipper.
//!
//! Each round scans the data directory. A new block is first hard-linked into `thanos/upload/<ULID>`,
//! so that the Prometheus may delete it meanwhile. It gets a `thanos` section with the external labels that
//! its samples have (`label_history`), and is uploaded with meta.json last. A block that `thanos.shipper.json`
//! lists is never uploaded again, because a compactor may have deleted it from the bucket. For any other the
//! shipper checks the bucket, and repeats an interrupted upload. Blocks without samples and blocks that cannot
//! be opened are skipped, and compacted blocks too unless a flag includes them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_block::meta::ThanosMeta;
use koios_block::{Block, BlockEntry, BlockMeta, list_blocks};
use koios_model::atomic_file::AtomicFile;
use koios_model::timestamp::rfc3339;
use koios_model::{BlockId, Clock, Labels};
use koios_objstore::{Bucket, block_transfer};
use koios_tsdb::prometheus_import::import_block;
use serde::{Deserialize, Serialize};

use super::SidecarError;
use super::prometheus_watcher::PrometheusWatcher;
use super::uploaded_blocks::UploadedBlocks;

/// Directory for the linked blocks, below the data directory.
const STAGING: &str = "thanos/upload";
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
    /// Corrupted blocks. Each one is logged once.
    damaged: BTreeSet<BlockId>,
}

/// The path of the list of uploaded blocks. Checks that `name` is only a name and that `dir` exists.
pub(crate) fn meta_file(dir: &Path, name: &str) -> Result<PathBuf, SidecarError> {
    if name.is_empty() || Path::new(name).components().count() != 1 || name.contains("..") {
        return Err(SidecarError::MetaFileName(name.to_owned()));
    }
    if !dir.is_dir() {
        return Err(SidecarError::DataDir(dir.to_owned()));
    }
    Ok(dir.join(name))
}

impl Shipper {
    /// Reads the list of uploaded blocks. Uploads nothing yet.
    pub fn open(setup: ShipperSetup) -> Self {
        Self { done: read_meta_file(&setup.meta_file), damaged: BTreeSet::new(), setup }
    }

    /// Scans the data directory and uploads its new blocks. A failure is logged, and the next call tries again.
    ///
    /// Returns whether there are new blocks in the bucket.
    pub async fn ship(&mut self) -> bool {
        let ShipperSetup { uploaded, dir, .. } = self.setup.clone();
        let _ = tokio::task::spawn_blocking(move || uploaded.scan(&dir)).await;
        let state = self.setup.watcher.state();
        if let (Some(external), None) = (state.external, state.no_upload) {
            match self.upload_new(&external).await {
                Ok(0) => {}
                Ok(blocks) => {
                    tracing::info!(blocks, "uploaded blocks of the Prometheus");
                    return true;
                }
                Err(why) => tracing::warn!(err = why, "upload of Prometheus blocks failed, will retry"),
            }
        }
        false
    }

    /// Uploads new blocks and returns their number.
    async fn upload_new(&mut self, external: &Labels) -> Result<usize, String> {
        let found = list_blocks(&self.setup.dir).map_err(|e| e.to_string())?;
        let ids: BTreeSet<BlockId> = found.iter().map(|b| b.id).collect();
        self.done.retain(|id| ids.contains(id));
        let (mut uploaded, mut failed) = (0, None);
        for block in found {
            if self.done.contains(&block.id) {
                continue;
            }
            // A failed block does not stop the others.
            match self.upload_block(&block, external).await {
                Ok(is_new) => uploaded += usize::from(is_new),
                Err(why) => failed = Some(format!("block {}: {why}", block.id)),
            }
        }
        self.write_meta_file()?;
        failed.map_or(Ok(uploaded), Err)
    }

    async fn upload_block(&mut self, block: &BlockEntry, external: &Labels) -> Result<bool, String> {
        let Ok(meta) = BlockMeta::read(&block.path) else {
            return Ok(false); // The block is being written or deleted.
        };
        if meta.stats.num_samples == 0 || (meta.compaction.level > 1 && !self.setup.uploads_compacted) {
            return Ok(false);
        }
        if self.setup.bucket.get(&format!("{}/{}", block.id, block_transfer::META)).await.is_ok() {
            self.done.insert(block.id);
            return Ok(false);
        }
        let labels = self.setup.uploaded.begin_upload(&meta, external);
        let thanos = self.section(&labels);
        let staging = self.setup.dir.join(STAGING);
        let linked = block.clone();
        let prepared = tokio::task::spawn_blocking(move || prepare(&linked, &staging, &thanos));
        let dir = match prepared.await.map_err(|e| e.to_string())? {
            Ok(dir) => dir,
            Err(_) if !block.path.exists() => return Ok(false),
            Err(why) => {
                if self.damaged.insert(block.id) {
                    tracing::error!(block = %block.id, err = why, "Prometheus block is corrupted and is not uploaded");
                }
                return Ok(false);
            }
        };
        let put =
            block_transfer::upload_block(&self.setup.bucket, &dir, block.id).await.map_err(|e| e.to_string());
        let removed = std::fs::remove_dir_all(&dir).map_err(|e| format!("{}: {e}", dir.display()));
        put?;
        self.done.insert(block.id);
        removed?;
        Ok(true)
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

/// The blocks that an earlier sidecar has uploaded; none if its list is missing or damaged.
fn read_meta_file(file: &Path) -> BTreeSet<BlockId> {
    match std::fs::read(file).map(|bytes| serde_json::from_slice(&bytes)) {
        Ok(Ok(ShipperMeta { version: 1, uploaded })) => {
            uploaded.iter().flatten().filter_map(|id| id.parse().ok()).collect()
        }
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => BTreeSet::new(),
        _ => {
            tracing::warn!(
                file = %file.display(),
                "cannot read the list of uploaded blocks; all blocks that the bucket lacks are uploaded"
            );
            BTreeSet::new()
        }
    }
}

/// Checks that a block can be opened, and links it with the `thanos` section in its meta.json.
fn prepare(block: &BlockEntry, staging: &Path, thanos: &ThanosMeta) -> Result<PathBuf, String> {
    Block::open(&block.path).map_err(|e| e.to_string())?;
    std::fs::create_dir_all(staging).map_err(|e| format!("{}: {e}", staging.display()))?;
    import_block(block, staging, thanos).map_err(|e| e.to_string())
}
