//! Starts the rules of the node, and offers them to the HTTP API.

use std::sync::Arc;

use async_trait::async_trait;
use koios_actors::rules::start_rules;
use koios_http::codec::response::ApiError;
use koios_http::rule_api::{BackfillRequest, ClusterRules, GroupDetail, GroupReport, RuleApi, RuleSelection};
use koios_remote_api::WriteBackend;
use koios_ruler::{NodeRules, RuleApiError, RuleBackfill, RuleFileOptions, RuleScope, RuleSetup};
use serde_json::Value;

use super::Wiring;

/// The rules of the node and their backfill.
pub struct RuleComponents {
    pub rules: Arc<NodeRules>,
    backfill: RuleBackfill,
}

impl RuleComponents {
    pub fn start(wiring: Wiring<'_>, writer: Arc<dyn WriteBackend>) -> Arc<Self> {
        let Wiring { settings, components, gossip, peers, frontend, registry, .. } = wiring;
        let args = &settings.args.rules;
        let url = settings.url(gossip.record().http);
        let setup = RuleSetup {
            gossip: gossip.clone(),
            peers: peers.clone(),
            calls: components.cluster.calls.clone(),
            frontend: frontend.clone(),
            query_apis: settings.query_apis.clone(),
            scope: open_scope(wiring).into(),
            writer,
            notifier: components.notifier.clone(),
            tenancy: settings.tenancy.clone(),
            problems: components.queries.problems.clone(),
            options: args.options(&url, settings.features.concurrent_rules),
            generator_url: args.generator_url(&url),
            files: RuleFileOptions { patterns: args.rule_files.clone(), interval_ms: args.eval_interval_ms },
            followed_files: settings.configuration.followed_rules(),
            operator_rules: components.ingest.operator_rules.subscribe(),
            storage: settings.args.storage_path.clone(),
            blocks: components.blocks.storage.blocks.clone(),
            documents: wiring.documents.clone(),
            registers: wiring.registers.clone(),
            accepts_changes: settings.args.web_enable_admin_api,
        };
        let rules = start_rules(&components.runtime, setup, &settings.config, registry);
        let importer = components.series_importer("rule-backfill", gossip).into();
        let backfill = RuleBackfill { rules: rules.clone(), importer };
        Arc::new(Self { rules, backfill })
    }
}

fn open_scope(Wiring { settings, components, .. }: Wiring<'_>) -> RuleScope {
    let [scraped, written, exported] =
        ["scrape", "remote_write", "otlp"].map(|path| components.runtime.accounts.open(path, ""));
    let (jobs, endpoints) = (components.ingest.applied.clone(), components.queries.endpoints.clone());
    RuleScope::open(&settings.args.storage_path, settings.args.rules.all_sites(), move || {
        let jobs = jobs.lock();
        // The built-in job does not count, but those of the Prometheus operator do.
        let scrapes = !jobs.configured.is_empty() || jobs.own.is_none() && scraped.totals().stored > 0;
        let has_prometheus = endpoints.view().values().any(|endpoint| endpoint.sidecar.is_some());
        scrapes || has_prometheus || written.totals().stored + exported.totals().stored > 0
    })
}

#[async_trait]
impl RuleApi for RuleComponents {
    async fn groups(&self, wanted: RuleSelection, detail: GroupDetail) -> ClusterRules<GroupReport> {
        self.rules.groups(&wanted, detail).await
    }

    fn stored(&self) -> Value {
        self.rules.stored_groups()
    }

    fn is_stored(&self, namespace: &str, group: &str) -> bool {
        self.rules.is_stored(namespace, group)
    }

    async fn put(&self, namespace: &str, yaml: &str) -> Result<(), ApiError> {
        self.rules.put(namespace.to_owned(), yaml.to_owned()).await.map_err(to_api_error)
    }

    async fn delete(&self, namespace: &str, group: Option<&str>) -> Result<bool, ApiError> {
        self.rules.delete(namespace, group).await.map_err(|e| to_api_error(e.into()))
    }

    async fn backfill(&self, request: BackfillRequest) -> Result<Value, ApiError> {
        self.backfill.fill(&request).await.map_err(to_api_error)
    }
}

fn to_api_error(error: RuleApiError) -> ApiError {
    match error {
        RuleApiError::Query(error) => error.into(),
        RuleApiError::Store(_) | RuleApiError::Storage(_) => ApiError::unavailable(error.to_string()),
        RuleApiError::NoMatrix => ApiError::internal(&error.to_string()),
        RuleApiError::Refused(_)
        | RuleApiError::BackfillRange
        | RuleApiError::UnknownRule(_)
        | RuleApiError::Evaluation(_) => ApiError::bad_data(error.to_string()),
    }
}
