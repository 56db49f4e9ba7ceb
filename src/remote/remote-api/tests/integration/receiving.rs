//! Complete requests through the receiver, with a backend that returns what the test needs.

use crate::support;

use std::sync::Arc;
use std::time::Duration;

use futures::executor::block_on;
use koios_remote_api::negotiate::WriteHeaders;
use koios_remote_api::receiver_counters::RequestOutcome;
use koios_remote_api::write_response::WrittenCounts;
use koios_remote_api::{
    PushBatch, PushError, PushOutcome, PushRejectReason, Receiver, WriteBackend, WriteLimits,
    WriteProtocol as Kind, WriteResponse,
};
use prost::Message;
use support::{Row, owned, row, to_v1, to_v2};

/// A backend that always returns the same result.
struct FixedBackend(Result<PushOutcome, PushError>);

#[async_trait::async_trait]
impl WriteBackend for FixedBackend {
    async fn push(&self, _: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        self.0.clone()
    }
}

fn receiver(result: Result<PushOutcome, PushError>, limits: WriteLimits) -> Receiver {
    Receiver::new(
        Arc::new(FixedBackend(result)),
        limits,
        Kind::ALL.to_vec(),
        koios_model::RequestMemory::unlimited(),
    )
}

fn headers(kind: Kind) -> WriteHeaders<'static> {
    let content_type = match kind {
        Kind::V1 => "application/x-protobuf",
        Kind::V2 => "application/x-protobuf;proto=io.prometheus.write.v2.Request",
    };
    WriteHeaders { content_type: Some(content_type), content_encoding: Some("snappy"), vm_version: None }
}

fn send(r: &Receiver, headers: WriteHeaders<'_>, body: &[u8]) -> WriteResponse {
    let decoded = r.start_request(headers, None).and_then(|mut request| {
        body.chunks(7).try_for_each(|piece| r.push_body(&mut request, piece))?;
        r.decode(request)
    });
    decoded.map_or_else(|answer| answer, |request| block_on(r.write(request)))
}

fn packed(kind: Kind, rows: &[Row]) -> Vec<u8> {
    let body = match kind {
        Kind::V1 => to_v1(rows).encode_to_vec(),
        Kind::V2 => to_v2(rows).encode_to_vec(),
    };
    snap::raw::Encoder::new().compress_vec(&body).unwrap()
}

#[test]
fn good_samples_count_and_bad_ones_are_named() {
    let rejected = vec![(1, PushRejectReason::Duplicate), (2, PushRejectReason::TooOld)];
    let r = receiver(Ok(PushOutcome { rejected, ..PushOutcome::default() }), WriteLimits::default());
    let rows = [row("a", &[(1, 1.0), (2, 1.0)]), row("b", &[(60_000, 1.0)])];
    for kind in Kind::ALL {
        let a = send(&r, headers(kind), &packed(kind, &rows));
        assert_eq!(a.status, 400);
        assert!(
            a.body.starts_with("2 refused, 1 stored: 1 duplicate sample for timestamp, 1 too old sample. "),
            "{}",
            a.body
        );
        assert!(a.body.contains("too old sample: b{job=\"j\"} at 1970-01-01T00:01:00"), "{}", a.body);
        let stored = WrittenCounts { samples: 1, histograms: 0, exemplars: 0 };
        assert_eq!(a.stored, (kind == Kind::V2).then_some(stored));
        assert_eq!(r.counters().requests(kind, RequestOutcome::Refused), 1);
    }
    assert_eq!((r.counters().rejected(PushRejectReason::TooOld), r.bytes_in_flight()), (2, 0));
}

#[test]
fn what_can_be_sent_again_says_so() {
    let wait = Duration::from_secs(3);
    let why = || "quorum lost".to_owned();
    let r = receiver(Err(PushError::Unavailable { why: why(), retry_after: wait }), WriteLimits::default());
    let a = send(&r, headers(Kind::V2), &packed(Kind::V2, &[row("a", &[(1, 1.0)])]));
    assert_eq!((a.status, a.retry_after_seconds(), a.body.as_str()), (503, Some(3), "quorum lost"));
    assert_eq!(a.stored, Some(WrittenCounts::default()));
    assert_eq!(r.counters().requests(Kind::V2, RequestOutcome::Retry), 1);
    // With nothing to store, the backend is not called.
    assert_eq!(send(&r, headers(Kind::V1), &packed(Kind::V1, &[])).status, 204);
}

#[test]
fn bounds_on_one_and_on_all() {
    let limits =
        WriteLimits { body_bytes: 200, decoded_bytes: 3000, bytes_in_flight: 3000, ..WriteLimits::default() };
    let r = receiver(Ok(PushOutcome::default()), limits);
    let zeros = |n: usize| snap::raw::Encoder::new().compress_vec(&vec![0; n]).unwrap();
    let a = send(&r, headers(Kind::V1), &[1; 201]);
    assert!(a.status == 400 && a.body.contains("more than 200 bytes"), "{a:?}");
    let a = send(&r, headers(Kind::V1), &zeros(3001));
    assert!(a.status == 400 && a.body.contains("larger than 3000 bytes after decompression"), "{a:?}");
    let a = send(&r, headers(Kind::V1), &zeros(2990));
    assert_eq!((a.status, a.retry_after_seconds()), (503, Some(1)), "the packed body needs room too");
    let a = send(&r, headers(Kind::V1), &zeros(2000));
    assert!(a.status == 400 && a.body.contains("broken protobuf"), "{a:?}");
    // A small body whose resolved labels are too large.
    let name = "n".repeat(900);
    let rows = vec![row(&name, &[(1, 1.0)]); 4];
    let a = send(&r, headers(Kind::V2), &packed(Kind::V2, &rows));
    assert_eq!((a.status, a.stored), (400, Some(WrittenCounts::default())), "{a:?}");
    assert!(a.body.contains("bytes of memory"), "{a:?}");
    let fits = packed(Kind::V2, &rows[..2]);
    assert_eq!(send(&r, headers(Kind::V2), &fits).status, 204);
    // A request that would fit alone must wait for the one in progress.
    let mut first = r.start_request(headers(Kind::V2), None).unwrap();
    r.push_body(&mut first, &fits).unwrap();
    let first = r.decode(first).unwrap();
    assert_eq!(send(&r, headers(Kind::V2), &fits).status, 503);
    assert_eq!(block_on(r.write(first)).status, 204);
    assert_eq!(send(&r, headers(Kind::V2), &fits).status, 204);
    assert_eq!(r.bytes_in_flight(), 0);
}

#[test]
fn the_sender_keeps_the_samples_of_a_body_that_has_not_arrived() {
    let r = receiver(Ok(PushOutcome::default()), WriteLimits::default());
    let request = r.start_request(headers(Kind::V1), None).unwrap();
    let late = r.body_failed(&request, "timeout");
    assert_eq!((late.status, late.retry_after_seconds()), (503, Some(1)));
}

#[test]
fn headers_decide() {
    let r = receiver(Ok(PushOutcome::default()), WriteLimits::default());
    let body = packed(Kind::V1, &[row("a", &[(1, 1.0)])]);
    let gzip = WriteHeaders { content_encoding: Some("gzip"), ..headers(Kind::V1) };
    let a = send(&r, gzip, &body);
    assert_eq!((a.status, a.stored), (415, None));
    assert_eq!(r.counters().unsupported.load(std::sync::atomic::Ordering::Relaxed), 1);
    let a = send(&r, headers(Kind::V1), b"not snappy");
    assert!(a.status == 400 && a.body.contains("not valid snappy"), "{a:?}");
    let a = send(&r, headers(Kind::V1), &body);
    assert_eq!(a, WriteResponse { status: 204, ..WriteResponse::default() });
    let vm = WriteHeaders { content_encoding: Some("zstd"), vm_version: Some("1"), ..headers(Kind::V1) };
    assert_eq!(send(&r, vm, b"not zstd").status, 409);
    let zstd = zstd::encode_all(&to_v1(&[row("a", &[(1, 1.0)])]).encode_to_vec()[..], 1).unwrap();
    assert_eq!(send(&r, vm, &zstd).status, 204);
}

#[test]
fn histograms_and_exemplars_are_counted_apart() {
    let r = receiver(
        Ok(PushOutcome {
            rejected: vec![(1, PushRejectReason::OutOfOrder)],
            exemplars_rejected: 1,
            ..PushOutcome::default()
        }),
        WriteLimits::default(),
    );
    let stale = koios_proto::prometheus::Histogram {
        sum: koios_model::stale_nan(),
        timestamp: 5,
        ..Default::default()
    };
    let mut a = row("a", &[(1, 1.0)]);
    a.exemplars = vec![(owned(&[("t", "1")]), 1, 1.0), (owned(&[("t", "2")]), 1, 1.0)];
    let mut h = row("h", &[]);
    h.histograms = vec![stale.clone(), koios_proto::prometheus::Histogram { timestamp: 6, ..stale.clone() }];
    h.histograms.push(koios_proto::prometheus::Histogram { sum: 1.0, schema: 99, ..stale });
    let answer = send(&r, headers(Kind::V2), &packed(Kind::V2, &[a, h]));
    assert_eq!(answer.stored, Some(WrittenCounts { samples: 1, histograms: 1, exemplars: 1 }));
    assert!(answer.body.contains("1 out of order sample, 1 invalid native histogram"), "{}", answer.body);
}
