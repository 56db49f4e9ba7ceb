//! `/federate`: the newest samples of the matching series of the whole cluster, for another Prometheus to
//! scrape.
//!
//! The format is that of Prometheus: untyped, with timestamps, sorted by name. Series without external labels
//! get them, and series without `instance` get `instance=""`. Native histograms with exponential buckets
//! need protobuf. If data may be missing, the response is an error. With `partial_response`, a header says so instead.

use std::sync::Arc;

use actix_web::http::header;
use actix_web::{HttpRequest, HttpResponse, web};
use futures::{StreamExt, TryStreamExt, stream};
use koios_metric_usage::{Reader, Reads};
use koios_model::{Labels, Matcher, MemoryUse, SampleColumns, is_stale};
use koios_query::samples::merge::MergedList;
use koios_query::{MissingRange, Querier, QueryError, ReadSelect};
use koios_tenant::TenantScope;

use crate::api_state::{ApiState, Readiness};
use crate::codec::exposition::{ExposedSample, Exposition};
use crate::codec::exposition_format::negotiate;
use crate::codec::missing_header;
use crate::codec::params::Params;
use crate::codec::response::ApiError;
use crate::lifecycle;

/// Selectors that are read at the same time, as many as the selects of a query.
const SELECTORS_IN_FLIGHT: usize = 4;

/// Answers GET. Errors are plain text.
pub async fn handle(state: web::Data<ApiState>, request: HttpRequest) -> HttpResponse {
    if state.readiness() == Readiness::Starting {
        return lifecycle::not_ready(Readiness::Starting);
    }
    answer(&state, &request).await.unwrap_or_else(|e| e.plain())
}

async fn answer(state: &ApiState, request: &HttpRequest) -> Result<HttpResponse, ApiError> {
    let params = Params::from_url(request)?.parse_slow_selectors().await?.allow_empty_matches().await?;
    let partial = params.partial()?;
    let selectors = params.selectors().map_err(ApiError::bad_data)?;
    let accept = request.headers().get(header::ACCEPT).and_then(|v| v.to_str().ok()).unwrap_or("");
    let form = negotiate(accept);
    let (querier, external) = (state.querier.clone(), state.node_info.external.get());
    let (now, deadline) = (state.clock.now_ms(), querier.deadline());
    let work = async move {
        let read = || newest(&querier, selectors.clone(), now, partial, params.tenants());
        let newest = tokio::time::timeout(deadline.time_left(), querier.with_memory(&deadline, read)).await;
        let (mut points, missing) = newest.map_err(|_| QueryError::Timeout)??;
        querier
            .run_on_pool(move || {
                points.sort_by(|a, b| a.labels.cmp(&b.labels));
                points.dedup_by(|a, b| a.labels == b.labels);
                (Exposition::new(form, &external).write(points), missing)
            })
            .await
    };
    let (body, missing) = state.run_on_network(work).await?;
    let mut response = HttpResponse::Ok().content_type(form.content_type()).body(body);
    missing_header::add(&mut response, &missing);
    Ok(response)
}

/// The newest sample of each series within the lookback delta. If several selectors match a series, the
/// result contains it several times.
async fn newest(
    querier: &Querier,
    selectors: Vec<Vec<Matcher>>,
    now: i64,
    partial: Option<bool>,
    tenants: Option<&TenantScope>,
) -> Result<(Vec<ExposedSample>, Vec<MissingRange>), QueryError> {
    // The lookback range is open on the left: a sample that is exactly as old as the lookback delta does not
    // count.
    let mint = now - querier.limits().lookback_ms + 1;
    let (mut points, mut missing) = (Vec::new(), Vec::new());
    let memory = Arc::new(querier.coordinator().local_querier.memory.request());
    let external = &Labels::empty();
    let read = |matchers: Vec<Matcher>| {
        querier.note_use(Reader::Federation, Reads::Samples, tenants, &matchers);
        let question = ReadSelect {
            func: String::new(),
            range_ms: 0,
            matchers,
            mint,
            maxt: now,
            bytes_max: querier.limits().fetch_bytes_max,
            is_instant: true,
            partial,
            tenants: tenants.cloned(),
        };
        let memory = memory.clone();
        async move {
            let (list, gaps) = querier.remote_read(question, external).await?;
            let found = querier.run_on_pool(move || last_samples(&list, (mint, now), &memory)).await??;
            Ok::<_, QueryError>((found, gaps))
        }
    };
    let mut reads = stream::iter(selectors).map(read).buffered(SELECTORS_IN_FLIGHT);
    while let Some((found, gaps)) = reads.try_next().await? {
        missing.extend(gaps);
        points.extend(found);
        if points.len() as u64 > querier.limits().engine.series_max {
            let max = querier.limits().engine.series_max;
            return Err(QueryError::BadData(format!(
                "match[] selects more than {max} series. Use a narrower selector"
            )));
        }
    }
    Ok((points, missing))
}

fn last_samples(
    list: &MergedList,
    (mint, maxt): (i64, i64),
    memory: &MemoryUse,
) -> Result<Vec<ExposedSample>, QueryError> {
    let (mut found, mut samples) = (Vec::with_capacity(list.series.len()), SampleColumns::default());
    for series in &list.series {
        samples.clear();
        let looked = series.read_samples(&list.reader, mint, maxt, &mut samples);
        looked.map_err(|e| QueryError::Internal(format!("{}: {e}", series.labels)))?;
        let newest = last(series.labels.clone(), &samples);
        let histogram = newest.as_ref().and_then(|s| s.histogram.as_ref());
        let (lines, buckets) = histogram.map_or((1, 0), |h| (3 + h.custom_values.len(), h.memory_bytes()));
        // The labels are there already. Their text is about as long, and copied when its buffer
        // grows.
        let bytes = size_of::<ExposedSample>() + 3 * (lines * series.labels.heap_bytes() + buckets);
        memory.add(bytes as u64)?;
        found.extend(newest);
    }
    Ok(found)
}

/// The last sample, if it is not a staleness marker.
fn last(labels: Labels, samples: &SampleColumns) -> Option<ExposedSample> {
    let at = samples.len().checked_sub(1)?;
    let (t, v) = (samples.times[at], samples.values[at]);
    let histogram = samples.histogram(at).cloned();
    let has_ended = histogram.as_ref().map_or(is_stale(v), |h| h.is_stale());
    (!has_ended).then_some(ExposedSample { labels, t, v, histogram })
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_model::{FloatHistogram, stale_nan};

    #[test]
    fn the_last_sample_counts_unless_the_series_has_ended() {
        let of = |values: &[f64]| {
            let mut samples = SampleColumns::default();
            values.iter().enumerate().for_each(|(t, v)| samples.push(t as i64, *v));
            last(Labels::empty(), &samples).map(|p| (p.t, p.v))
        };
        assert_eq!(of(&[]), None);
        assert_eq!(of(&[1.0, 2.0]), Some((1, 2.0)));
        assert_eq!(of(&[1.0, stale_nan()]), None);
        let mut samples = SampleColumns::default();
        samples.push(1, 1.0);
        samples.push_histogram(2, Arc::new(FloatHistogram::default()));
        assert!(last(Labels::empty(), &samples).unwrap().histogram.is_some());
        samples.push_histogram(3, Arc::new(FloatHistogram { sum: stale_nan(), ..FloatHistogram::default() }));
        assert!(last(Labels::empty(), &samples).is_none());
    }
}
