//! Receives remote write requests: headers, body, decompression, decoding, storing, response.
//!
//! Owns the memory limit for all requests together, and the counters. A request is decoded completely before any of it
//! is stored. Errors of senders are logged the first time and then more and more rarely, because senders repeat them
//! with each request.

use std::sync::Arc;

use koios_model::RequestMemory;
use koios_tenant::{Limit, SharedCapacity};

use crate::batch::PushBatch;
use crate::batch_builder::{DecodeError, DecodedWrite, InvalidSeriesPolicy};
use crate::inflight_memory::{InflightBytes, InflightReservation};
use crate::limits::WriteLimits;
use crate::negotiate::{WriteFormat, WriteHeaders, WriteProtocol};
use crate::receiver_counters::{ReceiverCounters, RequestOutcome, add};
use crate::rejections::{PushRejectReason, Rejections, display_labels};
use crate::request_body::{RequestBody, SpareBuffers};
use crate::sample_account::{DropReason, SampleAccount};
use crate::series_cache::SeriesCache;
use crate::tenant_write::{RateCheck, TenantWrite, push_in_order};
use crate::write_backend::{PushError, PushOutcome, WriteBackend, count_dropped};
use crate::write_response::{WriteResponse, WrittenCounts};
use crate::{decode_v1, decode_v2, decompress};

const RELABELLED: DropReason = DropReason::intended("relabelled");
const REFUSED: DropReason = DropReason::rejected(
    "refused_request",
    "the limits of the tenant refuse the whole request",
    "the log of the sender names the limit. Send smaller requests, or raise it",
);

/// Receives remote write requests. Share it with `Arc`.
pub struct Receiver {
    backend: Arc<dyn WriteBackend>,
    limits: WriteLimits,
    accepted: Vec<WriteProtocol>,
    inflight: Arc<InflightBytes>,
    counters: ReceiverCounters,
    account: SampleAccount,
    cache: Option<Arc<SeriesCache>>,
    spare: Arc<SpareBuffers>,
}

/// A request whose body is still arriving.
pub struct IncomingWrite {
    head: WriteFormat,
    body: Vec<u8>,
    is_compressed: bool,
    held: InflightReservation,
    tenant: Option<TenantWrite>,
}

impl IncomingWrite {
    /// Number of body bytes received so far.
    pub fn bytes(&self) -> usize {
        self.body.len()
    }
}

/// A decoded request that has not been stored yet.
pub struct PendingWrite {
    head: WriteFormat,
    decoded: DecodedWrite,
    /// Size after decompression.
    bytes: usize,
    tenant: Option<TenantWrite>,
    _held: InflightReservation,
}

impl Receiver {
    /// A receiver that stores in `backend` and accepts the messages `accepted`. `memory` is what all requests of
    /// the process share.
    pub fn new(
        backend: Arc<dyn WriteBackend>,
        limits: WriteLimits,
        accepted: Vec<WriteProtocol>,
        memory: Arc<RequestMemory>,
    ) -> Self {
        let inflight = InflightBytes::new(limits.bytes_in_flight, memory);
        Self {
            backend,
            limits,
            accepted,
            inflight,
            counters: ReceiverCounters::default(),
            account: SampleAccount::default(),
            cache: None,
            spare: Arc::default(),
        }
    }

    /// Looks series up in the cache that the backend fills. No receiver with other limits may use it.
    #[must_use]
    pub fn with_cache(self, cache: Arc<SeriesCache>) -> Self {
        Self { cache: Some(cache), ..self }
    }

    /// Counts the samples of remote write in this account.
    #[must_use]
    pub fn with_account(self, account: SampleAccount) -> Self {
        Self { account, ..self }
    }

    /// Counters of the receiver.
    pub fn counters(&self) -> &ReceiverCounters {
        &self.counters
    }

    /// Bytes reserved by all requests in progress.
    pub fn bytes_in_flight(&self) -> u64 {
        self.inflight.reserved_bytes()
    }

    /// The memory that all pushed requests share.
    pub fn memory(&self) -> Arc<SharedCapacity> {
        self.inflight.capacity.clone()
    }

    /// The limits of its requests. They hold for other protocols too.
    pub fn limits(&self) -> &WriteLimits {
        &self.limits
    }

    /// An empty reservation in the memory that all pushed requests share.
    pub fn reservation(&self, tenant: Option<&TenantWrite>) -> InflightReservation {
        InflightReservation::empty(&self.inflight, tenant.map(|tenant| &tenant.scope))
    }

    /// Applies the limits of a tenant to a request that was decoded from `bytes` bytes. A refusal for good counts in `account`.
    ///
    /// # Errors
    /// Why nothing of it may be stored.
    pub fn admit(
        batch: &PushBatch,
        tenant: Option<&TenantWrite>,
        bytes: usize,
        account: &SampleAccount,
    ) -> Result<(), PushError> {
        let tenant = tenant.filter(|_| !batch.is_empty());
        let result = tenant.map_or(Ok(()), |tenant| tenant.admit(batch, Some(bytes)));
        result.inspect_err(|error| count_refusal(error, batch, account))
    }

    /// Stores an admitted request or a part of it, and counts it in `account`. Also returns the limits of the tenant that
    /// have refused samples.
    ///
    /// # Errors
    /// When there is no result for each sample.
    pub async fn store(
        &self,
        batch: &Arc<PushBatch>,
        tenant: Option<&TenantWrite>,
        rate: RateCheck,
        account: &SampleAccount,
    ) -> Result<(PushOutcome, Vec<Limit>), PushError> {
        match tenant.zip(tenant.and_then(TenantWrite::split_label)) {
            Some((sender, label)) => self.store_split(batch, sender, label, rate, account).await,
            None => {
                let stored = self.store_whole(batch, tenant, rate, account).await;
                stored.inspect_err(|error| count_refusal(error, batch, account))
            }
        }
    }

    /// `store` for one tenant.
    pub(crate) async fn store_whole(
        &self,
        batch: &Arc<PushBatch>,
        tenant: Option<&TenantWrite>,
        rate: RateCheck,
        account: &SampleAccount,
    ) -> Result<(PushOutcome, Vec<Limit>), PushError> {
        if batch.is_empty() {
            return Ok(Default::default());
        }
        let (outcome, limits) = push_in_order(&*self.backend, batch, tenant, rate).await?;
        let received = batch.samples.len() as u32 - outcome.of_pairs;
        let stored = received.saturating_sub(outcome.relabelled + outcome.rejected.len() as u32);
        account.count(received.into(), stored.into(), 0);
        account.count_dropped(RELABELLED, outcome.relabelled.into(), None, String::new);
        outcome.count_rejected(batch, account);
        Ok((outcome, limits.into_iter().cloned().collect()))
    }

    /// Starts a request, of a tenant if the node has tenants.
    ///
    /// # Errors
    /// The response to send at once.
    pub fn start_request(
        &self,
        headers: WriteHeaders<'_>,
        tenant: Option<TenantWrite>,
    ) -> Result<IncomingWrite, WriteResponse> {
        let head = WriteFormat::read(headers, &self.accepted).inspect_err(|_| {
            add(&self.counters.unsupported, 1);
        })?;
        let held = self.reservation(tenant.as_ref());
        Ok(IncomingWrite { head, body: Vec::new(), is_compressed: true, held, tenant })
    }

    /// A request of version 1 whose whole body has arrived by another transport, which has decompressed it.
    ///
    /// # Errors
    /// The response to send at once.
    pub fn plain_request(
        &self,
        body: Vec<u8>,
        tenant: Option<TenantWrite>,
    ) -> Result<IncomingWrite, WriteResponse> {
        let mut request = self.start_request(WriteHeaders::default(), tenant)?;
        if body.len() > self.limits.decoded_bytes {
            let too_large = decompress::DecompressError::TooLarge { max: self.limits.decoded_bytes };
            return Err(
                self.count(&request.head, WriteResponse::from_decompress_error(&request.head, too_large))
            );
        }
        self.reserve(&mut request, body.len())?;
        Ok(IncomingWrite { body, is_compressed: false, ..request })
    }

    /// Checks the length of the body, so far or as announced.
    ///
    /// # Errors
    /// The response to send at once, if it is too long.
    pub fn check_length(&self, request: &IncomingWrite, bytes: usize) -> Result<(), WriteResponse> {
        let max = self.limits.body_bytes;
        if bytes <= max {
            return Ok(());
        }
        let why = format!("the body has more than {max} bytes. Send fewer samples per request");
        Err(self.count(&request.head, WriteResponse::bad_request(&request.head, why)))
    }

    /// Adds a part of the body.
    ///
    /// # Errors
    /// The response to send at once: the body is too long, or all requests together need too much memory.
    pub fn push_body(&self, request: &mut IncomingWrite, piece: &[u8]) -> Result<(), WriteResponse> {
        self.check_length(request, request.body.len() + piece.len())?;
        self.reserve(request, piece.len())?;
        request.body.extend_from_slice(piece);
        Ok(())
    }

    fn reserve(&self, request: &mut IncomingWrite, bytes: usize) -> Result<(), WriteResponse> {
        if request.held.reserve(bytes) {
            return Ok(());
        }
        Err(self.count(&request.head, WriteResponse::overloaded(&request.head, self.limits.bytes_in_flight)))
    }

    /// Response for a body that could not be read to its end. Its samples may be good, so the sender keeps them.
    pub fn body_failed(&self, request: &IncomingWrite, why: &str) -> WriteResponse {
        self.count(&request.head, WriteResponse::body_failed(&request.head, why))
    }

    /// Decompresses and decodes the body. Takes CPU time in proportion to its length: about half a microsecond per
    /// series.
    ///
    /// # Errors
    /// The response to send: nothing of the request can be used.
    pub fn decode(&self, request: IncomingWrite) -> Result<PendingWrite, WriteResponse> {
        let head = request.head;
        self.decode_body(request).map_err(|answer| self.count(&head, answer))
    }

    fn decode_body(&self, request: IncomingWrite) -> Result<PendingWrite, WriteResponse> {
        let IncomingWrite { head, body, is_compressed, mut held, tenant } = request;
        add(&self.counters.bytes, body.len() as u64);
        let bytes = if is_compressed {
            decompress::decompress(head.encoding, &body, &self.limits, &mut held, &self.spare)
                .map_err(|e| WriteResponse::from_decompress_error(&head, e))?
        } else {
            body
        };
        let mark = tenant.as_ref().and_then(|tenant| tenant.scope.mark()).map(str::to_owned);
        let body = Arc::new(RequestBody { bytes, mark, spare: self.spare.clone() });
        let conditions = || ("sender", tenant.as_ref().map(TenantWrite::label_conditions));
        let decoded = match (&self.cache, head.message) {
            (Some(cache), WriteProtocol::V1) => {
                decode_v1::decode_cached(&body, &self.limits, cache, conditions())
            }
            (Some(cache), WriteProtocol::V2) => {
                let (invalid, mark) = (InvalidSeriesPolicy::Report, body.mark.clone());
                decode_v2::decode_cached(&body.bytes, &self.limits, invalid, cache, conditions(), mark)
            }
            (None, _) => decode(head.message, &body.bytes, &self.limits),
        };
        let decoded = decoded.map_err(|e| WriteResponse::bad_request(&head, e.to_string()))?;
        // From here on the batch takes the memory, and the body only if series refer to it.
        held.release();
        let kept = if Arc::strong_count(&body) > 1 { body.bytes.len() } else { 0 };
        let (bytes, max) = (decoded.batch.memory_bytes() + kept, self.limits.bytes_in_flight);
        if bytes as u64 > max {
            // The request can never fit.
            let why = format!(
                "the request needs {bytes} bytes of memory; the limit is {max}. Send fewer samples per request"
            );
            return Err(WriteResponse::bad_request(&head, why));
        }
        if !held.reserve(bytes) {
            return Err(WriteResponse::overloaded(&head, max));
        }
        Ok(PendingWrite { head, decoded, bytes: body.bytes.len(), tenant, _held: held })
    }

    /// Stores a decoded request and returns the response.
    pub async fn write(&self, request: PendingWrite) -> WriteResponse {
        let head = request.head;
        self.count(&head, self.push(request).await)
    }

    async fn push(&self, request: PendingWrite) -> WriteResponse {
        let PendingWrite { head, decoded, bytes, tenant, _held } = request;
        let c = &self.counters;
        add(&c.floats, decoded.floats);
        add(&c.histograms, decoded.histograms);
        add(&c.exemplars, decoded.exemplars);
        add(&c.dropped_series, decoded.dropped_series);
        add(&c.dropped_samples, decoded.dropped_samples);
        let (batch, mut faults) = (Arc::new(decoded.batch), decoded.faults);
        if let Err(e) = Self::admit(&batch, tenant.as_ref(), bytes, &self.account) {
            return WriteResponse::from_push_error(&head, e);
        }
        let (outcome, limits) =
            match self.store(&batch, tenant.as_ref(), RateCheck::Refuse, &self.account).await {
                Ok(outcome) => outcome,
                Err(e) => return WriteResponse::from_push_error(&head, e),
            };
        faults.count_in(&self.account);
        let stored = count_stored(&batch, &outcome, &mut faults);
        add(&c.exemplars_rejected, decoded.exemplars - stored.exemplars.min(decoded.exemplars));
        PushRejectReason::ALL.iter().for_each(|r| c.reject(*r, faults.count(*r)));
        let words =
            if faults.is_empty() { String::new() } else { faults.text(stored.samples + stored.histograms) };
        // First, because senders log only the start.
        let lines = Vec::from_iter(limits.iter().map(ToString::to_string).chain([words]));
        let answer = WriteResponse::from_outcome(&head, stored, lines.join("\n"));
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

/// Counts the samples of a batch as dropped if the error is a refusal for good.
fn count_refusal(error: &PushError, batch: &PushBatch, account: &SampleAccount) {
    if let PushError::Refused(_) | PushError::TooLarge(_) = error {
        account.count(batch.samples.len() as u64, 0, 0);
        count_dropped(account, REFUSED, batch, 0..batch.samples.len() as u32);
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
            let series = batch.series_index(number).map(|at| &batch.series[at]);
            let labels = series.map(|series| display_labels(series.labels())).unwrap_or_default();
            format!("{labels} at {}", koios_model::timestamp::rfc3339(sample.t))
        });
    }
    stored
}
