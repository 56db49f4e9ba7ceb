//! `koios restore`: sends the chosen samples of a backup to a node, as new blocks. Nothing in the cluster is removed.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use koios_block::BlockMeta;
use koios_compact::Extraction;
use koios_model::timestamp::rfc3339;
use koios_model::{BlockId, TimeRange};
use koios_objstore::BucketConfig;
use koios_objstore::block_transfer::block_files;
use koios_store::block_import::backup_list::{PIECE_BYTES, RESTORE_PATH, RestoreTarget};
use reqwest::Method;
use serde_json::{Value, json};

use super::contents::Contents;
use crate::checkpoint::Checkpoint;
use crate::import::wait_for_copies;
use crate::server::{Server, retrying};
use crate::{Fault, Reporter, Result, Selection, ServerAddress, TransferError};

/// Where a restore puts the samples.
pub enum RestoreTo {
    /// A running cluster, through any of its nodes.
    Cluster(Box<ServerAddress>),
    /// A directory for Prometheus.
    Directory(PathBuf),
}

/// What `koios restore` is asked to do.
pub struct Restore {
    /// The place of the backups, a copy of a bucket, or a snapshot.
    pub place: BucketConfig,
    /// The last backup that is not later than this time is used, milliseconds.
    pub until_ms: Option<i64>,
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
    /// Number of blocks, with those of an interrupted run.
    pub blocks: usize,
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
        let Self { place, until_ms, selection, tenant, to } = self;
        selection.check()?;
        let mut contents = Contents::read(&place, until_ms).await?;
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
        let is_whole =
            selection.selectors.is_empty() && selection.range() == (i64::MIN, i64::MAX) && tenant.is_none();
        let extraction = Extraction {
            origin: format!("{} {time_ms} {} {tenant:?}", place.full_place(), selection.identity()),
            range: selection.range(),
            selectors: if selection.selectors.is_empty() { vec![Vec::new()] } else { selection.selectors },
            rewrites: [].into(),
        };
        match to {
            RestoreTo::Directory(dir) => {
                super::prometheus::write(&contents, &extraction, &dir, &mut summary, reporter).await?;
            }
            RestoreTo::Cluster(address) => {
                let node = Upload { server: Server::new(*address), reporter };
                node.blocks(&contents, extraction, &mut summary).await?;
                if is_whole && contents.manifest.rules.is_object() {
                    summary.rule_groups =
                        node.post("rules", &contents.manifest.rules).await?.as_u64().unwrap_or(0);
                }
            }
        }
        Ok(summary)
    }
}

struct Upload<'a> {
    server: Server,
    reporter: &'a dyn Reporter,
}

impl Upload<'_> {
    async fn blocks(
        &self,
        contents: &Contents,
        extraction: Extraction,
        summary: &mut RestoreSummary,
    ) -> Result {
        let target = self.post("begin", &Value::Null).await.map_err(super::needs_this_version)?;
        let RestoreTarget { storage, rewrites } =
            serde_json::from_value(target).map_err(|why| self.server.error(Fault::Permanent, why))?;
        // A later restore of the same samples gets other ids, because these may have been deleted again.
        let identity = format!("{} {storage} {}", self.server.address.shown(), extraction.origin);
        let mut checkpoint =
            Checkpoint::open(&identity, |key| Some(format!("koios-restore-{key}.json").into()));
        checkpoint.save(self.reporter);
        let extraction = Extraction { origin: checkpoint.state.job.clone(), rewrites, ..extraction };

        self.reporter.begin("restoring", Some(contents.blocks.len() as u64), 0);
        let mut sent: Option<TimeRange> = None;
        for (done, meta) in contents.blocks.iter().enumerate() {
            self.reporter.advance(done as u64, format!("at {}", rfc3339(meta.min_time)));
            if summary.unless_skipped(self.block(contents, meta, &extraction).await)?.is_some() {
                summary.blocks += 1;
                let from = meta.min_time.max(extraction.range.0);
                let until = meta.max_time.min(extraction.range.1);
                let times = sent.get_or_insert(TimeRange { from, until });
                times.until = times.until.max(until);
            }
        }
        checkpoint.finish();
        if let Some(range) = sent {
            for warning in wait_for_copies(&self.server, range, self.reporter).await {
                self.reporter.note(&format!("warning: {warning}"));
            }
        }
        Ok(())
    }

    /// Returns the id that the block has in the cluster; `None` if it has no selected samples.
    async fn block(
        &self,
        contents: &Contents,
        source: &BlockMeta,
        extraction: &Extraction,
    ) -> Result<Option<BlockId>> {
        let id = extraction.output_id(source);
        let offer =
            |bytes: u64| json!({ "block": id.to_string(), "bytes": bytes, "max_time": source.max_time });
        if self.post("offer", &offer(0)).await?["held"] == true {
            return Ok(Some(id));
        }
        let scratch = tempfile::tempdir().map_err(TransferError::io("the temporary directory"))?;
        if contents.extract(source, extraction, scratch.path()).await?.is_none() {
            return Ok(None);
        }
        let dir = scratch.path().join(id.to_string());
        let mut files = BTreeMap::new();
        for file in block_files(&dir)? {
            let size = dir.join(&file).metadata().map_err(TransferError::io(file.display()))?.len();
            files.insert(file.display().to_string(), size);
        }
        let state = self.post("offer", &offer(files.values().sum())).await?;
        if let Some(why) = state["refused"].as_str().filter(|why| !why.is_empty()) {
            let first = rfc3339(source.min_time);
            let last = rfc3339(source.max_time);
            return Err(TransferError::Block {
                id: source.ulid,
                why: format!("the node refuses {first} to {last}, because {why}"),
            });
        }
        for (file, size) in &files {
            self.file(id, file, *size, &dir.join(file)).await?;
        }
        self.post("end", &json!({ "block": id.to_string(), "files": files })).await.map(|_| Some(id))
    }

    async fn file(&self, block: BlockId, file: &str, size: u64, path: &Path) -> Result {
        let input = std::fs::File::open(path).map_err(TransferError::io(path.display()))?;
        for offset in (0..size.max(1)).step_by(PIECE_BYTES as usize) {
            let mut bytes = vec![0; PIECE_BYTES.min(size - offset) as usize];
            input.read_exact_at(&mut bytes, offset).map_err(TransferError::io(path.display()))?;
            let params = [
                ("step", "piece".to_owned()),
                ("block", block.to_string()),
                ("file", file.to_owned()),
                ("offset", offset.to_string()),
            ];
            self.send(&params, bytes.into()).await?;
        }
        Ok(())
    }

    async fn post(&self, step: &str, body: &Value) -> Result<Value> {
        self.send(&[("step", step.to_owned())], body.to_string().into()).await
    }

    /// Returns `data` of the response.
    async fn send(&self, params: &[(&str, String)], body: Bytes) -> Result<Value> {
        let server = &self.server;
        let send = async || {
            let request = server.request(Method::POST, RESTORE_PATH, params).await?;
            server
                .json(
                    server
                        .send(request.header("Content-Type", "application/octet-stream").body(body.clone()))
                        .await?,
                )
                .await
        };
        Ok(retrying(self.reporter, send).await?["data"].take())
    }
}
