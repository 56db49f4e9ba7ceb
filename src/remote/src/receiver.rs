//! Receives remote write requests: headers, body, decompression, decoding, storing, response.
//!
//! Owns the memory limit for all requests together, and the counters. A request is decoded completely before any of it
//! is stored. Errors of senders are logged the first time and then more and more rarely, because senders repeat them
//! with each request.

use std::sync::Arc;

use koios_model::RequestMemory;

use crate::batch::PushBatch;
use crate::batch_builder::{DecodeError, DecodedWrite};
use crate::inflight_memory::{InflightBytes, InflightReservation};
use crate::limits::WriteLimits;
use crate::negotiate::{WriteFormat, WriteHeaders, WriteProtocol};
use crate::receiver_counters::{ReceiverCounters, RequestOutcome, add};
use crate::rejections::{PushRejectReason, Rejections, display_labels};
use crate::tenant_write::TenantWrite;
use crate::write_backend::{PushOutcome, WriteBackend};
use crate::write_response::{WriteResponse, WrittenCounts};
use crate::{decode_v1, decode_v2, decompress};

/// Receives remote write requests. Share it with `Arc`.
pub struct Receiver {
    port: Arc<dyn WriteBackend>,
    limits: WriteLimits,
    accepted: Vec<WriteProtocol>,
    inflight: Arc<InflightBytes>,
    counters: ReceiverCounters,
}

/// A request whose body is still arriving.
#[derive(Debug)]
pub struct IncomingWrite {
    head: WriteFormat,
    body: Vec<u8>,
    held: InflightReservation,
}

impl IncomingWrite {
    /// Number of body bytes received so far.
    pub fn bytes(&self) -> usize {
        self.body.len()
    }
}

/// A decoded request that has not been stored yet.
#[derive(Debug)]
pub struct PendingWrite {
    head: WriteFormat,
    decoded: DecodedWrite,
    /// Size after decompression.
    bytes: usize,
    _held: InflightReservation,
}

impl Receiver {
    /// A receiver that stores in `port` and accepts the messages `accepted`. `memory` is what all requests of
    /// the process share.
    pub fn new(
        port: Arc<dyn WriteBackend>,
        limits: WriteLimits,
        accepted: Vec<WriteProtocol>,
        memory: Arc<RequestMemory>,
    ) -> Self {
        let inflight = InflightBytes::new(limits.bytes_in_flight, memory);
        Self { port, limits, accepted, inflight, counters: ReceiverCounters::default() }
    }

    /// Counters of the receiver.
    pub fn counters(&self) -> &ReceiverCounters {
        &self.counters
    }

    /// Bytes reserved by all requests in progress.
    pub fn bytes_in_flight(&self) -> u64 {
        self.inflight.reserved_bytes()
    }

    /// Starts a request.
    ///
    /// # Errors
    /// The response to send at once.
    pub fn start_request(
        &self,
        said: WriteHeaders<'_>,
        tenant: Option<&koios_tenant::TenantScope>,
    ) -> Result<IncomingWrite, WriteResponse> {
        let head = WriteFormat::read(said, &self.accepted).inspect_err(|_| {
            add(&self.counters.unsupported, 1);
        })?;
        Ok(IncomingWrite { head, body: Vec::new(), held: InflightReservation::empty(&self.inflight, tenant) })
    }

    /// Checks the length of the body, so far or as announced.
    ///
    /// # Errors
    /// The response to send at once, if it is too long.
    pub fn check_length(&self, intake: &IncomingWrite, bytes: usize) -> Result<(), WriteResponse> {
        let max = self.limits.body_bytes;
        if bytes <= max {
            return Ok(());
        }
        let why = format!("the body has more than {max} bytes. Send fewer samples per request");
        Err(self.count(&intake.head, WriteResponse::bad_request(&intake.head, why)))
    }

    /// Adds a part of the body.
    ///
    /// # Errors
    /// The response to send at once: the body is too long, or all requests together need too much memory.
    pub fn push_body(&self, intake: &mut IncomingWrite, piece: &[u8]) -> Result<(), WriteResponse> {
        self.check_length(intake, intake.body.len() + piece.len())?;
        if !intake.held.reserve(piece.len()) {
            let answer = WriteResponse::overloaded(&intake.head, self.limits.bytes_in_flight);
            return Err(self.count(&intake.head, answer));
        }
        intake.body.extend_from_slice(piece);
        Ok(())
    }

    /// Response for a body that could not be read to its end.
    pub fn body_failed(&self, intake: &IncomingWrite, why: &str) -> WriteResponse {
        let why = format!("the body ended early: {why}");
        self.count(&intake.head, WriteResponse::bad_request(&intake.head, why))
    }

    /// Decompresses and decodes the body. Takes CPU time in proportion to its length: about half a microsecond per
    /// series.
    ///
    /// # Errors
    /// The response to send: nothing of the request can be used.
    pub fn decode(&self, intake: IncomingWrite) -> Result<PendingWrite, WriteResponse> {
        let IncomingWrite { head, body, mut held } = intake;
        add(&self.counters.bytes, body.len() as u64);
        let mut size = 0;
        let opened = decompress::decompress(head.encoding, &body, &self.limits, &mut held)
            .map_err(|e| WriteResponse::from_decompress_error(&head, e))
            .and_then(|bytes| {
                size = bytes.len();
                decode(head.message, &bytes, &self.limits)
                    .map_err(|e| WriteResponse::from_decode_error(&head, &e))
            });
        drop(body);
        // The compressed and the decompressed body are freed. From here on the batch takes the memory.
        held.release();
        let opened = opened.and_then(|decoded| {
            let (bytes, max) = (decoded.batch.memory_bytes(), self.limits.bytes_in_flight);
            if bytes as u64 > max {
                // The request can never fit.
                let why = format!("the request needs {bytes} bytes of memory; the limit is {max}. Send fewer samples per request");
                return Err(WriteResponse::bad_request(&head, why));
            }
            if held.reserve(bytes) { Ok(decoded) } else { Err(WriteResponse::overloaded(&head, max)) }
        });
        match opened {
            Ok(decoded) => Ok(PendingWrite { head, decoded, bytes: size, _held: held }),
            Err(answer) => Err(self.count(&head, answer)),
        }
    }

    /// Stores a decoded request and returns the response.
    pub async fn write(&self, opened: PendingWrite) -> WriteResponse {
        self.write_for(opened, None).await
    }

    /// As `write`, for a tenant if the node has tenants.
    pub async fn write_for(&self, opened: PendingWrite, tenant: Option<&TenantWrite>) -> WriteResponse {
        let PendingWrite { head, decoded, bytes, _held } = opened;
        let answer = self.push(&head, (decoded, bytes), tenant).await;
        self.count(&head, answer)
    }

    async fn push(
        &self,
        head: &WriteFormat,
        (decoded, bytes): (DecodedWrite, usize),
        tenant: Option<&TenantWrite>,
    ) -> WriteResponse {
        let c = &self.counters;
        add(&c.floats, decoded.floats);
        add(&c.histograms, decoded.histograms);
        add(&c.exemplars, decoded.exemplars);
        if decoded.dropped_series > 0 {
            add(&c.dropped_series, decoded.dropped_series);
            add(&c.dropped_samples, decoded.dropped_samples);
            if add(&c.requests_with_drops, 1).is_power_of_two() {
                let (series, first) = (decoded.dropped_series, decoded.dropped_first.unwrap_or_default());
                tracing::warn!(series, first, "remote write: series with invalid labels dropped");
            }
        }
        let (batch, mut faults) = (Arc::new(decoded.batch), decoded.faults);
        let pushed = match tenant {
            _ if batch.is_empty() => Ok(Default::default()),
            Some(tenant) => tenant.push(&*self.port, &batch, Some(bytes)).await,
            None => self.port.push(batch.clone()).await.map(|outcome| (outcome, Vec::new())),
        };
        let (outcome, limits) = match pushed {
            Ok(outcome) => outcome,
            Err(e) => return WriteResponse::from_push_error(head, e),
        };
        let stored = count_stored(&batch, &outcome, &mut faults);
        add(&c.exemplars_rejected, decoded.exemplars - stored.exemplars.min(decoded.exemplars));
        PushRejectReason::ALL.iter().for_each(|r| c.reject(*r, faults.count(*r)));
        let words =
            if faults.is_empty() { String::new() } else { faults.text(stored.samples + stored.histograms) };
        // First, because senders log only the start.
        let lines = Vec::from_iter(limits.iter().map(ToString::to_string).chain([words]));
        let answer = WriteResponse::from_outcome(head, stored, lines.join("\n"));
        // Thanos' status for its limit. vmagent would repeat the request for ever.
        if answer.status == 400 && limits.iter().any(|limit| limit.key == "head_series_limit") {
            WriteResponse { status: 429, ..answer }
        } else {
            answer
        }
    }

    fn count(&self, head: &WriteFormat, answer: WriteResponse) -> WriteResponse {
        let outcome = match answer.status {
            204 => RequestOutcome::Stored,
            400 | 409 | 413 => RequestOutcome::Refused,
            _ => RequestOutcome::Retry,
        };
        let n = self.counters.request(head.message, outcome);
        if outcome != RequestOutcome::Stored && n.is_power_of_two() {
            let why = answer.body.lines().next().unwrap_or_default();
            tracing::warn!(
                status = answer.status,
                requests = n,
                err = why,
                "remote write: request not stored completely"
            );
        }
        answer
    }
}

/// Decodes a decompressed body.
///
/// # Errors
/// When nothing of it can be used.
pub fn decode(
    message: WriteProtocol,
    body: &[u8],
    limits: &WriteLimits,
) -> Result<DecodedWrite, DecodeError> {
    match message {
        WriteProtocol::V1 => decode_v1::decode(body, limits),
        WriteProtocol::V2 => decode_v2::decode(body, limits),
    }
}

/// Counts what was stored of the batch, and adds the samples that the backend rejected to `faults`.
fn count_stored(batch: &PushBatch, outcome: &PushOutcome, faults: &mut Rejections) -> WrittenCounts {
    let floats = batch.samples.iter().filter(|s| s.v.is_float()).count() as u64;
    let mut stored = WrittenCounts {
        samples: floats,
        histograms: batch.samples.len() as u64 - floats,
        exemplars: (batch.exemplars.len() as u64).saturating_sub(u64::from(outcome.exemplars_rejected)),
    };
    for &(number, reason) in &outcome.rejected {
        let Some(sample) = batch.samples.get(number as usize) else { continue };
        let of_kind = if sample.v.is_float() { &mut stored.samples } else { &mut stored.histograms };
        *of_kind = of_kind.saturating_sub(1);
        faults.add(reason, 1, || {
            let labels = batch
                .series_index(number)
                .map(|i| display_labels(&batch.series[i].labels))
                .unwrap_or_default();
            format!("{labels} at {}", koios_model::timestamp::rfc3339(sample.t))
        });
    }
    stored
}
