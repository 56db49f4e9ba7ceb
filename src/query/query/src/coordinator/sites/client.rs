//! Asks the sites of one share for its rows.
//!
//! Of replicas, the first sends rows and all send a digest of their samples. If these are equal, one copy is whole.

use std::time::Duration;

use futures::future::join_all;
use koios_promql::{Partitioning, PushdownParts};
use koios_proto::peer as pb;
use koios_proto::prost::Message;
use koios_proto::site::{SiteQuery, SiteReply, SiteRequest};
use koios_store::endpoints::Endpoint;
use tonic::{Code, Status};

use super::Setback;
use super::shares::Share;
use super::site_wire::{FORMAT, PartitionRows, decode_versions};
use crate::coordinator::endpoints::{forward_path, hide_message, timeout_for};
use crate::coordinator::prepared_query::{EvaluationSetup, RunningQuery};
use crate::coordinator::querier::Querier;
use crate::coordinator::query_client::FetchBudget;
use crate::request::fragment_pb::matchers_to_pb;
use crate::request::pushdown::PushdownRequest;
use crate::request::pushdown_pb::request_to_pb;
use crate::request::query_trace::SourceCost;
use crate::request::select_params::SelectParams;
use crate::samples::sample_reader::SampleReader;
use crate::samples::site_share::SiteShare;
use crate::stats::count;

/// A site that answers with one of these may still serve chunks.
const REFUSALS: [Code; 4] =
    [Code::Unimplemented, Code::PermissionDenied, Code::InvalidArgument, Code::OutOfRange];

pub(super) fn cluster_of(endpoint: &Endpoint) -> String {
    endpoint.site().map(|site| site.cluster.clone()).unwrap_or_default()
}

impl Querier {
    /// `select` is any select of the query.
    pub(super) async fn ask_for_share(
        &self,
        run: &RunningQuery,
        select: &SelectParams,
        share: &Share,
        partitioning: &Partitioning,
        budget: &FetchBudget,
    ) -> Result<PartitionRows, Setback> {
        let (query, first) = (self.site_query(run, select, share, partitioning), &share.sites[0]);
        let (_pending, begun_us) = (run.pending.add(first.display_name()), self.coordinator.hedger.now_us());
        let mut calls = Vec::new();
        for (at, site) in share.sites.iter().enumerate() {
            let query = SiteQuery {
                parts: if at == 0 { partitioning.parts.clone() } else { Vec::new() },
                ..query.clone()
            };
            calls.push(self.call_site(site, Some(query), &run.setup, &run.options.via, timeout_for(select)));
        }
        let (mut replies, mut lost) = (Vec::new(), Vec::new());
        for (reply, site) in join_all(calls).await.into_iter().zip(&share.sites) {
            let mut cost = SourceCost {
                requests: 1,
                micros: self.coordinator.micros_since(begun_us),
                ..SourceCost::default()
            };
            match reply {
                Ok(reply) => replies.push(reply),
                Err(e) if REFUSALS.contains(&e.code()) => {
                    replies.push(SiteReply { declined: e.to_string(), ..SiteReply::default() })
                }
                Err(e) => lost.push((cluster_of(site), cost.error.insert(e.message().to_owned()).clone())),
            }
            cost.error.iter_mut().for_each(|why| hide_message(select, why));
            select.trace.add(&site.short_name(), "site", cost);
        }
        if !lost.is_empty() {
            return Err(Setback::Lost(lost));
        }
        let declined = |why: &str| Setback::Declined(format!("{}: {why}", first.display_name()));
        if let Some(reply) = replies.iter_mut().find(|reply| !reply.declined.is_empty()) {
            hide_message(select, &mut reply.declined);
            return Err(declined(&reply.declined));
        }
        if replies.iter().any(|reply| reply.digest != replies[0].digest) {
            return Err(declined("its replica has other samples"));
        }
        let (encoded, name) = (replies.swap_remove(0).rows, first.display_name());
        if !PartitionRows::size(&encoded).is_some_and(|bytes| budget.charge(bytes)) {
            return Err(budget
                .no_memory()
                .map_or_else(|| declined("its rows are too large"), |e| Setback::Failed(e.into())));
        }
        let bytes = encoded.len() as u64;
        let rows = self.run_on_pool(move || PartitionRows::decode(&encoded, &name)).await?;
        let mut rows = rows.ok_or_else(|| declined("its rows are malformed"))?;
        for gap in rows.selects.iter_mut().flat_map(|one| &mut one.gaps) {
            hide_message(select, &mut gap.reason);
            gap.label_sets = vec![share.labels.clone()];
        }
        let series = rows.parts.iter().map(|part| part.rows.len() as u64).sum();
        select.trace.add(&first.short_name(), "site", SourceCost { series, bytes, ..SourceCost::default() });
        count(&self.coordinator.stats.pushed);
        Ok(rows)
    }

    fn site_query(
        &self,
        run: &RunningQuery,
        select: &SelectParams,
        share: &Share,
        partitioning: &Partitioning,
    ) -> SiteQuery {
        let (labels, hidden, named) =
            (share.labels.clone(), share.hidden.clone(), run.options.tenants.as_ref());
        let shown = SiteShare { labels, hidden, tenants: self.tenants_or_default(named) };
        let request = PushdownRequest {
            scope: select.fragment(true, Vec::new(), false),
            query: run.query.clone(),
            params: run.params.clone(),
            what: PushdownParts::default(),
            heads: Default::default(),
            reader: SampleReader { tenants: None, share: Some(shown.into()), ..select.reader.clone() },
            taken: Default::default(),
        };
        let deadline_ms = timeout_for(select).as_millis() as u64 + 1;
        let scope =
            pb::Scope { own: true, deadline_ms, max_resolution: run.resolution_ms, ..pb::Scope::default() };
        let selectors =
            named.and_then(|scope| scope.selectors()).map_or(&[][..], |selectors| selectors.all()).iter();
        let selector = |matchers: &Vec<_>| pb::SelectRequest {
            matchers: matchers_to_pb(matchers),
            ..Default::default()
        };
        SiteQuery {
            format: FORMAT,
            request: request_to_pb(&request, scope).encode_to_vec(),
            names: partitioning.names.clone(),
            parts: Vec::new(),
            reads_old_data: run.plan.selects().iter().any(|s| self.is_old_data(s.min_time_ms, s.max_time_ms)),
            wants_digest: share.sites.len() > 1,
            // Credentials without any selector see nothing, and ask no site.
            selectors: selectors.map(|matchers| selector(matchers).encode_to_vec()).collect(),
        }
    }

    /// One request to a site. The versions in its reply go to the trace.
    pub(super) async fn call_site(
        &self,
        site: &Endpoint,
        query: Option<SiteQuery>,
        setup: &EvaluationSetup,
        via: &[String],
        timeout: Duration,
    ) -> Result<SiteReply, Status> {
        let (endpoints, bytes_max) = (&self.coordinator.endpoints, self.limits().fetch_bytes_max as usize);
        let request =
            &SiteRequest { cluster: cluster_of(site), query, version: setup.version_request.clone() };
        let via = &forward_path(endpoints, via).unwrap_or_default();
        let call = endpoints.call(site, |client| async move {
            client.evaluate(request.clone(), via, timeout, bytes_max).await
        });
        let late = |_| Status::deadline_exceeded(format!("no answer within {timeout:?}"));
        let reply = tokio::time::timeout(timeout, call).await.map_err(late).flatten();
        setup.trace.record_site_versions(
            &request.cluster,
            &decode_versions(reply.as_ref().map_or(&[], |reply| &reply.versions)),
        );
        reply
    }
}
