//! The calls with which nodes exchange and compare their configurations.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{ClusterView, ConfigurationRecord, ConfigurationSource, Member};
use koios_peer_calls::api_calls::{ConfigurationParts, ConfigurationReport, Configurations};
use koios_peer_calls::{CallRefusal, Json, PeerCalls, PeerClients, Report};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::content::ConfigurationResponse;
use crate::differences::{ConfigurationSummary, differences, lines};
use crate::state::NodeConfiguration;

/// Most nodes that are asked for their summary at a time.
const CALLS_MAX: usize = 8;
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(2);

koios_peer_calls::peer_call! {
    /// The configuration of a node. `content::read_answer` reads the response.
    pub FetchConfiguration = Read("configuration", FetchRequest) -> Json<ConfigurationResponse>;
    /// The digests of the parts of a node's configuration, without their content.
    pub ConfigurationState = Read("configuration_state", ()) -> ConfigurationSummary;
}

/// The request of `FetchConfiguration`.
#[derive(Serialize, Deserialize)]
pub struct FetchRequest {
    /// Unique for each request, so that an old response cannot be replayed.
    pub question: String,
    /// The revision that the caller has.
    pub have: String,
}

/// The revision that a node would send in answer to `FetchConfiguration`.
#[derive(Serialize, Deserialize)]
pub struct OfferedRevision(pub String);

impl Report for OfferedRevision {
    const NAME: &'static str = "configuration";
}

pub(crate) fn register(calls: &PeerCalls, configuration: &Arc<NodeConfiguration>) {
    let own = configuration.clone();
    calls.register_blocking::<FetchConfiguration>(move |request| {
        let offer = own.state.lock().offer.clone();
        let response = offer.and_then(|offer| offer.answer(&own.ring, &request.question, &request.have));
        Json::new(&response.ok_or(CallRefusal::NoAnswer)?)
    });
    let own = configuration.clone();
    calls.register_blocking::<ConfigurationState>(move |()| Ok(own.state.lock().summary()));
    let own = configuration.clone();
    calls.register_blocking::<ConfigurationParts>(move |()| {
        let mut parts = own.loaded.lock().parts.clone();
        parts.extend(crate::compared_parts::of_settings(own.settings.lock().states()));
        Ok(parts)
    });
    let own = configuration.clone();
    calls.register_blocking::<Configurations>(move |()| Json::new(&own.compared()));
}

impl NodeConfiguration {
    /// Requests the summary from peers whose configuration differs or is incomplete.
    pub(crate) async fn compare(&self, view: &ClusterView, peers: &PeerClients) {
        let own = self.record();
        let version = |node: &Arc<Member>| {
            let record =
                node.record.configuration.filter(|record| is_configured(*record) && node.is_alive())?;
            Some(
                json!({ "node": node.name, "source": record.source.as_str(), "digest": format!("{:016x}", record.digest) }),
            )
        };
        self.loaded.lock().nodes = view.members.values().filter_map(version).collect();
        let open: Vec<_> = {
            let others = &mut self.others.lock().0;
            let is_notable = |r: &ConfigurationRecord| {
                r.is_partial || (is_configured(own) && is_configured(*r) && r.digest != own.digest)
            };
            let alive = view.living_peers();
            let notable: BTreeMap<_, _> = alive
                .filter_map(|m| {
                    Some((m.name.clone(), (m.clone(), m.record.configuration.filter(is_notable)?)))
                })
                .collect();
            others.retain(|name, (record, _)| notable.get(name).is_some_and(|(_, now)| now == record));
            notable.into_iter().filter(|(name, _)| !others.contains_key(name)).take(CALLS_MAX).collect()
        };
        let calls = open.into_iter().map(|(name, (m, record))| async move {
            let summary = peers.call::<ConfigurationState>(&m, &(), SUMMARY_TIMEOUT).await.ok()?;
            Some((name, (record, summary)))
        });
        let summaries = futures::future::join_all(calls).await;
        self.others.lock().0.extend(summaries.into_iter().flatten());
    }

    /// The comparison for `/cluster` and its API.
    pub(crate) fn compared(&self) -> ConfigurationReport {
        let record = self.record();
        let from = self.described();
        let own = self.state.lock().summary();
        let others = self.others.lock();
        let loaded = self.loaded.lock();
        let node = |(name, (r, reported)): (&String, &(ConfigurationRecord, ConfigurationSummary))| {
            let differs =
                if is_configured(record) { differences(&own.parts, &reported.parts) } else { Vec::new() };
            let mut node = json!({ "leftOut": reported.left_out, "problem": reported.problem });
            node["node"] = json!(name);
            node["source"] = json!(r.source.as_str());
            node["differs"] =
                differs.into_iter().map(|(part, how)| json!({ "part": part, "how": how })).collect();
            node
        };
        ConfigurationReport {
            left_out: json!(own.left_out),
            problem: own.problem.clone(),
            source: record.source.as_str(),
            from,
            digest: format!("{:016x}", record.digest),
            others: others.0.iter().map(node).collect(),
            nodes: loaded.nodes.clone(),
            changes: json!(loaded.changes),
            lines: lines(&own, is_configured(record), &others),
        }
    }
}

fn is_configured(record: ConfigurationRecord) -> bool {
    record.source != ConfigurationSource::None
}
