//! The metrics of a tenant that nothing has read for some time, with their cost.
//!
//! Takes the records of all nodes, lists the current metric names, and reads the recent samples of those that were not
//! used by name. It reads few metrics at a time, each time in the slot of one query, and notes none of this as a use.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::StreamExt;
use futures::future::BoxFuture;
use koios_metric_usage::{LastUse, TenantUses, any_name, tenant_key};
use koios_model::duration::format_duration;
use koios_model::timestamp::rfc3339;
use koios_model::{Labels, METRIC_NAME, MatchType, Matcher};
use koios_peer_calls::CallError;
use koios_query::{MetadataRequest, MissingRange, QueryError, QueryOptions, ReadSelect};
use koios_scheduler::QueryClass;
use koios_tenant::names::FEDERATION_LABEL;
use koios_tenant::{BLOCK_LABEL, TenantScope};
use serde_json::{Value, json};

use super::cost::{CostReader, MetricCost};
use crate::frontend::Frontend;

/// Metrics that are read with one select, unless that exceeds a limit.
const NAMES_AT_ONCE: usize = 64;
const PEERS_AT_ONCE: usize = 8;
/// Most selectors that are named for a metric.
const SELECTORS_SHOWN: usize = 5;
/// The series that scrapes and alerts write about themselves. No relabel rule drops them.
const GENERATED: [&str; 10] = [
    "ALERTS",
    "ALERTS_FOR_STATE",
    "up",
    "scrape_body_size_bytes",
    "scrape_duration_seconds",
    "scrape_sample_limit",
    "scrape_samples_post_metric_relabeling",
    "scrape_samples_scraped",
    "scrape_series_added",
    "scrape_timeout_seconds",
];

/// What a report of unused metrics is about.
#[derive(Debug)]
pub struct UnusedRequest {
    /// One tenant; `None` if the cluster has none.
    pub tenant: Option<TenantScope>,
    /// A metric is unused if it was not read for this long, milliseconds.
    pub unused_for_ms: i64,
    /// Recorded selectors that do not count.
    pub ignored_selectors: Vec<String>,
    /// Most metrics in each list.
    pub limit: usize,
    /// Names that count as used without having been read, because the templates of alerts mention them.
    pub mentioned: BTreeSet<String>,
    /// Names of the recording rules.
    pub recorded: BTreeSet<String>,
    /// The external labels of the cluster.
    pub external: Labels,
}

impl Frontend {
    /// `data` of `/api/v1/cluster/unused-metrics` without the relabel rule, and warnings.
    ///
    /// # Errors
    /// Those of queries.
    pub fn unused_metrics(
        &self,
        request: UnusedRequest,
    ) -> BoxFuture<'_, Result<(Value, Vec<String>), QueryError>> {
        Box::pin(async move {
            let tenant = tenant_key(request.tenant.as_ref());
            let mut warnings = self.take_usage_of_all(tenant).await;
            let (now_ms, limits) = (self.clock.now_ms(), self.querier.limits());
            let record = self.querier.usage().copy(Some(tenant));
            let (uses, since_ms) = (record.uses_of(tenant), now_ms.saturating_sub(request.unused_for_ms));
            let mut selectors =
                Vec::from_iter(uses.selectors().iter().map(|(text, used)| (text.clone(), *used)));
            selectors.retain(|(_, used)| used.may_be_since(since_ms));
            selectors.sort();
            let texts = Vec::from_iter(selectors.iter().map(|(text, _)| text.clone()));
            // One that does not parse has no matchers, and so matches everything.
            let parse = move || {
                texts.iter().map(|text| koios_promql::parse_selector(text).unwrap_or_default()).collect()
            };
            let replica = &limits.replica_labels;
            let outside =
                request.external.iter().map(|(name, _)| name).chain(replica.names.iter().map(String::as_str));
            let reader = Arc::new(CostReader {
                now_ms,
                lookback_ms: limits.lookback_ms,
                selectors: self.querier.run_on_pool(parse).await?,
                outside_labels: outside
                    .chain([&*replica.slot_label, BLOCK_LABEL, FEDERATION_LABEL])
                    .map(str::to_owned)
                    .collect(),
            });
            let current = MetadataRequest {
                selectors: Vec::new(),
                mint: reader.start_ms(),
                maxt: now_ms,
                partial: Some(true),
                options: QueryOptions { tenants: request.tenant.clone(), ..QueryOptions::default() },
            };
            let (names, gaps) = self.querier.label_values(&current, METRIC_NAME).await?;
            warnings.extend(gaps.iter().map(MissingRange::to_warning));
            let mut names = names.to_vec();
            names.retain(|name| {
                let is_used = uses.of_name(name).is_some_and(|used| used.may_be_since(since_ms));
                !is_used && !request.mentioned.contains(name) && !GENERATED.contains(&name.as_str())
            });
            let costs = self.measure(&names, &reader, request.tenant.as_ref(), &mut warnings).await?;
            let watched_ms = now_ms - record.complete_since(tenant, now_ms);
            let mut data = json!({
                "unusedForSeconds": request.unused_for_ms / 1000,
                "watchedSince": rfc3339(now_ms - watched_ms),
                "watchedSeconds": watched_ms / 1000,
                "complete": watched_ms >= request.unused_for_ms && warnings.is_empty(),
            });
            let too_short = (watched_ms < request.unused_for_ms).then(|| {
            format!(
                "uses are known only for the last {}, not for {}. A metric that is read less often is listed as unused",
                format_duration(watched_ms - watched_ms % if watched_ms < 60_000 { 1000 } else { 60_000 }),
                format_duration(request.unused_for_ms)
            )
        });
            add_lists(&mut data, &request, &uses, &selectors, costs);
            Ok((data, too_short.into_iter().chain(warnings).collect()))
        })
    }

    /// Merges the records of all peers. Returns a warning for each that gave none.
    pub async fn take_usage_of_all(&self, tenant: &str) -> BTreeSet<String> {
        let view = self.querier.view();
        let calls = Vec::from_iter(view.peers().filter(|peer| !peer.has_left()).map(|peer| async move {
            let taken = match peer.can_answer() {
                true => self.take_usage(peer, Some(tenant.to_owned())).await,
                false => Err(CallError::Unreachable(format!("it is {}", peer.shown_state()))),
            };
            let error = taken.err()?;
            Some(format!("the latest uses through node {} may be missing: {}", peer.name, error.message()))
        }));
        futures::stream::iter(calls)
            .buffer_unordered(PEERS_AT_ONCE)
            .collect::<Vec<_>>()
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    async fn measure(
        &self,
        names: &[String],
        reader: &Arc<CostReader>,
        tenant: Option<&TenantScope>,
        warnings: &mut BTreeSet<String>,
    ) -> Result<Vec<(String, MetricCost)>, QueryError> {
        let (mut left, mut costs, limits) =
            (Vec::from_iter(names.chunks(NAMES_AT_ONCE)), Vec::new(), self.querier.limits());
        while let Some(names) = left.pop() {
            let _permit = self.querier.admission().admit(QueryClass::default(), limits.timeout_ms).await?;
            let matcher = Matcher::new(MatchType::Regex, METRIC_NAME, any_name(names));
            let select = ReadSelect {
                matchers: vec![matcher.map_err(|e| QueryError::Internal(e.to_string()))?],
                mint: reader.start_ms(),
                maxt: reader.now_ms,
                func: String::new(),
                range_ms: 0,
                bytes_max: limits.fetch_bytes_max,
                is_instant: false,
                partial: Some(true),
                tenants: tenant.cloned(),
            };
            match self.querier.remote_read(select, &Labels::empty()).await {
                Ok((list, gaps)) => {
                    warnings.extend(gaps.iter().map(MissingRange::to_warning));
                    let reader = reader.clone();
                    costs.extend(self.querier.run_on_pool(move || reader.measure(&list)).await??);
                }
                Err(error)
                    if matches!(error, QueryError::Limit(_) | QueryError::Eval(_))
                        || error.no_memory().is_some() =>
                {
                    if let [name] = names {
                        warnings.insert(format!(
                            "{name} is not used by name, but it is too large to be measured: {error}"
                        ));
                    } else {
                        left.extend(names.chunks(names.len().div_ceil(2)));
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(costs)
    }
}

/// Adds `unused`, `matched` and `selectors`.
fn add_lists(
    data: &mut Value,
    request: &UnusedRequest,
    uses: &TenantUses,
    selectors: &[(String, LastUse)],
    mut costs: Vec<(String, MetricCost)>,
) {
    let is_ignored = |at: &usize| request.ignored_selectors.contains(&selectors[*at].0);
    let mut matches = vec![0; selectors.len()];
    for (_, cost) in &mut costs {
        cost.selectors.iter().for_each(|at| matches[*at] += 1);
        cost.selectors.retain(|at| !is_ignored(at));
    }
    costs.sort_by(|a, b| (b.1.series, &a.0).cmp(&(a.1.series, &b.0)));
    let metric = |(name, cost): &(String, MetricCost)| {
        json!({
            "name": name,
            "series": cost.series,
            "samplesPerSecond": cost.samples_per_second,
            "bytesPerDay": cost.bytes_per_day.round() as u64,
            "jobs": cost.jobs,
            "recorded": request.recorded.contains(name),
            "lastUsed": uses.of_name(name).map(|used| rfc3339(used.at_ms)),
            "selectors": Value::from_iter(cost.selectors.iter().take(SELECTORS_SHOWN).map(|at| selectors[*at].0.as_str())),
        })
    };
    let (unused, matched): (Vec<_>, Vec<_>) =
        costs.into_iter().partition(|(_, cost)| cost.selectors.is_empty());
    for (field, list) in [("unused", unused), ("matched", matched)] {
        let sum = |of: fn(&MetricCost) -> f64| list.iter().fold(0.0, |sum, (_, cost)| sum + of(cost));
        data[field] = json!({
            "count": list.len(),
            "series": list.iter().map(|(_, cost)| cost.series).sum::<u64>(),
            "samplesPerSecond": sum(|cost| cost.samples_per_second),
            "bytesPerDay": sum(|cost| cost.bytes_per_day.round()) as u64,
            "metrics": Value::from_iter(list.iter().take(request.limit).map(metric)),
        });
    }
    let mut order = Vec::from_iter((0..selectors.len()).filter(|at| matches[*at] > 0));
    order.sort_by_key(|at| std::cmp::Reverse(matches[*at]));
    data["selectors"] = Value::from_iter(order.iter().map(|at| {
        let (text, used) = &selectors[*at];
        json!({
            "selector": text, "reader": used.reader, "lastUsed": rfc3339(used.at_ms), "metrics": matches[*at],
            "ignored": is_ignored(at),
        })
    }));
}
