//! `koios restore`: compares the chosen samples of a backup with a cluster, and sends those that it lacks as new blocks.
//!
//! Nothing in the cluster is removed, and nothing is remembered between two runs.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use futures::{StreamExt, stream};
use koios_block::{Block, BlockMeta};
use koios_compact::Extraction;
use koios_compact::series_holdings::BlockComparison;
use koios_model::timestamp::rfc3339;
use koios_model::{BlockId, SystemClock, TimeRange};
use koios_objstore::block_transfer::block_files;
use koios_store::block_import::backup_list::{CompareRequest, PIECE_BYTES, RESTORE_PATH, RestoreTarget};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::cluster::{Cluster, HttpCluster, compare_next, damaged};
use super::contents::{Contents, extraction_of};
use crate::import::wait_for_copies;
use crate::{Reporter, Result, Selection, ServerAddress, TransferError};

/// Where a restore puts the samples.
pub enum RestoreTo {
    /// A running cluster, through any of its nodes.
    Cluster(Box<ServerAddress>),
    /// A directory for Prometheus.
    Directory(PathBuf),
}

/// What `koios restore` is asked to do.
pub struct Restore {
    /// The source.
    pub contents: Contents,
    /// Which series and times.
    pub selection: Selection,
    /// Only this tenant.
    pub tenant: Option<String>,
    /// Where they go.
    pub to: RestoreTo,
}

/// What a restore has done.
#[derive(Debug, Default)]
pub struct RestoreSummary {
    /// The time of the backup, milliseconds. `None` for a copy of a bucket or a snapshot.
    pub time_ms: Option<i64>,
    /// Number of blocks that were written.
    pub blocks: usize,
    /// Number of blocks whose selected samples the cluster had already.
    pub held_blocks: usize,
    /// Number of rule groups that the cluster had lacked.
    pub rule_groups: u64,
    /// One sentence for each part that was not restored.
    pub missing: Vec<String>,
}

impl RestoreSummary {
    /// Goes on without a block that is damaged or refused.
    pub(super) fn unless_skipped<T>(&mut self, outcome: Result<Option<T>>) -> Result<Option<T>> {
        match outcome {
            Err(why @ TransferError::Block { .. }) => {
                self.missing.push(why.to_string());
                Ok(None)
            }
            other => other,
        }
    }
}

impl Restore {
    /// Runs the restore.
    ///
    /// # Errors
    /// See `TransferError`. The same call goes on where this one has stopped.
    pub async fn run(self, reporter: &dyn Reporter) -> Result<RestoreSummary> {
        let Self { mut contents, selection, tenant, to } = self;
        selection.check()?;
        contents.narrow(&selection, tenant.as_deref())?;
        let time_ms = contents.manifest.time_ms;
        let mut summary = RestoreSummary {
            time_ms: Some(time_ms).filter(|ms| *ms != 0),
            missing: contents
                .manifest
                .missing
                .iter()
                .map(|what| format!("the backup is incomplete: {what}"))
                .collect(),
            ..RestoreSummary::default()
        };
        if let Some(other_ms) = contents.last_of_other_cluster().await {
            let last = rfc3339(other_ms);
            reporter.note(&format!(
                "this place also has backups of another cluster. For its last one, add --backup={last}"
            ));
        }
        let is_whole =
            selection.selectors.is_empty() && selection.range() == (i64::MIN, i64::MAX) && tenant.is_none();
        let extraction = Extraction {
            origin: format!("{time_ms} {} {tenant:?}", selection.identity()),
            range: selection.range(),
            selectors: if selection.selectors.is_empty() { vec![Vec::new()] } else { selection.selectors },
            rewrites: [].into(),
        };
        match to {
            RestoreTo::Directory(dir) => {
                super::prometheus::write(&contents, &extraction, &dir, &mut summary, reporter).await?;
            }
            RestoreTo::Cluster(address) => {
                let cluster = HttpCluster::new(*address, reporter);
                let RestoreTarget { node, rewrites } =
                    cluster.post(RESTORE_PATH, &[("step", "begin".to_owned())], Default::default()).await?;
                // The blocks of an earlier run may be there without some samples, so each run has its own ids.
                let origin = format!("{} {}", SystemClock::shared().now_ms(), std::process::id());
                let upload = Upload { cluster, node, contents: &contents };
                upload.blocks(&Extraction { origin, rewrites, ..extraction }, &mut summary).await?;
                if is_whole && contents.manifest.rules.is_object() {
                    summary.rule_groups = upload.post("rules", &contents.manifest.rules).await?;
                }
            }
        }
        Ok(summary)
    }
}

/// What has become of a block with selected samples.
#[derive(PartialEq, Eq)]
enum Outcome {
    Sent,
    Held,
}

fn may_share_samples(a: &BlockMeta, b: &BlockMeta) -> bool {
    let has_same_series =
        a.is_from_koios() || b.is_from_koios() || a.external_labels() == b.external_labels();
    has_same_series && a.min_time < b.max_time && b.min_time < a.max_time
}

struct Upload<'a> {
    cluster: HttpCluster<'a>,
    /// The node that takes the blocks.
    node: String,
    contents: &'a Contents,
}

impl Upload<'_> {
    async fn blocks(&self, extraction: &Extraction, summary: &mut RestoreSummary) -> Result {
        let reporter = self.cluster.reporter;
        let mut blocks = self.contents.blocks.clone();
        // Of two samples with one time only the first is sent, and queries prefer the lower slot.
        blocks.sort_by_key(|meta| meta.thanos.as_ref().and_then(|thanos| thanos.slot()).unwrap_or_default());
        reporter.begin("restoring", Some(blocks.len() as u64), 0);
        let mut sent: Option<TimeRange> = None;
        // One block is prepared while the node verifies the one before.
        let restore = async |meta| (meta, self.block(meta, extraction).await);
        let runs = stream::iter(blocks.chunk_by(|a, b| !may_share_samples(a, b)));
        let outcomes = runs.flat_map(|run| stream::iter(run).map(|meta| restore(&**meta)).buffered(2));
        let mut outcomes = std::pin::pin!(outcomes.enumerate());
        while let Some((done, (meta, outcome))) = outcomes.next().await {
            reporter.advance(done as u64 + 1, format!("at {}", rfc3339(meta.min_time)));
            let outcome = summary.unless_skipped(outcome)?;
            summary.held_blocks += usize::from(outcome == Some(Outcome::Held));
            if outcome == Some(Outcome::Sent) {
                summary.blocks += 1;
                let from = meta.min_time.max(extraction.range.0);
                let until = meta.max_time.min(extraction.range.1);
                let times = sent.get_or_insert(TimeRange { from, until });
                (times.from, times.until) = (times.from.min(from), times.until.max(until));
            }
        }
        if let Some(range) = sent {
            for warning in wait_for_copies(&self.cluster.server, range, reporter).await {
                reporter.note(&format!("warning: {warning}"));
            }
        }
        Ok(())
    }

    /// `None` if it has no selected samples.
    async fn block(&self, source: &BlockMeta, all: &Extraction) -> Result<Option<Outcome>> {
        let Some(extraction) = extraction_of(source, all) else { return Ok(None) };
        let scratch = tempfile::tempdir().map_err(TransferError::io("the temporary directory"))?;
        let mut block = self.contents.open(source, scratch.path()).await?;
        extraction.select(&mut block).map_err(damaged(source.ulid))?;
        let mut request = CompareRequest { block: source.clone(), batch: None };
        let outlook = self.cluster.compare(&request).await?;
        if outlook.has_time {
            let (mut comparison, mut is_selected) =
                (BlockComparison::new(block).map_err(damaged(source.ulid))?, false);
            while compare_next(&self.cluster, &mut request, &mut comparison).await? {
                is_selected = true;
            }
            if !comparison.lacks_any {
                return Ok(is_selected.then_some(Outcome::Held));
            }
            block = comparison.finish();
        }
        self.send_block(block, &extraction, outlook.has_expired, scratch.path()).await
    }

    async fn send_block(
        &self,
        block: Block,
        extraction: &Extraction,
        has_expired: bool,
        scratch: &Path,
    ) -> Result<Option<Outcome>> {
        let source = block.meta().ulid;
        let (extraction, parent) = (extraction.clone(), scratch.to_owned());
        let made = tokio::task::spawn_blocking(move || extraction.write(block, &parent)).await;
        let Some(made) = made.map_err(damaged(source))?.map_err(damaged(source))? else { return Ok(None) };
        let refused = |why: &str| {
            let (first, last) = (rfc3339(made.min_time), rfc3339(made.max_time));
            TransferError::Block {
                id: source,
                why: format!("the node refuses {first} to {last}, because {why}"),
            }
        };
        if has_expired {
            return Err(refused("its retention would delete these samples. Raise the retention first"));
        }
        let (id, dir) = (made.ulid, scratch.join(made.ulid.to_string()));
        let mut files = BTreeMap::new();
        for file in block_files(&dir)? {
            let size = dir.join(&file).metadata().map_err(TransferError::io(file.display()))?.len();
            files.insert(file.display().to_string(), size);
        }
        let offer = json!({ "block": id.to_string(), "bytes": files.values().sum::<u64>(), "max_time": made.max_time });
        let state: Value = self.post("offer", &offer).await?;
        if let Some(why) = state["refused"].as_str().filter(|why| !why.is_empty()) {
            return Err(refused(why));
        }
        for (file, size) in &files {
            self.file(id, file, *size, &dir.join(file)).await?;
        }
        self.post("end", &json!({ "block": id.to_string(), "files": files }))
            .await
            .map(|()| Some(Outcome::Sent))
    }

    async fn file(&self, block: BlockId, file: &str, size: u64, path: &Path) -> Result {
        let input = std::fs::File::open(path).map_err(TransferError::io(path.display()))?;
        for offset in (0..size.max(1)).step_by(PIECE_BYTES as usize) {
            let mut bytes = vec![0; PIECE_BYTES.min(size - offset) as usize];
            input.read_exact_at(&mut bytes, offset).map_err(TransferError::io(path.display()))?;
            let params = [
                ("step", "piece".to_owned()),
                ("node", self.node.clone()),
                ("block", block.to_string()),
                ("file", file.to_owned()),
                ("offset", offset.to_string()),
            ];
            self.cluster.post::<()>(RESTORE_PATH, &params, bytes.into()).await?;
        }
        Ok(())
    }

    async fn post<T: DeserializeOwned>(&self, step: &str, body: &Value) -> Result<T> {
        let params = [("step", step.to_owned()), ("node", self.node.clone())];
        self.cluster.post(RESTORE_PATH, &params, body.to_string().into()).await
    }
}
