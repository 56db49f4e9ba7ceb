//! Snappy compression of gRPC requests, as Thanos Query sends them with `--grpc-compression=snappy`.
//!
//! tonic supports only a fixed set of encodings. So a wrapper around a service decompresses the messages
//! before tonic sees them: it splits a request into its frames (flag, length, message) and passes them on
//! uncompressed. Responses are not compressed, which gRPC allows. Limit: `MESSAGE_MAX` bytes per message,
//! compressed and uncompressed; `WRITE_MESSAGE_MAX` for forwarded samples.

use std::io::Read;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http_body::Frame;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::Request;
use tonic::server::NamedService;

/// Maximum message size, bytes. Services may have lower limits.
const MESSAGE_MAX: usize = 4 << 20;
/// The same for the samples that a router of Thanos Receive forwards. It is the limit of remote write.
pub const WRITE_MESSAGE_MAX: usize = 32 << 20;
/// The service that takes these.
pub const WRITE_SERVICE: &str = "thanos.WriteableStore";
/// Size of flag and length, bytes.
const HEAD: usize = 5;
const ENCODING: &str = "grpc-encoding";

/// A service that also accepts snappy.
#[derive(Clone)]
pub struct SnappyService<S>(pub S);

impl<S: NamedService> NamedService for SnappyService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<Request<Body>> + NamedService> Service<Request<Body>> for SnappyService<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> S::Future {
        if request.headers().get(ENCODING).is_some_and(|e| e == "snappy") {
            request.headers_mut().remove(ENCODING);
            let max = if S::NAME == WRITE_SERVICE { WRITE_MESSAGE_MAX } else { MESSAGE_MAX };
            request =
                request.map(|packed| Body::new(DecompressedBody { packed, came: BytesMut::new(), max }));
        }
        self.0.call(request)
    }
}

/// The decompressed messages of a request.
struct DecompressedBody {
    packed: Body,
    came: BytesMut,
    /// Maximum size of a message, bytes.
    max: usize,
}

impl http_body::Body for DecompressedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let max = self.max;
        loop {
            if let Some(message) = next(&mut self.came, max).transpose() {
                return Poll::Ready(Some(message.map(Frame::data)));
            }
            match ready!(Pin::new(&mut self.packed).poll_frame(cx)).transpose()?.map(Frame::into_data) {
                Some(Ok(more)) => self.came.extend_from_slice(&more),
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None if self.came.is_empty() => return Poll::Ready(None),
                None => {
                    self.came.clear();
                    return Poll::Ready(Some(Err(Status::internal("a snappy message is truncated"))));
                }
            }
        }
    }
}

/// The next complete message, framed and uncompressed.
fn next(came: &mut BytesMut, max: usize) -> Result<Option<Bytes>, Status> {
    let Some((&[flag, a, b, c, d], _)) = came.split_first_chunk::<HEAD>() else { return Ok(None) };
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    if length > max {
        return Err(Status::resource_exhausted(format!(
            "the message has {length} bytes; the limit is {max}"
        )));
    }
    if came.len() < HEAD + length {
        return Ok(None);
    }
    let mut message = came.split_to(HEAD + length);
    if flag == 0 {
        return Ok(Some(message.freeze()));
    }
    message.advance(HEAD);
    let mut plain = Vec::new();
    let unpacked = snap::read::FrameDecoder::new(&message[..]).take(max as u64 + 1).read_to_end(&mut plain);
    unpacked.map_err(|e| Status::internal(format!("a message is not snappy: {e}")))?;
    if plain.len() > max {
        return Err(Status::resource_exhausted(format!(
            "the decompressed message has more than {max} bytes"
        )));
    }
    let mut framed = BytesMut::with_capacity(HEAD + plain.len());
    framed.put_u8(0);
    framed.put_u32(plain.len() as u32);
    framed.extend_from_slice(&plain);
    Ok(Some(framed.freeze()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    fn framed(flag: u8, message: &[u8]) -> Vec<u8> {
        [&[flag], &(message.len() as u32).to_be_bytes()[..], message].concat()
    }

    fn packed(message: &[u8]) -> Vec<u8> {
        let mut out = snap::write::FrameEncoder::new(Vec::new());
        out.write_all(message).unwrap();
        out.into_inner().unwrap()
    }

    #[test]
    fn messages_come_whole_however_they_are_cut() {
        let long = vec![7; 200_000];
        let bytes = [framed(1, &packed(&long)), framed(0, b"plain"), framed(1, &packed(b""))].concat();
        for size in [1, 3, 1000, bytes.len()] {
            let (mut came, mut got) = (BytesMut::new(), Vec::new());
            for piece in bytes.chunks(size) {
                came.extend_from_slice(piece);
                while let Some(message) = next(&mut came, MESSAGE_MAX).unwrap() {
                    got.push(message.to_vec());
                }
            }
            assert!(got == [framed(0, &long), framed(0, b"plain"), framed(0, b"")] && came.is_empty());
        }
    }

    #[test]
    fn what_is_too_large_or_no_snappy_is_refused() {
        let refused = |bytes: Vec<u8>| next(&mut BytesMut::from(&bytes[..]), MESSAGE_MAX).unwrap_err().code();
        assert_eq!(refused(framed(1, b"not snappy")), tonic::Code::Internal);
        assert_eq!(refused(vec![1, 255, 0, 0, 0]), tonic::Code::ResourceExhausted);
        assert_eq!(refused(framed(1, &packed(&vec![0; MESSAGE_MAX + 1]))), tonic::Code::ResourceExhausted);
    }
}
