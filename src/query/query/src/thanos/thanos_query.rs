//! Thanos' Query service: PromQL over gRPC, for queriers that forward whole queries or parts of them.
//!
//! Translates messages to queries, and results to messages: one time series for each series, warnings first and
//! statistics last. Times are whole seconds, as in the messages. A query plan beside the query text is ignored,
//! because the text says the same. Results of type string are refused, because the messages cannot carry them. Limit:
//! `POINTS_MAX` steps, as over HTTP; all other limits are the querier's.

use std::pin::Pin;
use std::sync::Arc;

use futures::{Stream, stream};
use koios_model::histogram::CounterReset;
use koios_model::{FloatHistogram, Labels};
use koios_promql::{QueryValue, SampleValue};
use koios_proto::prometheus as wire;
use koios_proto::thanos as pb;
use koios_proto::thanos::query_server::{Query, QueryServer};
use koios_store::storeapi::server::shard_from_pb;
use koios_store::storeapi::{matchers_from_pb, visited_clusters};
use koios_tenant::TenantAccess;
use tonic::{Request, Response, Status};

use crate::coordinator::querier::{Querier, QueryRequest, QueryResponse};
use crate::request::missing_range::MissingRange;
use crate::request::query_options::{MaxResolution, QueryOptions};
use crate::request::status::status;

/// Maximum number of steps of a range query.
const POINTS_MAX: i64 = 11_000;
/// Maximum number of series in a batch.
const BATCH_MAX: usize = 1000;

/// Serves Thanos' Query API over gRPC.
pub struct QueryService {
    querier: Arc<Querier>,
}

type QueryResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl QueryService {
    /// Runs queries on a querier.
    pub fn new(querier: Arc<Querier>) -> Self {
        Self { querier }
    }

    /// The options that do not come from the message. Clients see the external labels that Info announces.
    fn options<T>(&self, request: &Request<T>) -> QueryOptions {
        QueryOptions {
            named: true,
            has_external_labels: !self.querier.coordinator().local_querier.block_pool.own_labels().is_empty(),
            via: visited_clusters(request.metadata()),
            tenants: request.extensions().get::<TenantAccess>().map(|access| access.scope.clone()),
            ..QueryOptions::default()
        }
    }

    /// The tonic service.
    pub fn into_server(self) -> QueryServer<Self> {
        QueryServer::new(self).max_encoding_message_size(usize::MAX)
    }
}

fn ms(seconds: i64, what: &str) -> Result<i64, Status> {
    let wrong = || Status::invalid_argument(format!("{what}: {seconds} seconds are too many"));
    seconds.checked_mul(1000).ok_or_else(wrong)
}

// Instant and range messages have these fields in common, but different types.
macro_rules! common {
    ($r:ident) => {
        QueryRequestFields {
            query: $r.query,
            timeout_seconds: $r.timeout_seconds,
            max_resolution_seconds: $r.max_resolution_seconds,
            lookback_delta_seconds: $r.lookback_delta_seconds,
            replica_labels: $r.replica_labels,
            store_matchers: $r.store_matchers,
            shard_info: $r.shard_info,
            enable_dedup: $r.enable_dedup,
            enable_partial_response: $r.enable_partial_response,
        }
    };
}

macro_rules! as_result {
    ($part:ident, $kind:ident) => {
        match $part {
            QueryResponsePart::Warning(w) => $kind::Warnings(w),
            QueryResponsePart::Series(s) => $kind::Timeseries(s),
            QueryResponsePart::Batch(series) => $kind::TimeseriesBatch(pb::TimeSeriesBatch { series }),
            QueryResponsePart::Stats(s) => $kind::Stats(s),
        }
    };
}

/// Fields that instant and range requests have in common.
struct QueryRequestFields {
    query: String,
    timeout_seconds: i64,
    max_resolution_seconds: i64,
    lookback_delta_seconds: i64,
    replica_labels: Vec<String>,
    store_matchers: Vec<pb::StoreMatchers>,
    shard_info: Option<pb::ShardInfo>,
    enable_dedup: bool,
    enable_partial_response: bool,
}

impl QueryRequestFields {
    fn request(
        self,
        start_ms: i64,
        end_ms: i64,
        step_ms: i64,
        options: QueryOptions,
    ) -> Result<QueryRequest, Status> {
        let stores: Result<Vec<_>, Status> =
            self.store_matchers.iter().map(|m| matchers_from_pb(&m.label_matchers)).collect();
        let lookback_ms = ms(self.lookback_delta_seconds, "lookback_delta_seconds")?;
        let timeout_ms = ms(self.timeout_seconds, "timeout_seconds")?;
        Ok(QueryRequest {
            query: self.query,
            start_ms,
            end_ms,
            step_ms,
            lookback_ms: (lookback_ms > 0).then_some(lookback_ms),
            timeout_ms: u64::try_from(timeout_ms).ok().filter(|ms| *ms > 0),
            partial: Some(self.enable_partial_response),
            options: QueryOptions {
                resolution: MaxResolution::Fixed(ms(
                    self.max_resolution_seconds.max(0),
                    "max_resolution_seconds",
                )?),
                replica_labels: (!self.replica_labels.is_empty()).then_some(self.replica_labels),
                keep_replicas: !self.enable_dedup,
                stores: stores?,
                shard: shard_from_pb(self.shard_info)?,
                ..options
            },
        })
    }
}

/// One message of a response.
enum QueryResponsePart {
    Warning(String),
    Series(wire::TimeSeries),
    Batch(Vec<wire::TimeSeries>),
    Stats(pb::QueryStats),
}

fn encode_response(response: QueryResponse, batch: i64) -> Result<Vec<QueryResponsePart>, Status> {
    let QueryResponse { output, gaps, .. } = response;
    let series = all_series(output.value)?;
    let warnings = gaps.iter().map(MissingRange::to_warning).chain(output.warnings).chain(output.infos);
    let mut parts: Vec<QueryResponsePart> = warnings.map(QueryResponsePart::Warning).collect();
    match usize::try_from(batch).unwrap_or(0).min(BATCH_MAX) {
        0 | 1 => parts.extend(series.into_iter().map(QueryResponsePart::Series)),
        size => {
            let mut series = series.into_iter().peekable();
            while series.peek().is_some() {
                parts.push(QueryResponsePart::Batch(series.by_ref().take(size).collect()));
            }
        }
    }
    let cost = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
    let (samples_total, peak_samples) =
        (cost(output.stats.samples_queryable), cost(output.stats.samples_peak));
    parts.push(QueryResponsePart::Stats(pb::QueryStats { samples_total, peak_samples }));
    Ok(parts)
}

fn all_series(value: QueryValue) -> Result<Vec<wire::TimeSeries>, Status> {
    Ok(match value {
        QueryValue::Scalar(t, v) => vec![time_series(&Labels::empty(), [(t, v)].into_iter(), &[])],
        QueryValue::String(..) => {
            return Err(Status::invalid_argument(
                "the query returns a string, which the Thanos Query API cannot carry",
            ));
        }
        QueryValue::Vector(samples) => {
            let one = |s: &koios_promql::VectorSample| match &s.value {
                SampleValue::Float(v) => time_series(&s.labels, [(s.t_ms, *v)].into_iter(), &[]),
                SampleValue::Histogram(h) => {
                    time_series(&s.labels, std::iter::empty(), &[(s.t_ms, h.clone())])
                }
            };
            samples.iter().map(one).collect()
        }
        QueryValue::Matrix(all) => {
            all.iter().map(|s| time_series(&s.labels, s.floats.iter(), &s.histograms)).collect()
        }
    })
}

fn time_series(
    labels: &Labels,
    floats: impl Iterator<Item = (i64, f64)>,
    histograms: &[(i64, Arc<FloatHistogram>)],
) -> wire::TimeSeries {
    let label = |(name, value): (&str, &str)| wire::Label { name: name.to_owned(), value: value.to_owned() };
    wire::TimeSeries {
        labels: labels.iter().map(label).collect(),
        samples: floats.map(|(timestamp, value)| wire::Sample { value, timestamp }).collect(),
        histograms: histograms.iter().map(|(t, h)| histogram(*t, h)).collect(),
        ..wire::TimeSeries::default()
    }
}

fn histogram(timestamp: i64, h: &FloatHistogram) -> wire::Histogram {
    use wire::histogram::{Count, ResetHint, ZeroCount};
    let spans = |side: &koios_model::histogram::Buckets| {
        side.spans.iter().map(|s| wire::BucketSpan { offset: s.offset, length: s.length }).collect()
    };
    let hint = match h.reset_hint {
        CounterReset::Unknown => ResetHint::Unknown,
        CounterReset::Reset => ResetHint::Yes,
        CounterReset::NotReset => ResetHint::No,
        CounterReset::Gauge => ResetHint::Gauge,
    };
    wire::Histogram {
        count: Some(Count::CountFloat(h.count)),
        zero_count: Some(ZeroCount::ZeroCountFloat(h.zero_count)),
        sum: h.sum,
        schema: h.schema,
        zero_threshold: h.zero_threshold,
        negative_spans: spans(&h.negative),
        negative_counts: h.negative.counts.clone(),
        positive_spans: spans(&h.positive),
        positive_counts: h.positive.counts.clone(),
        reset_hint: hint.into(),
        timestamp,
        custom_values: h.custom_values.to_vec(),
        ..wire::Histogram::default()
    }
}

#[tonic::async_trait]
impl Query for QueryService {
    type QueryStream = QueryResponseStream<pb::QueryResponse>;
    type QueryRangeStream = QueryResponseStream<pb::QueryRangeResponse>;

    async fn query(&self, request: Request<pb::QueryRequest>) -> Result<Response<Self::QueryStream>, Status> {
        use pb::query_response::Result as Out;
        let (options, r) = (self.options(&request), request.into_inner());
        let time = ms(r.time_seconds, "time_seconds")?;
        let common = common!(r);
        let answer =
            self.querier.query(common.request(time, time, 0, options)?).await.map_err(|e| status(&e))?;
        let out = |part| Ok(pb::QueryResponse { result: Some(as_result!(part, Out)) });
        let parts = self.querier.run_on_pool(move || encode_response(answer, r.response_batch_size)).await;
        Ok(Response::new(Box::pin(stream::iter(parts.map_err(|e| status(&e))??.into_iter().map(out)))))
    }

    async fn query_range(
        &self,
        request: Request<pb::QueryRangeRequest>,
    ) -> Result<Response<Self::QueryRangeStream>, Status> {
        use pb::query_range_response::Result as Out;
        let (options, r) = (self.options(&request), request.into_inner());
        let (start, end) =
            (ms(r.start_time_seconds, "start_time_seconds")?, ms(r.end_time_seconds, "end_time_seconds")?);
        let step = ms(r.interval_seconds, "interval_seconds")?;
        if step <= 0 || end < start || end.saturating_sub(start) / step > POINTS_MAX {
            let want =
                format!("want start <= end, an interval of a second or more, and at most {POINTS_MAX} steps");
            return Err(Status::invalid_argument(want));
        }
        let common = common!(r);
        let answer =
            self.querier.query(common.request(start, end, step, options)?).await.map_err(|e| status(&e))?;
        let out = |part| Ok(pb::QueryRangeResponse { result: Some(as_result!(part, Out)) });
        let parts = self.querier.run_on_pool(move || encode_response(answer, r.response_batch_size)).await;
        Ok(Response::new(Box::pin(stream::iter(parts.map_err(|e| status(&e))??.into_iter().map(out)))))
    }
}
