//! Evaluates a share of this cluster's series for another cluster, with the limits and the pushdown of any query here.

use std::sync::Arc;

use futures::future::BoxFuture;
use koios_model::{
    CounterReset, ErrorCode, FloatHistogram, HasErrorCode, METRIC_NAME, MatchType, Matcher, SampleColumns,
    cooperative,
};
use koios_promql::{EvalError, QueryParams, QueryPlan, SeriesSet, WireWriter};
use koios_proto::peer as pb;
use koios_proto::prost::Message;
use koios_proto::site::{SiteQuery, SiteReply};
use koios_store::ExternalLabelMode;
use koios_tenant::{Selectors, TenantScope};
use tonic::Status;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Setback;
use super::site_wire::FORMAT;
use crate::coordinator::inputs::FetchedInputs;
use crate::coordinator::prepared_query::RunningQuery;
use crate::coordinator::querier::{Querier, QueryRequest};
use crate::request::error::QueryError;
use crate::request::fragment_pb::{matchers_from_pb, scope_from_pb};
use crate::request::pushdown::PushdownRequest;
use crate::request::pushdown_pb::request_from_pb;
use crate::request::query_options::{MaxResolution, QueryOptions};
use crate::request::query_trace::QueryTrace;
use crate::request::select_params::SelectParams;
use crate::request::status::status;
use crate::samples::sample_reader::SampleReader;
use crate::samples::site_share::SiteShare;

/// A request that was checked.
struct ShareRequest {
    query: SiteQuery,
    request: PushdownRequest,
    share: Arc<SiteShare>,
    selectors: Option<Selectors>,
}

impl ShareRequest {
    fn decode(query: SiteQuery) -> Option<Self> {
        let message = pb::EvaluateRequest::decode(&*query.request).ok().filter(|_| query.format == FORMAT)?;
        let scope = scope_from_pb(message.scope.as_ref()?).ok()?;
        let request = request_from_pb(message, scope).ok()?;
        let selector =
            |bytes: &Vec<u8>| matchers_from_pb(&pb::SelectRequest::decode(&**bytes).ok()?.matchers).ok();
        let selectors = query.selectors.iter().map(selector).collect::<Option<Vec<_>>>()?;
        let selectors = (!selectors.is_empty()).then(|| Selectors::new(selectors));
        Some(Self { query, share: request.reader.share.clone()?, request, selectors })
    }
}

fn declined(why: impl ToString) -> SiteReply {
    SiteReply { declined: why.to_string(), ..SiteReply::default() }
}

impl Querier {
    /// Answers a request that has come through the clusters `via` and may read these tenants. It takes no place among the
    /// running queries, or clusters that ask each other could wait for ever.
    ///
    /// # Errors
    /// If this node cannot answer now. After any other error the reply is declined.
    pub fn evaluate_share(
        &self,
        query: SiteQuery,
        tenants: Option<TenantScope>,
        via: Vec<String>,
        trace: QueryTrace,
    ) -> BoxFuture<'_, Result<SiteReply, Status>> {
        Box::pin(async move {
            // Those of the request take their place.
            if tenants.as_ref().is_some_and(|scope| scope.selectors().is_some()) {
                return Ok(declined("these credentials have selectors"));
            }
            let Some(asked) = ShareRequest::decode(query) else {
                return Ok(declined("it runs another version of Koios"));
            };
            let resolution = MaxResolution::Fixed(asked.request.scope.max_resolution_ms);
            let options =
                QueryOptions { resolution, via, tenants, skips_remote_read: true, ..QueryOptions::default() };
            match self.answer_share(&asked, options, trace).await {
                Err(e) if matches!(e.code(), ErrorCode::Unavailable | ErrorCode::Timeout) => Err(status(&e)),
                answer => Ok(answer.unwrap_or_else(declined)),
            }
        })
    }

    async fn answer_share(
        &self,
        asked: &ShareRequest,
        options: QueryOptions,
        trace: QueryTrace,
    ) -> Result<SiteReply, QueryError> {
        let PushdownRequest { query, params, scope, .. } = &asked.request;
        let QueryParams { start_ms, end_ms, step_ms, lookback_ms, .. } = *params;
        let (lookback_ms, timeout_ms) = (Some(lookback_ms), Some(scope.timeout.as_millis() as u64));
        let request = QueryRequest {
            query: query.clone(),
            start_ms,
            end_ms,
            step_ms,
            lookback_ms,
            timeout_ms,
            partial: Some(true),
            options,
        };
        let mut query = self.prepare(request).await?;
        query.params = QueryParams { limits: query.params.limits.clone(), ..params.clone() };
        query.plan = Arc::new(QueryPlan::new(&query.expr, &query.params)?);
        let run = self.begin(&query, (start_ms, end_ms), &self.setup(trace)).await?;
        self.with_retries(&run.deadline, |push_down| self.read_share(&run, asked, push_down)).await
    }

    async fn read_share(
        &self,
        run: &RunningQuery,
        asked: &ShareRequest,
        push_down: bool,
    ) -> Result<SiteReply, QueryError> {
        let SiteQuery { names, parts, wants_digest, .. } = &asked.query;
        let (partitioning, wants) =
            (run.plan.partitioning(names.clone()), self.selects_of_share(run, asked, &asked.share));
        if partitioning.parts.is_empty() || (!parts.is_empty() && *parts != partitioning.parts) {
            return Ok(declined("its version of Koios divides the query in another way"));
        }
        // A digest needs the samples, of which the pushdown still fetches only one copy.
        let pushed = push_down.then(|| if *wants_digest { Vec::new() } else { run.plan.pushdown_parts() });
        let is_inside = |id: usize| partitioning.is_inside[id];
        let (mut inputs, has_unnamed) = tokio::try_join!(
            self.fetch_inputs(run, &wants, &is_inside, pushed),
            self.has_unnamed_producers(run, asked)
        )?;
        if has_unnamed {
            return Ok(declined("its nodes have blocks of other producers in buckets of their own"));
        }
        let mut reply = SiteReply::default();
        if *wants_digest {
            (reply.digest, inputs) =
                self.run_on_pool(move || digest(&inputs, &wants).map(|digest| (digest, inputs))).await??;
        }
        if !parts.is_empty() {
            let rows = match self.evaluate_partition(run, inputs, &partitioning).await {
                Ok(rows) => rows,
                Err(Setback::Failed(e)) => return Err(e),
                Err(_) => {
                    return Ok(declined("the result depends on the series of other sites, or is too large"));
                }
            };
            reply.rows = self
                .run_on_pool(move || rows.encode())
                .await?
                .map_err(|e| QueryError::Internal(e.to_string()))?;
        }
        Ok(reply)
    }

    fn selects_of_share(
        &self,
        run: &RunningQuery,
        asked: &ShareRequest,
        share: &SiteShare,
    ) -> Vec<SelectParams> {
        let mut reader = asked.request.reader.clone();
        // As over the StoreAPI: with an external label of that name, the whole cluster is one replica.
        let own = self.coordinator.local_querier.block_pool.own_labels();
        reader.replica_labels.is_named |= own.get(&self.limits().replica_labels.slot_label).is_some();
        let of_share = |mut select: SelectParams| {
            let (SampleReader { options, counted_by, .. }, share) =
                (select.reader, share.restrict(&mut select.matchers));
            select.reader = SampleReader { options, counted_by, share: Some(share.into()), ..reader.clone() };
            select.label_mode = ExternalLabelMode::All;
            self.restricted(select, run.options.tenants.as_ref()).with_selectors(asked.selectors.as_ref())
        };
        self.unrestricted_selects(run).into_iter().map(of_share).collect()
    }

    /// Whether a peer with another bucket has matching series without this cluster's labels. The description of this site
    /// does not name their producers, so nobody would ask for them.
    async fn has_unnamed_producers(
        &self,
        run: &RunningQuery,
        asked: &ShareRequest,
    ) -> Result<bool, QueryError> {
        let bucket = run.view.local_member().map(|me| &me.record.bucket);
        if run.view.members.values().all(|m| Some(&m.record.bucket) == bucket || !m.serves_own_data()) {
            return Ok(false);
        }
        let (all, mut selects) =
            (SiteShare { labels: Default::default(), ..(*asked.share).clone() }, Vec::new());
        for select in self.selects_of_share(run, asked, &all) {
            for (name, value) in &self.coordinator.local_querier.block_pool.own_labels() {
                let mut select = select.clone();
                select.matchers.extend(Matcher::new(MatchType::NotEqual, name, value));
                select.outside.skips_all = true;
                selects.push(select);
            }
        }
        let calls = Vec::from_iter(
            selects.iter().map(|select| self.coordinator.label_values(&run.view, select, METRIC_NAME)),
        );
        Ok(futures::future::try_join_all(calls).await?.iter().any(|(names, _)| !names.is_empty()))
    }
}

/// Of the labels and samples of all series, whatever their order and their chunks.
fn digest(inputs: &FetchedInputs, wants: &[SelectParams]) -> Result<u64, EvalError> {
    let (mut sum, mut samples, mut w) = (0u64, SampleColumns::default(), WireWriter::default());
    for ((select, want), seed) in inputs.selects.iter().zip(wants).zip(0..) {
        let mut reader = select.series.reader(None);
        for at in 0..select.series.len() {
            cooperative::yield_now();
            samples.clear();
            w.0.clear();
            w.labels(&reader.read(at, want.mint, want.maxt, &mut samples)?);
            w.floats(&samples.values);
            for (at, t) in samples.times.iter().enumerate() {
                [*t, samples.start(at)].into_iter().for_each(|t| w.word(t as u64));
                if let Some(h) = samples.histogram(at) {
                    // The hint tells where a chunk began.
                    w.histogram(&FloatHistogram { reset_hint: CounterReset::Unknown, ..(**h).clone() });
                }
            }
            sum = sum.wrapping_add(if samples.is_empty() { 0 } else { xxh3_64_with_seed(&w.0, seed) });
        }
    }
    Ok(sum)
}
