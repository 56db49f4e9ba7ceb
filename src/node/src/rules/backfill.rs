//! Evaluates a recording rule for a past range of at most one block, and puts the result into the bucket.
//!
//! The samples get the evaluation times of the rule's group. Times that have a sample are left out, so a request can
//! be repeated.

use std::path::Path;

use koios_actors::cluster::membership::publish_unreplicated_now;
use koios_actors::upload::block_uploader::block_id;
use koios_block::{BlockEntry, BlockError, BlockMetaExtras, BlockWriter};
use koios_http::codec::response::ApiError;
use koios_http::rule_api::BackfillRequest;
use koios_model::{BlockId, Labels, ReplicaSlot, SampleColumns};
use koios_promql::{MatrixSeries, QueryValue};
use koios_query::QueryRequest;
use koios_rules::RuleQuery;
use koios_rules::backfill::BackfillRange;
use koios_rules::schedule::Schedule;
use serde_json::{Value, json};

use crate::backfill::BlockImporter;
use crate::components::NodeComponents;
use koios_actors::rules::{NodeRules, to_request};
use std::sync::Arc;

/// The range of a new block, milliseconds.
pub const PART_MS: i64 = 7_200_000;
/// As in the head.
const CHUNK_SAMPLES: usize = 120;

pub struct RuleBackfill {
    pub rules: Arc<NodeRules>,
    pub components: Arc<NodeComponents>,
    pub gossip: Arc<koios_cluster::Gossip>,
    pub querier: Arc<koios_query::Querier>,
    /// Locked for a whole part of a backfill.
    pub importer: tokio::sync::Mutex<BlockImporter>,
}

impl RuleBackfill {
    pub async fn fill(&self, request: &BackfillRequest) -> Result<Value, ApiError> {
        let BackfillRequest { ref name, start_ms, end_ms, dry_run } = *request;
        if start_ms < 0 || end_ms <= start_ms || start_ms / PART_MS != (end_ms - 1) / PART_MS {
            let why = "start and end must be within the two hours of one block. `koios rules backfill` splits a range";
            return Err(ApiError::bad_data(why.to_owned()));
        }
        let (importer, assigned) = (self.importer.lock().await, self.rules.assignments());
        // The blocks belong to the default tenant.
        let groups =
            assigned.values().filter(|a| koios_tenant::names::split_name(&a.loaded.group.file).0.is_none());
        let rules = groups.flat_map(|a| a.loaded.group.rules.iter().map(move |rule| (a, rule.clone())));
        let rules = Vec::from_iter(rules.filter(|(_, rule)| !rule.alert && rule.name == *name));
        if rules.is_empty() {
            return Err(ApiError::bad_data(format!(
                "this node has no recording rule {name:?}. Add it and reload first"
            )));
        }
        let (mut series, mut samples) = (0, 0);
        for (group, rule) in rules {
            let (step_ms, offset_ms, series_max) =
                (group.loaded.interval_ms, group.loaded.offset_ms, self.rules.series_max());
            let schedule = Schedule::of_hash(group.schedule_hash(), step_ms);
            let last_ms = schedule
                .at_or_before((end_ms - 1 + offset_ms).min(self.components.runtime.clock.now_ms()))
                - offset_ms;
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
            let missing =
                self.querier.run_on_pool(move || range.missing_series(&rule, &result, &existing, series_max));
            let missing = missing.await?.map_err(|e| ApiError::bad_data(e.to_string()))?;
            series += missing.len();
            samples += missing.iter().map(|(_, columns)| columns.len()).sum::<usize>();
            if !dry_run && !missing.is_empty() {
                self.publish(&importer, missing, range).await.map_err(ApiError::unavailable)?;
            }
        }
        Ok(json!({ "series": series, "samples": samples }))
    }

    async fn range_query(&self, expr: &str, range: BackfillRange) -> Result<Vec<MatrixSeries>, ApiError> {
        let BackfillRange { first_ms, last_ms, step_ms } = range;
        let request = QueryRequest {
            start_ms: first_ms - step_ms,
            step_ms,
            ..to_request(RuleQuery::whole(expr, last_ms))
        };
        match self.querier.query(request).await?.output.value {
            QueryValue::Matrix(series) => Ok(series),
            _ => Err(ApiError::internal("a range query returned no matrix")),
        }
    }

    async fn publish(
        &self,
        importer: &BlockImporter,
        series: Vec<(Labels, SampleColumns)>,
        range: BackfillRange,
    ) -> Result<(), String> {
        let (node, times) = (&self.components, (range.first_ms, range.last_ms + 1));
        node.blocks.bucket.check_writable().map_err(|e| e.to_string())?;
        let origin = format!(
            "{} {} {}",
            self.gossip.view().me,
            node.runtime.clock.now_ms(),
            node.runtime.clock.mono_ns()
        );
        let (id, dir) = (block_id(&origin, ReplicaSlot(0), times, 0), importer.staging.join("new"));
        std::fs::create_dir_all(&dir).map_err(|e| format!("{}: {e}", dir.display()))?;
        importer.import(importer.on_pool(move || write_block(&dir, id, &series, times)).await?).await?;
        node.blocks.catalogue.refresh().await?;
        if importer.own_bucket {
            // Only this node has the block. The declaration has it copied to another.
            node.cluster.unreplicated.lock().add_range(times.0, times.1);
            node.cluster.unreplicated.lock().save().map_err(|e| e.to_string())?;
            publish_unreplicated_now(
                &self.gossip,
                &node.cluster.unreplicated,
                &node.cluster.zone_unreplicated,
            )();
        }
        Ok(())
    }
}

fn write_block(
    dir: &Path,
    id: BlockId,
    series: &[(Labels, SampleColumns)],
    (mint, maxt): (i64, i64),
) -> Result<BlockEntry, BlockError> {
    let mut writer = BlockWriter::create(dir, id)?;
    for (labels, columns) in series {
        writer.add_series(labels, &koios_chunk::encode(columns, CHUNK_SAMPLES))?;
    }
    writer.finish(mint, maxt, BlockMetaExtras::default())?;
    Ok(BlockEntry { id, path: dir.join(id.to_string()) })
}
