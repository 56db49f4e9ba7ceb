//! StoreAPI server: series and labels of the whole cluster.
//!
//! It follows the rules of Thanos: matchers on external labels are evaluated first, replica labels are removed before
//! sorting and before sharding, limits count series, and missing data is a warning or an error, as the client asks.
//! Bounds: those of `ClientAdmission`, and `MATCHERS_MAX` matchers.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use koios_chunk::{Aggregate, SeriesChunks};
use koios_model::{Clock, Matcher, ReplicaSlot};
use koios_proto::thanos as pb;
use koios_proto::thanos::store_server::{Store, StoreServer};
use koios_scheduler::request_admission::RequestPermit;
use koios_scheduler::request_queue::RequestKind;
use tonic::{Request, Response, Status};

use crate::block_ranges::PREFER_RAW;
use crate::series_shard::SeriesShard;
use crate::storeapi::client_admission::ClientAdmission;
use crate::storeapi::series_frames::{aggregates_from_pb, chunk_to_pb, frames};
use crate::storeapi::{
    ApiSource, ApiSources, ClusterSource, SLOTS_HEADER, STORED_MERGED_SLOT, STORED_SLOT_LABEL, SeriesRequest,
    WithWarnings, matchers_from_pb, visited_clusters,
};

/// Maximum number of concurrent requests. Others wait: a single Querier of Thanos sends up to 80.
const REQUESTS_MAX: usize = 64;
/// The default timeout of a Querier. A request whose client gives up leaves the queue at once.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum number of matchers in a request.
const MATCHERS_MAX: usize = 1000;
/// Maximum size of a request, in bytes.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Maximum number of series in a batch.
const BATCH_MAX: usize = 1000;
/// Up to this many series are sorted without a change of thread.
const QUICK_SERIES_MAX: usize = 1000;

/// Serves the StoreAPI for the cluster.
pub struct StoreService {
    sources: ApiSources,
    admission: ClientAdmission,
}

type SeriesResponseStream = Pin<Box<dyn Stream<Item = Result<pb::SeriesResponse, Status>> + Send>>;

impl StoreService {
    /// A service for these sources.
    pub fn new(sources: ApiSources, clock: Arc<dyn Clock>) -> Self {
        Self { sources, admission: ClientAdmission::new(REQUESTS_MAX, clock) }
    }

    /// The service for a gRPC server.
    pub fn into_server(self) -> StoreServer<Self> {
        StoreServer::new(self)
            .max_decoding_message_size(REQUEST_BYTES_MAX)
            .max_encoding_message_size(usize::MAX)
    }

    /// Admits a request, selects its source, and reads the parts that all calls have in common.
    async fn admit(
        &self,
        call: &Request<impl koios_proto::prost::Message>,
        matchers: &[pb::LabelMatcher],
        (mint, maxt): (i64, i64),
    ) -> Result<(RequestPermit, ApiSource, SeriesRequest), Status> {
        let source = self.sources.of(call)?;
        let kind = match &source {
            // Requests for the cluster wait for these, and must leave slots to them.
            ApiSource::Sidecar(_) => RequestKind::Small,
            ApiSource::Cluster(cluster, _) if cluster.is_old_data(mint, maxt) => RequestKind::Blocks,
            ApiSource::Cluster(..) => RequestKind::Head,
        };
        if matchers.len() > MATCHERS_MAX {
            return Err(Status::invalid_argument(format!("more than {MATCHERS_MAX} matchers")));
        }
        let permit = self.admission.admit(call, kind, TIMEOUT).await?;
        let request = SeriesRequest {
            mint,
            maxt,
            matchers: matchers_from_pb(matchers)?,
            // Any resolution will do for labels.
            max_resolution_ms: i64::MAX,
            labels_only: true,
            keeps_slots: call.metadata().contains_key(SLOTS_HEADER),
            via: visited_clusters(call.metadata()),
            ..SeriesRequest::default()
        };
        Ok((permit, source, request))
    }
}

/// Checks that a request for series has a matcher on more than external labels, as every Thanos store requires.
fn has_inner(source: &dyn ClusterSource, matchers: &[Matcher]) -> Result<(), Status> {
    // The metric name is never an external label. Most requests end here, without a look at all producers.
    if matchers.iter().any(|m| &*m.name == "__name__") {
        return Ok(());
    }
    let streams = source.tsdb_infos();
    let external = |name: &str| !streams.is_empty() && streams.iter().all(|s| s.labels.get(name).is_some());
    if matchers.iter().any(|m| !external(&m.name)) {
        Ok(())
    } else {
        Err(Status::invalid_argument("no matchers specified (excluding external labels)"))
    }
}

/// Label names (`name` empty) or the values of label `name`.
async fn label_values(
    source: &dyn ClusterSource,
    request: SeriesRequest,
    name: &str,
) -> Result<WithWarnings<String>, Status> {
    let Some(slot_label) = source.slot_label().filter(|_| !request.keeps_slots) else {
        return source.label_values(request, name).await;
    };
    if name == slot_label || request.matchers.iter().any(|m| m.name == slot_label || name.is_empty()) {
        let WithWarnings { found, warnings } = source.series(request).await?;
        let pairs = found.iter().flat_map(|series| series.labels.iter());
        let texts =
            pairs.filter_map(|(n, v)| if name.is_empty() { Some(n) } else { (n == name).then_some(v) });
        let found = BTreeSet::from_iter(texts).into_iter().map(str::to_owned).collect();
        return Ok(WithWarnings { found, warnings });
    }
    let mut fetched = source.label_values(request, name).await?;
    let has_slots = || source.tsdb_infos().iter().any(|s| s.labels.get(slot_label).is_some());
    if name.is_empty() && !fetched.found.is_empty() && has_slots() {
        fetched.found.push(slot_label.to_owned());
    }
    Ok(fetched)
}

/// Whether a partial response is an error for the client.
pub(super) fn is_abort_strategy(disabled: bool, strategy: pb::PartialResponseStrategy) -> bool {
    disabled || strategy == pb::PartialResponseStrategy::Abort
}

pub(super) fn check_warnings(warnings: &[String], abort: bool) -> Result<(), Status> {
    match warnings.first() {
        Some(first) if abort => Err(Status::aborted(first.clone())),
        _ => Ok(()),
    }
}

/// Reads the shard of a request.
///
/// # Errors
/// `InvalidArgument` for an impossible shard.
pub fn shard_from_pb(shard: Option<pb::ShardInfo>) -> Result<Option<SeriesShard>, Status> {
    let Some(s) = shard.filter(|s| s.total_shards >= 1) else { return Ok(None) };
    if !(0..s.total_shards).contains(&s.shard_index) {
        return Err(Status::invalid_argument(format!("shard {} of {}", s.shard_index, s.total_shards)));
    }
    let (index, count) = (s.shard_index as u64, s.total_shards as u64);
    Ok(Some(SeriesShard { index, count, by: s.by, labels: s.labels }))
}

/// Options for the series of a response.
struct SeriesResponseOptions {
    replica_labels: Vec<String>,
    keeps_slots: bool,
    shard: Option<SeriesShard>,
    wanted: Vec<Aggregate>,
    limit: usize,
    batch: usize,
}

impl SeriesResponseOptions {
    /// Removes replica labels and the series of other shards, sorts the rest, and applies the limit.
    fn sorted(&self, mut series: Vec<SeriesChunks>) -> Vec<SeriesChunks> {
        for s in
            series.iter_mut().filter(|s| self.replica_labels.iter().any(|name| s.labels.get(name).is_some()))
        {
            s.labels = s.labels.without(&self.replica_labels);
        }
        if let Some(shard) = &self.shard {
            series.retain(|s| shard.contains(&s.labels));
        }
        // The sort is stable: replicas stay in the order of their full labels.
        series.sort_by(|a, b| a.labels.cmp(&b.labels));
        if self.limit > 0 {
            series.truncate(self.limit);
        }
        series
    }

    fn encode_series(&self, s: SeriesChunks) -> Result<Vec<pb::Series>, Status> {
        let mut labels = s.labels;
        if self.keeps_slots && !s.slot.is_foreign() {
            let slot = if s.slot == ReplicaSlot::MERGED { STORED_MERGED_SLOT } else { &s.slot.to_string() };
            labels = labels.with(STORED_SLOT_LABEL, slot);
        }
        let chunks = s.chunks.iter().map(|c| chunk_to_pb(c, &self.wanted)).collect::<Result<Vec<_>, _>>();
        let chunks = chunks.map_err(|e| Status::data_loss(format!("{labels}: {e}")))?;
        Ok(frames(&labels, chunks))
    }
}

/// The frames of the series, in batches if the client supports them, then the warnings.
fn responses(
    series: Vec<SeriesChunks>,
    options: SeriesResponseOptions,
    warnings: Vec<String>,
    permit: RequestPermit,
) -> SeriesResponseStream {
    use pb::series_response::Result as Part;
    let mut series = series.into_iter();
    let mut ready = std::collections::VecDeque::new();
    let size = options.batch.clamp(1, BATCH_MAX);
    let frames = std::iter::from_fn(move || {
        let _held = &permit;
        while ready.len() < size {
            let Some(one) = series.next() else { break };
            match options.encode_series(one) {
                Ok(frames) => ready.extend(frames),
                Err(e) => return Some(Err(e)),
            }
        }
        if size > 1 && !ready.is_empty() {
            let batch: Vec<pb::Series> = ready.drain(..ready.len().min(size)).collect();
            return Some(Ok(Part::Batch(pb::SeriesBatch { series: batch })));
        }
        ready.pop_front().map(|one| Ok(Part::Series(one)))
    });
    let texts = warnings.into_iter().map(|w| Ok(Part::Warning(w)));
    let parts = frames.chain(texts).map(|r| r.map(|part| pb::SeriesResponse { result: Some(part) }));
    Box::pin(futures::stream::iter(parts))
}

#[tonic::async_trait]
impl Store for StoreService {
    type SeriesStream = SeriesResponseStream;

    async fn series(
        &self,
        call: Request<pb::SeriesRequest>,
    ) -> Result<Response<SeriesResponseStream>, Status> {
        let r = call.get_ref();
        let (permit, source, request) = self.admit(&call, &r.matchers, (r.min_time, r.max_time)).await?;
        let (source, r) = (source.source(), call.into_inner());
        let abort = is_abort_strategy(r.partial_response_disabled, r.partial_response_strategy());
        has_inner(source, &request.matchers)?;
        let options = SeriesResponseOptions {
            shard: shard_from_pb(r.shard_info)?,
            wanted: aggregates_from_pb(&r.aggregates),
            replica_labels: r.without_replica_labels.clone(),
            keeps_slots: request.keeps_slots,
            limit: r.limit.max(0) as usize,
            batch: r.response_batch_size.max(1) as usize,
        };
        // A client that names no aggregate may be unable to read downsampled chunks.
        let reads_aggregates = r.skip_chunks || r.aggregates.iter().any(|a| *a != pb::Aggr::Raw as i32);
        let request = SeriesRequest {
            max_resolution_ms: r.max_resolution_window.max(if reads_aggregates { PREFER_RAW } else { 0 }),
            labels_only: r.skip_chunks,
            without_labels: r.without_replica_labels,
            ..request
        };
        let fetched = source.series(request).await?;
        check_warnings(&fetched.warnings, abort)?;
        let is_quick = fetched.found.len() <= QUICK_SERIES_MAX;
        let sort = move || (options.sorted(fetched.found), options);
        let sorted = if is_quick { Ok(sort()) } else { koios_scheduler::compute(sort).await };
        let (series, options) = sorted.map_err(|e| Status::internal(e.to_string()))?;
        Ok(Response::new(responses(series, options, fetched.warnings, permit)))
    }

    async fn label_names(
        &self,
        call: Request<pb::LabelNamesRequest>,
    ) -> Result<Response<pb::LabelNamesResponse>, Status> {
        let r = call.get_ref();
        let (_permit, source, request) = self.admit(&call, &r.matchers, (r.start, r.end)).await?;
        let (source, r) = (source.source(), call.into_inner());
        let abort = is_abort_strategy(r.partial_response_disabled, r.partial_response_strategy());
        let mut fetched = label_values(source, request, "").await?;
        check_warnings(&fetched.warnings, abort)?;
        fetched.found.retain(|n| !r.without_replica_labels.contains(n));
        let names = sort_dedup_limit(fetched.found, r.limit);
        Ok(Response::new(pb::LabelNamesResponse { names, warnings: fetched.warnings, hints: None }))
    }

    async fn label_values(
        &self,
        call: Request<pb::LabelValuesRequest>,
    ) -> Result<Response<pb::LabelValuesResponse>, Status> {
        let r = call.get_ref();
        let (_permit, source, request) = self.admit(&call, &r.matchers, (r.start, r.end)).await?;
        let (source, r) = (source.source(), call.into_inner());
        if r.label.is_empty() {
            return Err(Status::invalid_argument("label name parameter cannot be empty"));
        }
        let abort = is_abort_strategy(r.partial_response_disabled, r.partial_response_strategy());
        if r.without_replica_labels.contains(&r.label) {
            return Ok(Response::new(pb::LabelValuesResponse::default()));
        }
        let fetched = label_values(source, request, &r.label).await?;
        check_warnings(&fetched.warnings, abort)?;
        let values = sort_dedup_limit(fetched.found, r.limit);
        Ok(Response::new(pb::LabelValuesResponse { values, warnings: fetched.warnings, hints: None }))
    }
}

/// Sorts, removes duplicates and applies the limit.
fn sort_dedup_limit(mut texts: Vec<String>, limit: i64) -> Vec<String> {
    texts.sort_unstable();
    texts.dedup();
    if limit > 0 {
        texts.truncate(limit as usize);
    }
    texts
}
