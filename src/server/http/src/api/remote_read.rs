//! `/api/v1/read`: remote read of the samples of the whole cluster.
//!
//! Limits the number of concurrent requests and sends the responses. `koios-remote-api` has the formats of
//! requests and responses. If data may be missing, the response is an error; with `partial_response`, a header
//! says so instead. All queries of a request together may fetch as much as one PromQL query.

use actix_web::http::header::{self, ContentEncoding};
use actix_web::web::Bytes;
use actix_web::{Either, HttpRequest, HttpResponse, web};
use futures::{StreamExt, stream};
use koios_model::{Labels, SampleColumns};
use koios_query::samples::merge::{MergedList, MergedSeries};
use koios_query::{MissingRange, Querier, QueryError, SampleReader};
use koios_remote_api::read::request::BODY_BYTES_MAX;
use koios_remote_api::read::{
    ChunkedResponseWriter, ReadError, ReadQuery, ReadRequest, ResponseType, SAMPLES_MAX,
    SampledResponseWriter, chunked_response,
};
use koios_tenant::TenantScope;
use tokio::sync::OwnedSemaphorePermit;

use crate::api_state::ApiState;
use crate::codec::missing_header;
use crate::codec::params::{Params, invalid};
use crate::codec::response::ApiError;
use crate::tenants::REMOTE_READS_MAX;

/// Size of an encoded sample, rounded up, bytes.
const SAMPLE_BYTES: usize = 20;
/// Most raw samples for which a window of downsampled data stands: one each second for an hour.
const WEIGHT_MAX: i64 = 3600;
/// Size of the pieces in which frames are sent, bytes.
const PIECE_BYTES: usize = 64 << 10;

/// Answers POST. Errors are plain text.
pub async fn handle(state: web::Data<ApiState>, request: HttpRequest, body: web::Payload) -> HttpResponse {
    answer(&state, &request, body).await.unwrap_or_else(|e| e.plain())
}

async fn answer(
    state: &web::Data<ApiState>,
    request: &HttpRequest,
    body: web::Payload,
) -> Result<HttpResponse, ApiError> {
    let params = Params::from_url(request)?;
    let is_labelled = params.boolean("external_labels").map_err(|why| invalid("external_labels", &why))?;
    let partial = params.partial()?;
    let bad = |e: ReadError| ApiError::bad_data(e.to_string());
    let (body, tenants) = (collect(body).await?, crate::tenants::scope(request));
    crate::tenants::share(request).iter().try_for_each(|share| share.take_memory(body.len()))?;
    let permit = acquire_permit(state, tenants.as_ref()).await?;
    let ReadRequest { queries, kind } = on_pool(state, move || ReadRequest::open(&body).map_err(bad)).await?;
    let external = if is_labelled == Some(false) { Labels::empty() } else { state.node_info.external.get() };
    let (querier, deadline) = (state.querier.clone(), state.querier.deadline());
    let fetching = async move {
        let read = || async {
            let selecting = select(&querier, queries.clone(), &external, partial, tenants.as_ref());
            let selected = tokio::time::timeout(deadline.time_left(), selecting).await;
            let (found, gaps) = selected.map_err(|_| QueryError::Timeout)??;
            Ok(match kind {
                ResponseType::Samples => (Either::Left(encode_samples(&querier, found).await?), gaps),
                ResponseType::Chunks => (Either::Right(found), gaps),
            })
        };
        querier.with_memory(&deadline, read).await
    };
    let (result, gaps) = state.run_on_network(fetching).await?;
    let mut response = match result {
        Either::Left(samples) => HttpResponse::Ok()
            .content_type("application/x-protobuf")
            .insert_header((header::CONTENT_ENCODING, "snappy"))
            .body(samples),
        Either::Right(found) => chunked_response(state, found, permit).await?,
    };
    missing_header::add(&mut response, &gaps);
    Ok(response)
}

async fn collect(body: web::Payload) -> Result<Bytes, ApiError> {
    let too_much =
        |_| ApiError::bad_data(ReadError::TooMuch { what: "bytes", max: BODY_BYTES_MAX }.to_string());
    let body = body.to_bytes_limited(BODY_BYTES_MAX).await.map_err(too_much)?;
    body.map_err(|e| ApiError::bad_data(format!("the request body ended early: {e}")))
}

/// Waits for as long as a query may take. Fetching the data then has the same time.
async fn acquire_permit(
    state: &ApiState,
    scope: Option<&TenantScope>,
) -> Result<Vec<OwnedSemaphorePermit>, ApiError> {
    let (timeout, permit) = (state.querier.deadline().time_left(), state.shares.remote_read(scope));
    let too_many = |_| {
        ApiError::unavailable(format!(
            "too many remote reads are running ({REMOTE_READS_MAX}). Try again later"
        ))
    };
    state.on_network(async move { tokio::time::timeout(timeout, permit).await }).await?.map_err(too_many)
}

/// The result of one query of a request.
struct ReadResult {
    mint: i64,
    maxt: i64,
    reader: SampleReader,
    series: Vec<MergedSeries>,
}

async fn select(
    querier: &Querier,
    queries: Vec<ReadQuery>,
    external: &Labels,
    partial: Option<bool>,
    tenants: Option<&TenantScope>,
) -> Result<(Vec<ReadResult>, Vec<MissingRange>), QueryError> {
    let mut bytes_left = querier.limits().fetch_bytes_max;
    let (mut all, mut gaps) = (Vec::with_capacity(queries.len()), Vec::new());
    for ReadQuery { mint, maxt, matchers, hints } in queries {
        let mut list = MergedList::default();
        querier.note_use(
            koios_metric_usage::Reader::RemoteRead,
            koios_metric_usage::Reads::Samples,
            tenants,
            &matchers,
        );
        if mint <= maxt {
            let question = koios_query::ReadSelect {
                matchers,
                mint,
                maxt,
                func: hints.func,
                range_ms: hints.range_ms,
                bytes_max: bytes_left,
                is_instant: false,
                partial,
                tenants: tenants.cloned(),
            };
            let (found, missing) = querier.remote_read(question, external).await?;
            let bytes: usize = found.series.iter().map(MergedSeries::chunk_bytes).sum();
            bytes_left = bytes_left.saturating_sub(bytes as u64);
            gaps.extend(missing);
            list = found;
        }
        all.push(ReadResult { mint, maxt, reader: list.reader, series: list.series });
    }
    gaps.dedup();
    Ok((all, gaps))
}

impl ReadResult {
    fn samples(&self, series: &MergedSeries) -> Result<SampleColumns, String> {
        let mut samples = SampleColumns::default();
        let looked = series.read_samples(&self.reader, self.mint, self.maxt, &mut samples);
        looked.map_err(|e| format!("{}: {e}", series.labels))?;
        Ok(if samples.weights.is_empty() { samples } else { repeat_by_weight(&samples, self.mint) })
    }
}

/// Repeats each window of downsampled data in the milliseconds before its end, once for each raw sample in it: the
/// protocol has no weights, and the client counts or averages samples.
fn repeat_by_weight(samples: &SampleColumns, mint: i64) -> SampleColumns {
    let mut out = SampleColumns::default();
    for (i, &end) in samples.times.iter().enumerate() {
        let earliest = out.times.last().map_or(mint, |last| last + 1);
        let earlier = (samples.weight(i) as i64).clamp(1, WEIGHT_MAX) - 1;
        for t in end.saturating_sub(earlier).max(earliest)..=end {
            match samples.histogram(i) {
                Some(h) => out.push_histogram(t, h.clone()),
                None => out.push(t, samples.values[i]),
            }
        }
    }
    out
}

/// The body of a response of the type `SAMPLES`, compressed as one snappy block.
async fn encode_samples(querier: &Querier, found: Vec<ReadResult>) -> Result<Vec<u8>, QueryError> {
    let bytes_max = querier.limits().fetch_bytes_max;
    let memory = querier.coordinator().local_querier.memory.request();
    let take = move |bytes: usize| memory.add(bytes as u64);
    let encode = move || {
        let mut encoded = 0;
        let mut answer = SampledResponseWriter::new(SAMPLES_MAX, bytes_max);
        for mut one in found {
            for series in std::mem::take(&mut one.series) {
                let samples = one.samples(&series).map_err(QueryError::Internal)?;
                if !samples.is_empty() {
                    let bytes = series.labels.heap_bytes() + SAMPLE_BYTES * samples.len();
                    encoded += bytes;
                    // The buffer is copied when it grows.
                    take(2 * bytes)?;
                    answer.push(&series.labels, &samples).map_err(|e| QueryError::BadData(e.to_string()))?;
                }
            }
            answer.end_query();
        }
        take(encoded)?;
        answer.finish().map_err(|e| QueryError::BadData(e.to_string()))
    };
    querier.run_on_pool(encode).await?
}

/// Creates the frames of a streamed response in pieces, as the client reads them.
struct FrameStream {
    found: std::iter::Enumerate<std::vec::IntoIter<ReadResult>>,
    at: Option<(usize, ReadResult)>,
    series: std::vec::IntoIter<MergedSeries>,
    _permit: Vec<OwnedSemaphorePermit>,
}

impl FrameStream {
    /// The next frames, slightly more than `PIECE_BYTES`. Empty at the end.
    fn next_frames(&mut self) -> Result<Vec<u8>, String> {
        let frames = ChunkedResponseWriter::default();
        let mut out = Vec::with_capacity(PIECE_BYTES * 2);
        while out.len() < PIECE_BYTES {
            let Some((query, found)) = &self.at else { break };
            let Some(series) = self.series.next() else {
                self.at = self.found.next();
                self.series = self
                    .at
                    .as_mut()
                    .map(|(_, f)| std::mem::take(&mut f.series))
                    .unwrap_or_default()
                    .into_iter();
                continue;
            };
            match series.replicas.only_run(found.mint, found.maxt).map(|run| Vec::from_iter(run.cloned())) {
                Some(chunks) if chunked_response::can_be_sent(&chunks) => {
                    frames.put(&mut out, *query, &series.labels, &chunks);
                }
                _ => frames.put_samples(&mut out, *query, &series.labels, &found.samples(&series)?),
            }
        }
        Ok(out)
    }
}

async fn chunked_response(
    state: &web::Data<ApiState>,
    found: Vec<ReadResult>,
    permit: Vec<OwnedSemaphorePermit>,
) -> Result<HttpResponse, ApiError> {
    let mut found = found.into_iter().enumerate();
    let mut at = found.next();
    let series = at.as_mut().map(|(_, f)| std::mem::take(&mut f.series)).unwrap_or_default().into_iter();
    let pump = FrameStream { found, at, series, _permit: permit };
    let (pump, first) = next_frames(state, pump).await?;
    let mut response = HttpResponse::Ok();
    response.content_type(chunked_response::CONTENT_TYPE).insert_header(ContentEncoding::Identity);
    if first.is_empty() {
        return Ok(response.finish());
    }
    let rest = stream::unfold((state.clone(), Some(pump)), |(state, pump)| async move {
        match next_frames(&state, pump?).await {
            Ok((_, piece)) if piece.is_empty() => None,
            Ok((pump, piece)) => Some((Ok(Bytes::from(piece)), (state, Some(pump)))),
            // The error aborts the response, so the client notices that it is incomplete.
            Err(e) => Some((Err(std::io::Error::other(e.message)), (state, None))),
        }
    });
    Ok(response.streaming(stream::once(async move { Ok(Bytes::from(first)) }).chain(rest)))
}

async fn next_frames(state: &ApiState, mut pump: FrameStream) -> Result<(FrameStream, Vec<u8>), ApiError> {
    on_pool(state, move || pump.next_frames().map(|piece| (pump, piece)).map_err(|e| ApiError::internal(&e)))
        .await
}

async fn on_pool<T: Send + 'static>(
    state: &ApiState,
    work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    let querier = state.querier.clone();
    state.run_on_network(async move { querier.run_on_pool(work).await }).await?
}
