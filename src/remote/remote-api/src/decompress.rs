//! Decompresses request bodies within limits.
//!
//! Owns the check that a claimed length is possible before memory is allocated for it. Snappy cannot expand to more
//! than 64 bytes per 3 bytes of input (format description, "Copies"), so a short body that claims a great length is
//! refused without reading it. Zstandard frames need not contain a length; they are decompressed step by step up to the
//! limit.

use std::io::Read;

use crate::inflight_memory::InflightReservation;
use crate::limits::WriteLimits;
use crate::negotiate::ContentEncoding;
use crate::request_body::SpareBuffers;

/// Upper bound for the bytes that snappy can produce from one byte.
const SNAPPY_RATIO_MAX: usize = 22;
/// Largest window of a Zstandard frame, as a power of 2: that of the usual compression levels.
const ZSTD_WINDOW_LOG_MAX: u32 = 25;
const PIECE: usize = 128 << 10;

/// Why a body cannot be decompressed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecompressError {
    /// It does not have this encoding, or was damaged in transit.
    #[error(
        "the body is not valid {encoding}: {why}. Check Content-Encoding and any proxy between sender and node"
    )]
    Corrupt {
        /// Name of the encoding.
        encoding: &'static str,
        /// Error of the decoder.
        why: String,
    },
    /// The decompressed body exceeds the limit for a request.
    #[error("the request is larger than {max} bytes after decompression. Send fewer samples per request")]
    TooLarge {
        /// The limit.
        max: usize,
    },
    /// Other requests use all memory reserved for requests (limit in bytes).
    #[error("too many requests in progress ({0} bytes)")]
    NoRoom(u64),
}

/// Decompresses a body and adds the memory it needs to `held`.
pub(crate) fn decompress(
    encoding: ContentEncoding,
    body: &[u8],
    limits: &WriteLimits,
    held: &mut InflightReservation,
    spare: &SpareBuffers,
) -> Result<Vec<u8>, DecompressError> {
    if encoding == ContentEncoding::Zstd {
        return zstd(body, limits, held);
    }
    let length = snappy_length(body, limits.decoded_bytes)?;
    if !held.reserve(length) {
        return Err(DecompressError::NoRoom(limits.bytes_in_flight));
    }
    open_snappy(body, spare.take(length))
}

/// Decompressed length that a snappy block claims, in bytes. An error if it exceeds `max` or is impossible for the
/// length of the block.
fn snappy_length(body: &[u8], max: usize) -> Result<usize, DecompressError> {
    if body.is_empty() {
        return Err(bad_snappy("it is empty"));
    }
    let claimed = snap::raw::decompress_len(body).map_err(|e| bad_snappy(&e.to_string()))?;
    if claimed > max {
        return Err(DecompressError::TooLarge { max });
    }
    if claimed > body.len().saturating_mul(SNAPPY_RATIO_MAX) {
        return Err(bad_snappy("its header claims an impossible size"));
    }
    Ok(claimed)
}

/// Decompresses a snappy block to at most `max` bytes.
pub(crate) fn decompress_snappy(body: &[u8], max: usize) -> Result<Vec<u8>, DecompressError> {
    open_snappy(body, vec![0; snappy_length(body, max)?])
}

/// Overwrites all of `out`, which has the claimed length.
fn open_snappy(body: &[u8], mut out: Vec<u8>) -> Result<Vec<u8>, DecompressError> {
    snap::raw::Decoder::new().decompress(body, &mut out).map_err(|e| bad_snappy(&e.to_string()))?;
    Ok(out)
}

fn bad_snappy(why: &str) -> DecompressError {
    DecompressError::Corrupt { encoding: "snappy", why: why.to_owned() }
}

/// Decompresses Zstandard frames.
///
/// # Errors
/// As `read_all`.
pub fn zstd(
    body: &[u8],
    limits: &WriteLimits,
    held: &mut InflightReservation,
) -> Result<Vec<u8>, DecompressError> {
    let corrupt = |e: std::io::Error| DecompressError::Corrupt { encoding: "zstd", why: e.to_string() };
    let mut decoder = zstd::stream::read::Decoder::with_buffer(body).map_err(corrupt)?;
    decoder.window_log_max(ZSTD_WINDOW_LOG_MAX).map_err(corrupt)?;
    read_all(decoder, "zstd", limits, held)
}

/// Reads all that a decoder of this encoding gives, and adds its memory to `held`.
///
/// # Errors
/// The input is damaged, or the output exceeds a limit.
pub fn read_all(
    mut decoder: impl Read,
    encoding: &'static str,
    limits: &WriteLimits,
    held: &mut InflightReservation,
) -> Result<Vec<u8>, DecompressError> {
    let corrupt = |e: std::io::Error| DecompressError::Corrupt { encoding, why: e.to_string() };
    let mut out = Vec::new();
    loop {
        if !held.reserve(PIECE) {
            return Err(DecompressError::NoRoom(limits.bytes_in_flight));
        }
        let read = (&mut decoder).take(PIECE as u64).read_to_end(&mut out).map_err(corrupt)?;
        if out.len() > limits.decoded_bytes {
            return Err(DecompressError::TooLarge { max: limits.decoded_bytes });
        }
        if read < PIECE {
            return Ok(out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inflight_memory::InflightBytes;

    fn run(encoding: ContentEncoding, body: &[u8], limits: &WriteLimits) -> Result<Vec<u8>, DecompressError> {
        let inflight = InflightBytes::new(limits.bytes_in_flight, koios_model::RequestMemory::unlimited());
        decompress(
            encoding,
            body,
            limits,
            &mut InflightReservation::empty(&inflight, None),
            &SpareBuffers::default(),
        )
    }

    fn pack(encoding: ContentEncoding, data: &[u8]) -> Vec<u8> {
        match encoding {
            ContentEncoding::Snappy => snap::raw::Encoder::new().compress_vec(data).unwrap(),
            ContentEncoding::Zstd => zstd::encode_all(data, 1).unwrap(),
        }
    }

    #[test]
    fn unpacks_up_to_the_bound() {
        let limits = WriteLimits { decoded_bytes: 300_000, ..WriteLimits::default() };
        for encoding in [ContentEncoding::Snappy, ContentEncoding::Zstd] {
            for n in [0, 1, PIECE - 1, PIECE, PIECE + 1, 300_000] {
                let data: Vec<u8> = (0..n).map(|i| (i / 7) as u8).collect();
                assert_eq!(run(encoding, &pack(encoding, &data), &limits), Ok(data), "{encoding:?} {n}");
            }
            let large = pack(encoding, &vec![0; 300_001]);
            assert_eq!(run(encoding, &large, &limits), Err(DecompressError::TooLarge { max: 300_000 }));
            let tight = WriteLimits { bytes_in_flight: 10, ..limits };
            assert_eq!(run(encoding, &pack(encoding, &[0; 11]), &tight), Err(DecompressError::NoRoom(10)));
        }
    }

    proptest::proptest! {
        #[test]
        fn any_bytes_stay_within_the_bound(body in proptest::collection::vec(proptest::num::u8::ANY, 0..300)) {
            let limits = WriteLimits { decoded_bytes: 2000, ..WriteLimits::default() };
            for encoding in [ContentEncoding::Snappy, ContentEncoding::Zstd] {
                for body in [body.clone(), pack(encoding, &body), pack(encoding, &body)[1..].to_vec()] {
                    if let Ok(out) = run(encoding, &body, &limits) {
                        proptest::prop_assert!(out.len() <= 2000);
                    }
                }
            }
        }
    }

    #[test]
    fn nonsense_is_corrupt() {
        for (encoding, body) in [
            (ContentEncoding::Snappy, &b""[..]),
            (ContentEncoding::Snappy, b"\xff\xff\xff\xff\xff\xff"),
            (ContentEncoding::Snappy, b"\x05hello"),
            // Claims 16 MiB in four bytes.
            (ContentEncoding::Snappy, b"\x80\x80\x80\x08"),
            (ContentEncoding::Zstd, b"\x28\xb5\x2f\xfd\x00"),
            (ContentEncoding::Zstd, b"not zstd at all"),
        ] {
            let got = run(encoding, body, &WriteLimits::default());
            assert!(matches!(got, Err(DecompressError::Corrupt { .. })), "{body:?}: {got:?}");
        }
    }
}
