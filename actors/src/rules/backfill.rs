//! Evaluates a recording rule for a past range of at most one block, and puts the result into the bucket.
//!
//! The samples get the evaluation times of the rule's group. Times that have a sample are left out, so a request can
//! be repeated.

use std::path::Path;
use std::sync::Arc;

use koios_block::{BlockEntry, BlockError, BlockMetaExtras, BlockWriter};
use koios_model::{BlockId, Labels, ReplicaSlot, SampleColumns};
use koios_promql::{MatrixSeries, QueryValue};
use koios_query::QueryRequest;
use koios_rules::RuleQuery;
use koios_rules::api::BackfillRequest;
use koios_rules::backfill::{BackfillRange, PART_MS};
use koios_rules::schedule::Schedule;
use serde_json::{Value, json};

use super::query::to_request;
use super::{NodeRules, RuleApiError};
use crate::cluster::UnreplicatedRanges;
use crate::store::StorageError;
use crate::upload::BlockImporter;
use crate::upload::block_uploader::block_id;

/// As in the head.
const CHUNK_SAMPLES: usize = 120;

/// Writes the results of recording rules for past ranges, one range at a time.
pub struct RuleBackfill {
    /// The rules that can be evaluated.
    pub rules: Arc<NodeRules>,
    /// Puts blocks into the bucket. Locked for a whole request.
    pub importer: tokio::sync::Mutex<BlockImporter>,
    /// Time ranges of which only this node or its zone has a copy.
    pub unreplicated: UnreplicatedRanges,
}

impl RuleBackfill {
    /// Writes the missing samples, and returns their number and that of their series.
    pub async fn fill(&self, request: &BackfillRequest) -> Result<Value, RuleApiError> {
        let BackfillRequest { ref name, start_ms, end_ms, dry_run } = *request;
        if start_ms < 0 || end_ms <= start_ms || start_ms / PART_MS != (end_ms - 1) / PART_MS {
            return Err(RuleApiError::BackfillRange);
        }
        let importer = self.importer.lock().await;
        let assigned = self.rules.assigned.load_full();
        // The blocks belong to the default tenant.
        let groups =
            assigned.values().filter(|a| koios_tenant::names::split_name(&a.loaded.group.file).0.is_none());
        let rules = groups.flat_map(|a| a.loaded.group.rules.iter().map(move |rule| (a, rule.clone())));
        let rules = Vec::from_iter(rules.filter(|(_, rule)| !rule.alert && rule.name == *name));
        if rules.is_empty() {
            return Err(RuleApiError::UnknownRule(name.clone()));
        }
        let series_max = self.rules.options.series_max;
        let mut series = 0;
        let mut samples = 0;
        for (group, rule) in rules {
            let step_ms = group.loaded.interval_ms;
            let offset_ms = group.loaded.offset_ms;
            let schedule = Schedule::of_hash(group.schedule_hash(), step_ms);
            let last_ms =
                schedule.at_or_before((end_ms - 1 + offset_ms).min(self.rules.clock.now_ms())) - offset_ms;
            let range = BackfillRange {
                first_ms: schedule.after(start_ms - 1 + offset_ms) - offset_ms,
                last_ms,
                step_ms,
            };
            if range.first_ms > last_ms {
                continue;
            }
            let result = self.range_query(&rule.expr, range).await?;
            let existing = self.range_query(&range.existing_query(&rule), range).await?;
            let find_missing = move || range.missing_series(&rule, &result, &existing, series_max);
            let missing = self.rules.querier.run_on_pool(find_missing).await??;
            series += missing.len();
            samples += missing.iter().map(|(_, columns)| columns.len()).sum::<usize>();
            if !dry_run && !missing.is_empty() {
                self.publish(&importer, missing, range).await?;
            }
        }
        Ok(json!({ "series": series, "samples": samples }))
    }

    async fn range_query(&self, expr: &str, range: BackfillRange) -> Result<Vec<MatrixSeries>, RuleApiError> {
        let BackfillRange { first_ms, last_ms, step_ms } = range;
        let request = QueryRequest {
            start_ms: first_ms - step_ms,
            step_ms,
            ..to_request(RuleQuery::whole(expr, last_ms))
        };
        match self.rules.querier.query(request).await?.output.value {
            QueryValue::Matrix(series) => Ok(series),
            _ => Err(RuleApiError::NoMatrix),
        }
    }

    async fn publish(
        &self,
        importer: &BlockImporter,
        series: Vec<(Labels, SampleColumns)>,
        range: BackfillRange,
    ) -> Result<(), StorageError> {
        let (mint, maxt) = (range.first_ms, range.last_ms + 1);
        importer.storage.bucket.check_writable()?;
        let clock = &self.rules.clock;
        let origin = format!("{} {} {}", importer.storage.node, clock.now_ms(), clock.mono_ns());
        let id = block_id(&origin, ReplicaSlot(0), (mint, maxt), 0);
        let dir = importer.staging.join("new");
        std::fs::create_dir_all(&dir).map_err(StorageError::file(&dir))?;
        importer.import(importer.on_pool(move || write_block(&dir, id, &series, mint, maxt)).await?).await?;
        importer.storage.catalogue.refresh().await?;
        if importer.storage.own_bucket {
            // Only this node has the block. The declaration has it copied to another.
            self.unreplicated.node.lock().add_range(mint, maxt);
            self.unreplicated.node.lock().save().map_err(StorageError::other)?;
            self.unreplicated.publish(&self.rules.gossip);
        }
        Ok(())
    }
}

fn write_block(
    dir: &Path,
    id: BlockId,
    series: &[(Labels, SampleColumns)],
    mint: i64,
    maxt: i64,
) -> Result<BlockEntry, BlockError> {
    let mut writer = BlockWriter::create(dir, id)?;
    for (labels, columns) in series {
        writer.add_series(labels, &koios_chunk::encode(columns, CHUNK_SAMPLES))?;
    }
    writer.finish(mint, maxt, BlockMetaExtras::default())?;
    Ok(BlockEntry { id, path: dir.join(id.to_string()) })
}
