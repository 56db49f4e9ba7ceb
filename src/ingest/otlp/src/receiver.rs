//! One request from its headers to its response, the same for HTTP and gRPC.
//!
//! The limits and the memory are those of remote write. Errors of senders are logged the first time and then more and more
//! rarely, because senders repeat them with each request.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use futures::{Stream, StreamExt};
use koios_config::OtlpConfig;
use koios_model::{Clock, Reloadable};
use koios_remote_api::decompress::{self, DecompressError};
use koios_remote_api::tenant_write::{RateCheck, TenantWrite};
use koios_remote_api::{PushBatch, PushRejectReason, Receiver, SampleAccount, WriteLimits};
use koios_telemetry::{Counter, CounterVec, Registry};
use koios_tenant::{Tenancy, TenantScope};
use prost::bytes::Bytes;

use crate::budget::{Budget, no_room};
use crate::decode::{Format, decode};
use crate::deltas::DeltaTotals;
use crate::response::{OtlpError, Outcome};
use crate::settings::{DeltaMode, Translation};
use crate::translate::{Translated, translate};

/// What a receiver needs of its node.
pub struct OtlpSetup {
    /// Has the limits, the memory and the backend.
    pub writes: Arc<Receiver>,
    /// How requests are translated, but for `config`.
    pub translation: Translation,
    /// The `otlp:` section in force.
    pub config: Reloadable<OtlpConfig>,
    /// Adds deltas.
    pub totals: Arc<DeltaTotals>,
    /// Counts the samples that data points become.
    pub account: SampleAccount,
    /// `None` without tenants.
    pub tenancy: Option<Arc<Tenancy>>,
    /// Whether the node cannot store samples yet.
    pub is_starting: Box<dyn Fn() -> bool + Send + Sync>,
    /// The clock of the node.
    pub clock: Arc<dyn Clock>,
}

/// How Mimir translates names by default.
const MIMIR_STRATEGY: &str = "UnderscoreEscapingWithoutSuffixes";

/// Receives OTLP metrics.
pub struct OtlpReceiver {
    setup: OtlpSetup,
    requests: CounterVec,
    points: Counter,
    refused_points: Counter,
    refused_exemplars: Counter,
    failures: AtomicU64,
}

/// What the headers of a request say.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExportHeaders<'a> {
    /// `None` if the content type is unknown.
    pub format: Option<Format>,
    /// `Content-Encoding` or `grpc-encoding`; empty without one.
    pub encoding: &'a str,
    /// `Content-Length`.
    pub length: Option<usize>,
    /// Whether the message is in a gRPC frame.
    pub is_grpc: bool,
    /// Whether it was sent to the path of Mimir.
    pub is_for_mimir: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Compression {
    None,
    Gzip,
    Zlib,
    Zstd,
}

/// A request whose body has arrived.
pub struct Export {
    format: Format,
    compression: Compression,
    body: Vec<u8>,
    budget: Budget,
    tenant: Option<TenantWrite>,
    is_for_mimir: bool,
}

/// Where the batch of a request is stored.
pub(crate) struct Destination<'a> {
    setup: &'a OtlpSetup,
    tenant: Option<&'a TenantWrite>,
    /// Size of the request.
    bytes: usize,
}

impl Destination<'_> {
    pub fn mark(&self) -> Option<&str> {
        self.tenant.and_then(|tenant| tenant.scope.mark())
    }

    /// The sender, if its series may name other tenants.
    pub fn splitting(&self) -> Option<&TenantWrite> {
        self.tenant.filter(|tenant| tenant.split_label().is_some())
    }

    /// Returns the rejected samples.
    pub async fn store(&self, request: &mut Translated) -> Result<Vec<(u32, PushRejectReason)>, OtlpError> {
        let OtlpSetup { writes, account, .. } = self.setup;
        Receiver::admit(&request.batch, self.tenant, self.bytes, account)?;
        let (mut rejected, mut first) = (Vec::new(), 0);
        while (first as usize) < request.points.len() {
            let part = Arc::new(request.part(first));
            let rate = if first == 0 { RateCheck::Refuse } else { RateCheck::Owe };
            let (stored, limits) = writes.store(&part, self.tenant, rate, account).await?;
            request.exemplars -= part.exemplars.len().saturating_sub(stored.exemplars_rejected as usize);
            request.limits.extend(limits.iter().map(ToString::to_string));
            rejected.extend(stored.rejected.into_iter().map(|(number, why)| (first + number, why)));
            first += part.samples.len() as u32;
            if request.batch.samples.is_empty() && !rejected.is_empty() {
                request.batch = Arc::unwrap_or_clone(part);
            }
        }
        request.limits.dedup();
        request.count_left_out(account);
        Ok(rejected)
    }
}

impl OtlpReceiver {
    /// A receiver whose metrics are in `registry`.
    pub fn new(setup: OtlpSetup, registry: &Registry) -> Self {
        let totals = setup.totals.clone();
        registry.collector(move |e| {
            let help = "Number of series with delta temporality whose total this node holds.";
            e.gauge("koios_otlp_delta_totals", help, &[], totals.count() as f64);
        });
        let help = "Total number of OTLP requests by result: stored, partial, refused or retry.";
        let requests = registry.counter_vec("koios_otlp_requests_total", help, &["outcome"]);
        ["stored", "partial", "refused", "retry"].iter().for_each(|outcome| drop(requests.with(&[outcome])));
        let help = "Total number of data points in answered OTLP requests, rejected ones included.";
        let points = registry.counter("koios_otlp_data_points_total", help);
        let help = "Total number of OTLP data points that were rejected.";
        let refused_points = registry.counter("koios_otlp_data_points_rejected_total", help);
        let help = "Total number of exemplars of OTLP sums and histograms that were not stored.";
        let refused_exemplars = registry.counter("koios_otlp_exemplars_rejected_total", help);
        Self { setup, requests, points, refused_points, refused_exemplars, failures: AtomicU64::new(0) }
    }

    /// Reads the body of a request. `export` must get the result, also an error.
    ///
    /// # Errors
    /// The format is unknown, the body is too long, or the node cannot take it now.
    pub async fn collect<E: Display>(
        &self,
        headers: ExportHeaders<'_>,
        scope: Option<TenantScope>,
        mut pieces: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<Export, OtlpError> {
        let unknown = "the Content-Type is not supported. Send application/x-protobuf or application/json";
        let format = headers.format.ok_or_else(|| OtlpError::Unsupported(unknown.to_owned()))?;
        let mut compression = Compression::of(headers.encoding)?;
        if (self.setup.is_starting)() {
            return Err(OtlpError::retry("the node is starting"));
        }
        let tenant =
            self.setup.tenancy.clone().zip(scope).map(|(tenancy, scope)| TenantWrite { tenancy, scope });
        let limits = self.setup.writes.limits();
        let mut budget =
            Budget::new(Some(self.setup.writes.reservation(tenant.as_ref())), limits.bytes_in_flight);
        let max = if compression == Compression::None { limits.decoded_bytes } else { limits.body_bytes };
        let check = |bytes: usize| if bytes > max { Err(OtlpError::too_many(max, "bytes")) } else { Ok(()) };
        check(headers.length.unwrap_or(0))?;
        let mut body = Vec::new();
        while let Some(piece) = pieces.next().await {
            let piece = piece.map_err(|e| OtlpError::retry(format!("the body ended early: {e}")))?;
            check(body.len() + piece.len())?;
            budget.take(piece.len())?;
            body.extend_from_slice(&piece);
        }
        if headers.is_grpc && !crate::grpc::remove_frame(&mut body)? {
            compression = Compression::None;
        }
        Ok(Export { format, compression, body, budget, tenant, is_for_mimir: headers.is_for_mimir })
    }

    /// Stores a request and counts it.
    ///
    /// # Errors
    /// Why none of its data points is stored, or why the sender must retry.
    pub async fn export(self: Arc<Self>, request: Result<Export, OtlpError>) -> Outcome {
        let outcome = match request {
            Ok(request) => self.store(request).await,
            Err(error) => Err(error),
        };
        let (result, why) = match &outcome {
            Ok(response) => match &response.partial_success {
                None => ("stored", None),
                Some(partial) => ("partial", Some(partial.error_message.clone())),
            },
            Err(error) if error.retry_after_s().is_some() => ("retry", Some(error.to_string())),
            Err(error) => ("refused", Some(error.to_string())),
        };
        self.requests.with(&[result]).inc();
        if let Some(err) = why {
            let requests = self.failures.fetch_add(1, Ordering::Relaxed) + 1;
            if requests.is_power_of_two() {
                tracing::warn!(requests, err, "an OTLP request is not stored completely");
            }
        }
        outcome
    }

    async fn store(&self, request: Export) -> Outcome {
        let Export { format, compression, body, mut budget, tenant, is_for_mimir } = request;
        let OtlpSetup { writes, translation, config, totals, clock, .. } = &self.setup;
        let mut config = config.get();
        let of_tenant = tenant.as_ref().and_then(|t| t.tenancy.limits.get().otlp_strategy(t.scope.single()?));
        let of_path = (is_for_mimir && config.translation_strategy.is_empty()).then_some(MIMIR_STRATEGY);
        if let Some(strategy) = of_tenant.or(of_path) {
            strategy.clone_into(&mut config.translation_strategy);
        }
        let (how, limits) = (Translation { config, ..translation.clone() }, *writes.limits());
        let now_ms = clock.now_ms();
        // Also a small body may take long, so none is read on a network thread.
        let read = koios_scheduler::compute(move || {
            let body = compression.decompress(body, &limits, &mut budget)?;
            let bytes = body.len();
            Ok::<_, OtlpError>((read(body, format, &how, &limits, now_ms, &mut budget)?, bytes, budget))
        });
        let (mut request, bytes, mut budget) = read.await.map_err(|e| OtlpError::retry(e.to_string()))??;
        let to = Destination { setup: &self.setup, tenant: tenant.as_ref(), bytes };
        let rejected = if request.deltas.is_empty() {
            to.store(&mut request).await?
        } else {
            totals.store(&mut request, &to, &mut budget).await?
        };
        for (sample, reason) in rejected {
            // `target_info` repeats what is known, so the sender need not hear that a sample of it is late.
            let is_late = matches!(
                reason,
                PushRejectReason::OutOfOrder | PushRejectReason::TooOld | PushRejectReason::OutOfBounds
            );
            if request.points.get(sample as usize).is_some_and(|point| point.is_some() || !is_late) {
                request.refuse(sample, reason.text());
            }
        }
        self.points.inc_by(request.refusals.sent.into());
        self.refused_points.inc_by(request.refusals.count() as u64);
        self.refused_exemplars.inc_by(request.exemplars as u64);
        request.refusals.into_outcome(request.limits)
    }
}

impl Compression {
    fn of(encoding: &str) -> Result<Self, OtlpError> {
        match &*encoding.trim().to_ascii_lowercase() {
            "" | "identity" => Ok(Self::None),
            "gzip" => Ok(Self::Gzip),
            "deflate" | "zlib" => Ok(Self::Zlib),
            "zstd" => Ok(Self::Zstd),
            other => {
                let other = &other[..other.floor_char_boundary(100)];
                Err(OtlpError::Unsupported(format!(
                    "the compression {other:?} is not supported. Send gzip, zstd or deflate"
                )))
            }
        }
    }

    fn decompress(
        self,
        body: Vec<u8>,
        limits: &WriteLimits,
        budget: &mut Budget,
    ) -> Result<Vec<u8>, OtlpError> {
        let plain = match (self, budget.reservation()) {
            (Self::None, _) | (_, None) => return Ok(body),
            (Self::Gzip, Some(held)) => {
                decompress::read_all(MultiGzDecoder::new(&*body), "gzip", limits, held)
            }
            (Self::Zlib, Some(held)) => {
                decompress::read_all(ZlibDecoder::new(&*body), "deflate", limits, held)
            }
            (Self::Zstd, Some(held)) => decompress::zstd(&body, limits, held),
        };
        let plain = plain.map_err(|error| match error {
            DecompressError::Corrupt { .. } => OtlpError::Invalid(error.to_string()),
            DecompressError::TooLarge { max } => OtlpError::too_many(max, "bytes after decompression"),
            DecompressError::NoRoom(_) => no_room(),
        })?;
        drop(body);
        budget.keep(plain.len()).map(|()| plain)
    }
}

/// Decodes and translates a decompressed body. Afterwards the budget has only the result.
fn read(
    body: Vec<u8>,
    format: Format,
    how: &Translation,
    limits: &WriteLimits,
    now_ms: i64,
    budget: &mut Budget,
) -> Result<Translated, OtlpError> {
    let mut translated =
        decode(body, format, budget, |request, budget| translate(request, how, limits, now_ms, budget))?;
    if how.deltas != DeltaMode::Cumulative {
        translated.deltas = Vec::new();
    }
    if translated.deltas.is_empty() && !translated.removed.is_empty() {
        translated.finish();
    }
    budget.keep(translated.memory_bytes())?;
    Ok(translated)
}

/// The batch of a decompressed body under the default limits, without a node. Deltas are not added, and a large
/// request gives only its first part.
///
/// # Errors
/// Why nothing of the request can be used.
pub fn read_batch(
    body: &[u8],
    format: Format,
    how: &Translation,
    now_ms: i64,
) -> Result<PushBatch, OtlpError> {
    let limits = WriteLimits::default();
    let budget = &mut Budget::new(None, limits.bytes_in_flight);
    read(body.to_vec(), format, how, &limits, now_ms, budget).map(|mut translated| {
        translated.finish();
        translated.part(0)
    })
}
