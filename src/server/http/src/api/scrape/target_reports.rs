//! Collects the targets of all nodes and of external endpoints.
//!
//! There may be a hundred times more dropped targets than active ones, and most nodes have the same. So they stay text, and a peer
//! sends only those of the jobs in which it differs from this node. The discovered labels of active targets are most of
//! their size, and stay text too.

use std::collections::BTreeSet;

use futures::future::{join, join_all};
use koios_cluster::Member;
use koios_peer_calls::Binary;
use koios_peer_calls::api_calls::{SelectedTargets, TargetSelection};
use koios_proto::thanos::TargetsRequest;
use koios_query::coordinator::endpoint_resources::put_external_labels;
use koios_store::storeapi::WithWarnings;
use koios_store::storeapi::api_resources::{ApiResource, ApiResourceRequest};
use serde_json::Value;

use super::unscraped;
use crate::api_resources::{ClusterApiResources, REPORT_TIMEOUT};
use crate::tenants::restricted::retain_targets;

/// The targets of one node or endpoint.
#[derive(Default)]
pub(crate) struct TargetReport {
    /// Empty for an endpoint.
    pub node: String,
    /// `{"active":[…],"dropped":[…],"droppedCounts":{…}}`. It may have targets that were not selected. With
    /// `TargetSelection::label_lines`, the `discoveredLabels` of an active target may be a string that holds their JSON.
    pub list: Value,
    /// Further dropped targets, a line of JSON for each.
    pub dropped: String,
}

impl TargetReport {
    /// Reads the response of a node.
    pub(super) fn read(node: String, body: Vec<u8>, parses_dropped: bool) -> serde_json::Result<Self> {
        let mut dropped = String::from_utf8(body).map_err(serde::de::Error::custom)?;
        let mut rest = dropped.as_str();
        let mut next_line = || {
            let (line, after) = rest.split_once('\n').unwrap_or((rest, ""));
            rest = after;
            line
        };
        let mut list: Value = serde_json::from_str(next_line())?;
        let label_lines = list["labelLines"].as_u64().unwrap_or(0) as usize;
        let active = list.get_mut("active").and_then(Value::as_array_mut).into_iter().flatten();
        for labels in active.take(label_lines).filter_map(|target| target.get_mut("discoveredLabels")) {
            *labels = next_line().into();
        }
        let end = dropped.len() - rest.len();
        dropped.drain(..end);
        if parses_dropped && let Some(Value::Array(parsed)) = list.get_mut("dropped") {
            for line in std::mem::take(&mut dropped).lines() {
                parsed.push(serde_json::from_str(line)?);
            }
        }
        Ok(Self { node, list, dropped })
    }
}

impl ClusterApiResources {
    /// Reads the response of a node, away from the network threads.
    async fn read_targets(&self, node: &str, Binary(body): Binary) -> Result<TargetReport, String> {
        let (node, gets_labels) = (node.to_owned(), self.is_external);
        let read = koios_scheduler::compute(move || TargetReport::read(node, body, gets_labels));
        read.await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
    }

    async fn targets_of_peer(&self, peer: &Member, wanted: &TargetSelection) -> Result<TargetReport, String> {
        let peers = &self.querier.coordinator().peers;
        let response = peers.call::<SelectedTargets>(peer, wanted, REPORT_TIMEOUT).await;
        self.read_targets(&peer.name, response.map_err(|e| e.to_string())?).await
    }

    async fn targets_of_nodes(&self, mut wanted: TargetSelection) -> WithWarnings<TargetReport> {
        let own = match self.calls.call::<SelectedTargets>(&wanted).await {
            Ok(response) => self.read_targets(&self.me, response).await,
            Err(why) => Err(why.to_string()),
        };
        if let Ok(own) = &own {
            wanted.known_digests =
                serde_json::from_value(own.list["droppedDigests"].clone()).unwrap_or_default();
        }
        let view = self.querier.view();
        let peers = Vec::from_iter(view.peers().filter(|peer| peer.can_answer()));
        let reports =
            join_all(Vec::from_iter(peers.iter().map(|peer| self.targets_of_peer(peer, &wanted)))).await;
        let (mut found, mut warnings) = (Vec::new(), Vec::new());
        for (name, report) in
            [(&self.me, own)].into_iter().chain(peers.iter().map(|peer| &peer.name).zip(reports))
        {
            match report {
                Ok(report) => found.push(report),
                Err(why) => warnings.push(format!("no targets from node {name}: {why}")),
            }
        }
        WithWarnings { found, warnings }
    }

    /// The reports of all nodes, and the responses of external endpoints to `request`.
    pub(crate) async fn all_targets(
        &self,
        mut wanted: TargetSelection,
        request: TargetsRequest,
        via: &[String],
    ) -> WithWarnings<TargetReport> {
        wanted.dropped &= self.selectors().is_none();
        wanted.label_lines &= !self.is_external;
        let resource = ApiResourceRequest::Targets(request);
        let (WithWarnings { mut found, mut warnings }, outside) =
            join(self.targets_of_nodes(wanted), self.endpoint_resources(&resource, via)).await;
        let of_nodes = warnings.len();
        let of_jobs = found.iter().filter_map(|report| report.list["warnings"].as_array()).flatten();
        warnings.extend(of_jobs.filter_map(Value::as_str).map(str::to_owned).collect::<BTreeSet<_>>());
        let (known, unscraped) = unscraped::report(self, &found).await;
        let unnamed = |list| TargetReport { list, ..TargetReport::default() };
        found.push(unnamed(known));
        let external = self.querier.coordinator().local_querier.block_pool.own_labels();
        for report in found.iter_mut().filter(|_| self.is_external) {
            put_external_labels(ApiResource::Targets, &mut report.list, &external);
        }
        found.extend(outside.found.into_iter().map(unnamed));
        warnings.extend(unscraped.into_iter().chain(outside.warnings));
        if let Some(selectors) = self.selectors() {
            found.iter_mut().for_each(|report| retain_targets(selectors, &mut report.list));
            warnings.truncate(of_nodes);
        }
        WithWarnings { found, warnings }
    }
}
