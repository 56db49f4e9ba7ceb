//! Uploads the blocks of the Prometheus to the bucket, like Thanos' shipper.
//!
//! The data directory is scanned every `EVERY`. A new block is first hard-linked into `thanos/upload/<ULID>`,
//! so that the Prometheus may delete it meanwhile. It gets a `thanos` section with the external labels that
//! its samples have (`label_history`), and is uploaded with meta.json last. A block that `thanos.shipper.json`
//! lists is never uploaded again, because a compactor may have deleted it from the bucket. For any other the
//! shipper checks the bucket, and repeats an interrupted upload. Blocks without samples and blocks that cannot
//! be opened are skipped, and compacted blocks too unless a flag includes them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use koios_block::meta::ThanosMeta;
use koios_block::{Block, BlockEntry, BlockMeta, list_blocks};
use koios_model::timestamp::rfc3339;
use koios_model::{BlockId, Clock, Labels};
use koios_objstore::{Bucket, block_transfer};
use koios_tsdb::prometheus_import::import_block;
use serde::{Deserialize, Serialize};

use super::SidecarArgs;
use super::prometheus_watcher::PrometheusWatcher;
use super::uploaded_blocks::UploadedBlocks;

/// Interval between two scans of the directory.
const EVERY: Duration = Duration::from_secs(5);
/// Directory for the linked blocks, below the data directory.
const STAGING: &str = "thanos/upload";
/// Value of `source` in the `thanos` section.
const MADE_BY: &str = "sidecar";

/// Format of `thanos.shipper.json`.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ShipperMeta {
    version: u32,
    /// Thanos writes `null` for none.
    uploaded: Option<Vec<String>>,
}

/// Uploads blocks.
pub struct Shipper {
    dir: PathBuf,
    ledger: PathBuf,
    compacted: bool,
    bucket: Bucket,
    watch: Arc<PrometheusWatcher>,
    uploaded: Arc<UploadedBlocks>,
    clock: Arc<dyn Clock>,
    /// Blocks that were uploaded, as far as is known.
    done: BTreeSet<BlockId>,
    /// Corrupted blocks. Each one is logged once.
    damaged: BTreeSet<BlockId>,
}

impl Shipper {
    /// Creates the shipper without uploading anything.
    ///
    /// # Errors
    /// The directory does not exist, or the file name contains a path.
    pub fn new(
        dir: PathBuf,
        args: &SidecarArgs,
        bucket: Bucket,
        (watch, uploaded): (Arc<PrometheusWatcher>, Arc<UploadedBlocks>),
        clock: Arc<dyn Clock>,
    ) -> Result<Self, String> {
        let name = &args.shipper_meta_file_name;
        if name.is_empty() || Path::new(name).components().count() != 1 || name.contains("..") {
            return Err(format!(
                "--shipper.meta-file-name: {name:?} is not a valid file name. Omit the flag to use the default"
            ));
        }
        if !dir.is_dir() {
            let shown = dir.display();
            return Err(format!(
                "--prometheus.data-dir: {shown} is not a directory. Set the data directory of the Prometheus"
            ));
        }
        let (ledger, compacted) = (dir.join(name), args.shipper_upload_compacted);
        let done = read_ledger(&ledger);
        Ok(Self { dir, ledger, compacted, bucket, watch, uploaded, clock, done, damaged: BTreeSet::new() })
    }

    /// Uploads until the runtime ends.
    pub async fn run(mut self) {
        loop {
            let (uploaded, dir) = (self.uploaded.clone(), self.dir.clone());
            let _ = tokio::task::spawn_blocking(move || uploaded.scan(&dir)).await;
            let known = self.watch.state();
            if let (Some(external), None) = (known.external, known.no_upload) {
                match self.upload_new(&external).await {
                    Ok(0) => {}
                    Ok(blocks) => {
                        tracing::info!(blocks, "uploaded blocks of the Prometheus")
                    }
                    Err(why) => tracing::warn!(err = why, "upload of Prometheus blocks failed, will retry"),
                }
            }
            tokio::time::sleep(EVERY).await;
        }
    }

    /// Uploads new blocks and returns their number.
    async fn upload_new(&mut self, external: &Labels) -> Result<usize, String> {
        let found = list_blocks(&self.dir).map_err(|e| e.to_string())?;
        let ids: BTreeSet<BlockId> = found.iter().map(|b| b.id).collect();
        self.done.retain(|id| ids.contains(id));
        let (mut uploaded, mut failed) = (0, None);
        for block in found {
            if self.done.contains(&block.id) {
                continue;
            }
            // A failed block does not stop the others.
            match self.upload_block(&block, external).await {
                Ok(brought) => uploaded += usize::from(brought),
                Err(why) => failed = Some(format!("block {}: {why}", block.id)),
            }
        }
        self.write_ledger()?;
        failed.map_or(Ok(uploaded), Err)
    }

    async fn upload_block(&mut self, block: &BlockEntry, external: &Labels) -> Result<bool, String> {
        let Ok(meta) = BlockMeta::read(&block.path) else {
            return Ok(false); // It is being written, or deleted.
        };
        if meta.stats.num_samples == 0 || (meta.compaction.level > 1 && !self.compacted) {
            return Ok(false);
        }
        if self.bucket.get(&format!("{}/{}", block.id, block_transfer::META)).await.is_ok() {
            self.done.insert(block.id);
            return Ok(false);
        }
        let labels = self.uploaded.begin_upload(&meta, external);
        let (thanos, staging) = (self.section(&labels), self.dir.join(STAGING));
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
        let put = block_transfer::upload_block(&self.bucket, &dir, block.id).await.map_err(|e| e.to_string());
        let removed = std::fs::remove_dir_all(&dir).map_err(|e| format!("{}: {e}", dir.display()));
        put?;
        self.done.insert(block.id);
        removed?;
        Ok(true)
    }

    fn section(&self, external: &Labels) -> ThanosMeta {
        let labels = external.iter().map(|(n, v)| (n.to_owned(), v.to_owned())).collect();
        let mut thanos =
            ThanosMeta { version: 1, labels, source: MADE_BY.to_owned(), ..ThanosMeta::default() };
        thanos.other.insert("upload_time".to_owned(), rfc3339(self.clock.now_ms()).into());
        thanos
    }

    /// Writes the list of uploaded blocks to the data directory.
    fn write_ledger(&self) -> Result<(), String> {
        let ledger =
            ShipperMeta { version: 1, uploaded: Some(self.done.iter().map(BlockId::to_string).collect()) };
        let mut bytes = serde_json::to_vec_pretty(&ledger).expect("BUG: a ledger is always valid JSON");
        bytes.push(b'\n');
        if std::fs::read(&self.ledger).is_ok_and(|now| now == bytes) {
            return Ok(());
        }
        let tmp = self.ledger.with_extension("tmp");
        let write = || -> std::io::Result<()> {
            std::fs::write(&tmp, &bytes)?;
            std::fs::File::open(&tmp)?.sync_all()?;
            std::fs::rename(&tmp, &self.ledger)
        };
        write().map_err(|e| format!("{}: {e}", self.ledger.display()))
    }
}

/// The blocks that an earlier sidecar has uploaded; none if its list is missing or damaged.
fn read_ledger(file: &Path) -> BTreeSet<BlockId> {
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
