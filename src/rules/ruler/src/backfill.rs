//! Evaluates a recording rule for a past range of at most one block, and puts the result into the bucket.
//!
//! The samples get the evaluation times of the rule's group. Times that have a sample are left out, so a request can
//! be repeated.

use std::sync::Arc;

use koios_block_upload::SeriesImporter;
use koios_model::{Labels, SampleColumns};
use koios_promql::{MatrixSeries, QueryValue};
use koios_query::QueryRequest;
use koios_rules::RuleQuery;
use koios_rules::api::BackfillRequest;
use koios_rules::backfill::{BackfillRange, PART_MS};
use koios_rules::schedule::Schedule;
use serde_json::{Value, json};

use crate::api::RuleApiError;
use crate::node_rules::NodeRules;
use crate::query::to_request;

/// As in the head.
const CHUNK_SAMPLES: usize = 120;
/// What a sample takes in columns and as a chunk, bytes.
const SAMPLE_BYTES: usize = 24;

/// Writes the results of recording rules for past ranges, one range at a time.
pub struct RuleBackfill {
    /// The rules that can be evaluated.
    pub rules: Arc<NodeRules>,
    /// Puts series into the bucket. Locked for a whole request.
    pub importer: tokio::sync::Mutex<SeriesImporter>,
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
            let bytes = |s: &MatrixSeries| {
                s.labels.heap_bytes() + SAMPLE_BYTES * (s.floats.iter().count() + s.histograms.len())
            };
            let memory = self.rules.querier.coordinator().local_querier.memory.request();
            memory
                .add(result.iter().map(bytes).sum::<usize>() as u64)
                .map_err(koios_query::QueryError::from)?;
            let find_missing = move || range.missing_series(&rule, &result, &existing, series_max);
            let missing = self.rules.querier.run_on_pool(find_missing).await??;
            series += missing.len();
            samples += missing.iter().map(|(_, columns)| columns.len()).sum::<usize>();
            if !dry_run && !missing.is_empty() {
                self.publish(&importer, missing).await?;
            }
        }
        Ok(json!({ "series": series, "samples": samples }))
    }

    async fn range_query(&self, expr: &str, range: BackfillRange) -> Result<Vec<MatrixSeries>, RuleApiError> {
        let BackfillRange { first_ms, last_ms, step_ms } = range;
        let mut request = QueryRequest {
            start_ms: first_ms - step_ms,
            step_ms,
            ..to_request(RuleQuery::whole(expr, last_ms))
        };
        request.options.skips_sites = self.rules.scope.skips_sites();
        match self.rules.querier.query(request).await?.output.value {
            QueryValue::Matrix(series) => Ok(series),
            _ => Err(RuleApiError::NoMatrix),
        }
    }

    async fn publish(
        &self,
        importer: &SeriesImporter,
        series: Vec<(Labels, SampleColumns)>,
    ) -> Result<(), RuleApiError> {
        let clock = &self.rules.clock;
        let origin = format!("{} {} {}", importer.storage.node, clock.now_ms(), clock.mono_ns());
        let encode = |(labels, columns): (Labels, SampleColumns)| {
            (labels, koios_chunk::encode(&columns, CHUNK_SAMPLES))
        };
        let series = self.rules.querier.run_on_pool(move || series.into_iter().map(encode).collect()).await?;
        Ok(importer.import(&origin, None, series).await?)
    }
}
