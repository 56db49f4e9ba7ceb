//! StoreAPI server: series and labels of the whole cluster.
//!
//! It follows the rules of Thanos: matchers on external labels are evaluated first, replica labels are removed before
//! sorting and before sharding, limits count series, and missing data is a warning or an error, as the client asks.
//! Bounds: `REQUESTS_MAX` concurrent requests, `MATCHERS_MAX` matchers.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;

use futures::Stream;
use koios_chunk::{Aggregate, SeriesChunks};
use koios_model::Matcher;
use koios_proto::thanos as pb;
use koios_proto::thanos::store_server::{Store, StoreServer};
use koios_tenant::names::with_label;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Request, Response, Status};

use crate::block_ranges::PREFER_RAW;
use crate::series_shard::SeriesShard;
use crate::storeapi::series_frames::{aggregates_from_pb, chunk_to_pb, frames};
use crate::storeapi::{
    ApiSources, ClusterSource, SLOTS_HEADER, STORED_SLOT_LABEL, SeriesRequest, WithWarnings,
    matchers_from_pb, visited_clusters,
};

/// Maximum number of concurrent requests.
pub const REQUESTS_MAX: usize = 64;
/// Maximum number of matchers in a request.
const MATCHERS_MAX: usize = 1000;
/// Maximum size of a request, in bytes.
const QUESTION_BYTES_MAX: usize = 4 << 20;
/// Maximum number of series in a batch.
const BATCH_MAX: usize = 1000;

/// Serves the StoreAPI for the cluster.
pub struct StoreService {
    sources: ApiSources,
    permits: Arc<Semaphore>,
}

type SeriesResponseStream = Pin<Box<dyn Stream<Item = Result<pb::SeriesResponse, Status>> + Send>>;

impl StoreService {
    /// A service for these sources.
    pub fn new(sources: ApiSources) -> Self {
        Self { sources, permits: Arc::new(Semaphore::new(REQUESTS_MAX)) }
    }

    /// The service for a gRPC server.
    pub fn into_server(self) -> StoreServer<Self> {
        StoreServer::new(self)
            .max_decoding_message_size(QUESTION_BYTES_MAX)
            .max_encoding_message_size(usize::MAX)
    }

    fn admit(&self) -> Result<OwnedSemaphorePermit, Status> {
        let full =
            |_| Status::resource_exhausted(format!("overloaded: {REQUESTS_MAX} requests are in progress"));
        self.permits.clone().try_acquire_owned().map_err(full)
    }
}

/// The parts of a request that all calls have in common.
fn series_request<T>(request: &Request<T>, matchers: &[pb::LabelMatcher]) -> Result<SeriesRequest, Status> {
    if matchers.len() > MATCHERS_MAX {
        return Err(Status::invalid_argument(format!("more than {MATCHERS_MAX} matchers")));
    }
    Ok(SeriesRequest {
        matchers: matchers_from_pb(matchers)?,
        // Any resolution will do for labels.
        max_resolution_ms: i64::MAX,
        labels_only: true,
        keeps_slots: request.metadata().contains_key(SLOTS_HEADER),
        via: visited_clusters(request.metadata()),
        ..SeriesRequest::default()
    })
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
    ask: SeriesRequest,
    name: &str,
) -> Result<WithWarnings<String>, Status> {
    let Some(slot_label) = source.slot_label().filter(|_| !ask.keeps_slots) else {
        return source.label_values(ask, name).await;
    };
    if name == slot_label || ask.matchers.iter().any(|m| m.name == slot_label || name.is_empty()) {
        let WithWarnings { found, warnings } = source.series(ask).await?;
        let pairs = found.iter().flat_map(|series| series.labels.iter());
        let words =
            pairs.filter_map(|(n, v)| if name.is_empty() { Some(n) } else { (n == name).then_some(v) });
        let found = BTreeSet::from_iter(words).into_iter().map(str::to_owned).collect();
        return Ok(WithWarnings { found, warnings });
    }
    let mut fetched = source.label_values(ask, name).await?;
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
            labels = with_label(&labels, STORED_SLOT_LABEL, &s.slot.to_string());
        }
        let chunks = s.chunks.iter().map(|c| chunk_to_pb(c, &self.wanted)).collect::<Result<Vec<_>, _>>();
        let chunks = chunks.map_err(|e| Status::data_loss(format!("{labels}: {e}")))?;
        Ok(frames(&labels, chunks))
    }
}

/// The frames of the series, in batches if the client supports them, then the warnings.
fn responses(
    series: Vec<SeriesChunks>,
    shape: SeriesResponseOptions,
    warnings: Vec<String>,
    permit: OwnedSemaphorePermit,
) -> SeriesResponseStream {
    use pb::series_response::Result as Part;
    let mut series = series.into_iter();
    let mut ready = std::collections::VecDeque::new();
    let size = shape.batch.clamp(1, BATCH_MAX);
    let frames = std::iter::from_fn(move || {
        let _held = &permit;
        while ready.len() < size {
            let Some(one) = series.next() else { break };
            match shape.encode_series(one) {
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
    let words = warnings.into_iter().map(|w| Ok(Part::Warning(w)));
    let parts = frames.chain(words).map(|r| r.map(|part| pb::SeriesResponse { result: Some(part) }));
    Box::pin(futures::stream::iter(parts))
}

#[tonic::async_trait]
impl Store for StoreService {
    type SeriesStream = SeriesResponseStream;

    async fn series(
        &self,
        request: Request<pb::SeriesRequest>,
    ) -> Result<Response<SeriesResponseStream>, Status> {
        let permit = self.admit()?;
        let (side, ask) =
            (self.sources.of(&request)?, series_request(&request, &request.get_ref().matchers)?);
        let (source, r) = (side.source(), request.into_inner());
        let abort = is_abort_strategy(r.partial_response_disabled, r.partial_response_strategy());
        has_inner(source, &ask.matchers)?;
        let shape = SeriesResponseOptions {
            shard: shard_from_pb(r.shard_info)?,
            wanted: aggregates_from_pb(&r.aggregates),
            replica_labels: r.without_replica_labels.clone(),
            keeps_slots: ask.keeps_slots,
            limit: r.limit.max(0) as usize,
            batch: r.response_batch_size.max(1) as usize,
        };
        // A client that names no aggregate may be unable to read downsampled chunks.
        let reads_aggregates = r.skip_chunks || r.aggregates.iter().any(|a| *a != pb::Aggr::Raw as i32);
        let ask = SeriesRequest {
            mint: r.min_time,
            maxt: r.max_time,
            max_resolution_ms: r.max_resolution_window.max(if reads_aggregates { PREFER_RAW } else { 0 }),
            labels_only: r.skip_chunks,
            without_labels: r.without_replica_labels,
            ..ask
        };
        let fetched = source.series(ask).await?;
        check_warnings(&fetched.warnings, abort)?;
        let series = shape.sorted(fetched.found);
        Ok(Response::new(responses(series, shape, fetched.warnings, permit)))
    }

    async fn label_names(
        &self,
        request: Request<pb::LabelNamesRequest>,
    ) -> Result<Response<pb::LabelNamesResponse>, Status> {
        let _permit = self.admit()?;
        let (side, ask) =
            (self.sources.of(&request)?, series_request(&request, &request.get_ref().matchers)?);
        let (source, r) = (side.source(), request.into_inner());
        let abort = is_abort_strategy(r.partial_response_disabled, r.partial_response_strategy());
        let mut fetched =
            label_values(source, SeriesRequest { mint: r.start, maxt: r.end, ..ask }, "").await?;
        check_warnings(&fetched.warnings, abort)?;
        fetched.found.retain(|n| !r.without_replica_labels.contains(n));
        let names = sort_dedup_limit(fetched.found, r.limit);
        Ok(Response::new(pb::LabelNamesResponse { names, warnings: fetched.warnings, hints: None }))
    }

    async fn label_values(
        &self,
        request: Request<pb::LabelValuesRequest>,
    ) -> Result<Response<pb::LabelValuesResponse>, Status> {
        let _permit = self.admit()?;
        let (side, ask) =
            (self.sources.of(&request)?, series_request(&request, &request.get_ref().matchers)?);
        let (source, r) = (side.source(), request.into_inner());
        if r.label.is_empty() {
            return Err(Status::invalid_argument("label name parameter cannot be empty"));
        }
        let abort = is_abort_strategy(r.partial_response_disabled, r.partial_response_strategy());
        if r.without_replica_labels.contains(&r.label) {
            return Ok(Response::new(pb::LabelValuesResponse::default()));
        }
        let fetched =
            label_values(source, SeriesRequest { mint: r.start, maxt: r.end, ..ask }, &r.label).await?;
        check_warnings(&fetched.warnings, abort)?;
        let values = sort_dedup_limit(fetched.found, r.limit);
        Ok(Response::new(pb::LabelValuesResponse { values, warnings: fetched.warnings, hints: None }))
    }
}

/// Sorts, removes duplicates and applies the limit.
fn sort_dedup_limit(mut words: Vec<String>, limit: i64) -> Vec<String> {
    words.sort_unstable();
    words.dedup();
    if limit > 0 {
        words.truncate(limit as usize);
    }
    words
}
