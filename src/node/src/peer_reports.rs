//! Reports of this node for peers and its own API, as JSON.
//!
//! The kind of a report is a word, optionally followed by a space and its arguments as JSON: `targets`,
//! `alertmanagers`, `jobs`, `members`, `record`, `slots`,
//! `lost {…}`, `configuration {…}`, `configuration_state`,
//! `configurations`, `exemplars {…}`, `metadata {…}`, `target_metadata {…}`, `tsdb {…}`, `source {…}`,
//! `kubernetes {…}`, `loaded {…}`, `known_targets {…}`, `known {…}`, `vote {…}`, `copy {…}`, `deletions {…}`,
//! `deletion_check {…}`. An invalid request gets no report.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use koios_actors::ingest::HeadViews;
use koios_actors::ingest::scrape::kubernetes_sources::KUBERNETES_REPORT;
use koios_actors::ingest::scrape::pool::SendToNode;
use koios_actors::ingest::scrape::{
    HandoverNotices, ScrapeLoad, SharedSources, TargetRegistry, polled_sources, target_knowledge,
};
use koios_actors::store::block_loader;
use koios_cluster::Gossip;
use koios_cluster::view::known_targets::TargetKeys;
use koios_model::metadata::MetricMetadata;
use koios_model::{Labels, Matcher, format};
use koios_peer::NodeReports;
use koios_store::BlockPool;
use koios_tenant::names::split_name;
use serde_json::{Map, Value, json};

use crate::configuration::{self, NodeConfiguration};
use crate::rules::{self, NodeRules};
use crate::shared_bucket::SharedCompactionStats;

/// Maximum number of entries per list in the report of the head.
const TSDB_MAX: u64 = 10_000;

/// Reports of this node, and actions for peers.
pub struct LocalReports {
    /// The members that this node sees.
    pub gossip: Arc<Gossip>,
    pub target_registry: Arc<TargetRegistry>,
    pub heads: Arc<HeadViews>,
    pub block_pool: Arc<BlockPool>,
    /// Messages from the new owners of replica slots.
    pub handover_notices: Arc<HandoverNotices>,
    /// Scrape load of this node.
    pub scrape_load: Arc<ScrapeLoad>,
    /// Sends a message to a node.
    pub tell: SendToNode,
    /// Service discovery over the network.
    pub sources: Arc<SharedSources>,
    pub components: Arc<crate::components::NodeComponents>,
    pub rules: Arc<NodeRules>,
    /// Statistics of compaction in the shared bucket.
    pub leading: SharedCompactionStats,
    /// The configuration of this node and its origin.
    pub configuration: Arc<NodeConfiguration>,
}

#[async_trait]
impl NodeReports for LocalReports {
    fn report(&self, kind: &str) -> Option<String> {
        if kind == "targets" {
            return Some(self.target_registry.to_json());
        }
        if kind == "alertmanagers" {
            let urls = self.components.notifier.urls();
            return Some(json!({ "active": urls.active, "dropped": urls.dropped }).to_string());
        }
        if kind == crate::tenants::REPORT {
            return crate::tenants::report(self.components.ingest.tenancy.as_ref()?);
        }
        if kind == "jobs" {
            return serde_json::to_string(&*self.leading.jobs.load_full()).ok();
        }
        if kind == "slots" {
            return Some(
                self.target_registry.slots_json(|key, slot| self.scrape_load.previous_owner(key, slot)),
            );
        }
        if [configuration::STATE, configuration::COMPARED].contains(&kind) {
            return self.configuration.report(kind, &Value::Null).map(|v| v.to_string());
        }
        let (word, arguments) = kind.split_once(' ')?;
        let ask: Value = serde_json::from_str(arguments).ok()?;
        let report = match word {
            configuration::CONTENT => self.configuration.report(word, &ask)?,
            _ if rules::REPORTS.contains(&word) => return self.rules.report(word, &ask),
            "exemplars" => self.exemplars(&ask)?,
            "metadata" => self.metadata(&ask)?,
            "tsdb" => {
                let limit = ask["limit"].as_u64().unwrap_or(10).min(TSDB_MAX) as usize;
                return Some(crate::tsdb_status::tsdb(&self.heads, limit));
            }
            "relabel_steps" => crate::job_reports::relabel_steps(&self.target_registry, &ask)?,
            "job_settings" => crate::job_reports::settings(&self.target_registry, &ask)?,
            "target_metadata" => self.target_metadata(&ask)?,
            block_loader::LOADED_REPORT => block_loader::report(&self.block_pool, &ask)?,
            // Targets that this node knows, no matter which node scrapes them.
            "known" => self.target_registry.known_json(&TargetKeys::parse(ask["keys"].as_str()?).ok()?),
            target_knowledge::REPORT => self.components.ingest.knowledge.get()?.report(&ask)?,
            polled_sources::SOURCE_REPORT => self.sources.polled.report(&ask)?,
            KUBERNETES_REPORT => return self.sources.kubernetes.report(arguments),
            _ => return None,
        };
        Some(report.to_string())
    }

    async fn run_admin_action(&self, body: &[u8]) -> Result<(), String> {
        // These actions are only for requests between nodes, not for operators.
        let ask = serde_json::from_slice::<Value>(body).unwrap_or_default();
        if let Some(done) = self.rules.act(&ask).await {
            return done;
        }
        match (ask.get("covered"), ask.get("offered"), ask.get("taken")) {
            (Some(covered), ..) => self.handover_notices.receive(covered),
            (_, Some(offered), _) => self.scrape_load.handle_offer(offered, &self.gossip.view(), &self.tell),
            (.., Some(taken)) => self.scrape_load.handle_accepted(taken),
            _ => Err(format!(
                "node {} runs another version that does not support this request: {ask}",
                self.gossip.view().me
            )),
        }
    }
}

/// Parses the selectors in `match`.
///
/// # Errors
/// If a selector is invalid.
fn matcher_sets(ask: &Value) -> Result<Vec<Vec<Matcher>>, String> {
    let texts = ask["match"].as_array().ok_or("match is missing")?;
    let read = |text: &Value| koios_promql::parse_selector(text.as_str().unwrap_or_default());
    texts.iter().map(|t| read(t).map_err(|e| e.to_string())).collect()
}

fn pairs(labels: &Labels) -> Map<String, Value> {
    labels.iter().map(|(n, v)| (n.to_owned(), Value::from(v))).collect()
}

fn metadata_json(m: &MetricMetadata) -> Value {
    json!({ "type": m.kind.as_str(), "help": m.help, "unit": m.unit })
}

impl LocalReports {
    fn exemplars(&self, ask: &Value) -> Option<Value> {
        let sets = matcher_sets(ask).ok()?;
        let found = self.heads.exemplars(&sets, ask["start"].as_i64()?, ask["end"].as_i64()?).ok()?;
        let series = found.into_iter().map(|s| {
            let exemplars: Vec<Value> = s
                .exemplars
                .iter()
                .map(|e| json!({ "labels": pairs(&e.labels), "value": format::float_f(e.v), "timestamp": e.t as f64 / 1000.0 }))
                .collect();
            json!({ "seriesLabels": pairs(&s.labels), "exemplars": exemplars })
        });
        Some(series.collect())
    }

    fn metadata(&self, ask: &Value) -> Option<Value> {
        let limit = ask["limit"].as_u64()? as usize;
        let per_metric = ask["per_metric"].as_u64()? as usize;
        let metric = ask["metric"].as_str();
        let marks = ask["tenants"].as_array();
        let has_tenant = |mark: Option<&str>| marks.is_none_or(|all| all.iter().any(|m| m.as_str() == mark));
        let mut all = if has_tenant(None) {
            self.target_registry.metadata(metric, limit, per_metric)
        } else {
            Default::default()
        };
        for (name, said) in self.heads.metadata(metric.filter(|_| marks.is_none())).ok()? {
            let (mark, family) = split_name(&name);
            if !has_tenant(mark) || metric.is_some_and(|metric| metric != family) {
                continue;
            }
            if let Some(have) = all.get_mut(&name) {
                if have.len() < per_metric {
                    have.insert(said);
                }
            } else if all.len() < limit && per_metric > 0 {
                all.insert(name, [said].into());
            }
        }
        let all: BTreeMap<_, _> =
            all.iter().map(|(n, s)| (n, s.iter().map(metadata_json).collect::<Vec<_>>())).collect();
        Some(json!(all))
    }

    fn target_metadata(&self, ask: &Value) -> Option<Value> {
        let matchers = match ask["target"].as_str() {
            Some(text) => koios_promql::parse_selector(text).ok()?,
            None => Vec::new(),
        };
        let metric = ask["metric"].as_str();
        let lines = self.target_registry.target_metadata(&matchers, metric, ask["limit"].as_u64()? as usize);
        let line = |l: koios_actors::ingest::scrape::target_registry::TargetMetadata| {
            let mut line = metadata_json(&l.metadata);
            line["target"] = Value::Object(pairs(&l.target));
            if metric.is_none() {
                line["metric"] = Value::from(l.metric);
            }
            line
        };
        Some(lines.into_iter().map(line).collect())
    }
}
