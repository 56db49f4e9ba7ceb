//! Reads the body of a response and decompresses it, within three limits: the caller's, the hard limit `BODY_MAX`, and
//! the compression ratio. All three count decompressed bytes while they arrive, so a decompression bomb is stopped early.

use std::io::{self, Write};

use flate2::write::MultiGzDecoder;
use futures::stream::BoxStream;
use koios_config::Secret;
use koios_model::size::format_size;
use koios_model::{MemoryUse, NoMemory};
use reqwest::header::{CONTENT_ENCODING, CONTENT_LENGTH, TRANSFER_ENCODING};
use reqwest::{Response, Version};

use crate::http_client::reason;
use crate::transport_error::is_unexpected_end;

/// Maximum size of any decompressed body in bytes, whatever the caller allows.
pub const BODY_MAX: u64 = 2 << 30;
/// The same for a caller that names no limit.
const BODY_USUAL_MAX: u64 = 256 << 20;
/// Maximum number of decompressed bytes per compressed byte, once a body is larger than `RATIO_FLOOR`. Real bodies stay
/// below 100; a decompression bomb reaches 1,000.
const RATIO_MAX: u64 = 250;
const RATIO_FLOOR: u64 = 8 << 20;
/// Maximum capacity of the buffer that is kept for the next response, in bytes.
const BUFFER_KEEP: usize = 4 << 20;

/// Why a body cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The connection failed.
    #[error("reading the body: {}", reason(.0))]
    CutOff(#[source] reqwest::Error),
    /// The compressed data is invalid.
    #[error("gzip: {0}")]
    Gzip(#[source] io::Error),
    /// The body reaches the limit of the caller.
    #[error("body size limit exceeded")]
    Limit,
    /// The body exceeds `BODY_MAX`, or `BODY_USUAL_MAX` where that applies.
    #[error("body size limit exceeded: more than {}. body_size_limit allows up to {}", format_size(*.0), format_size(BODY_MAX))]
    HardLimit(u64),
    /// The body is a decompression bomb.
    #[error("body size limit exceeded: it decompresses to more than {} times its compressed size", RATIO_MAX)]
    Ratio,
    /// The process has no memory for the body.
    #[error("the body is too large for the memory of this node: more than {}", format_size(.0.needed))]
    NoMemory(#[from] NoMemory),
}

impl BodyError {
    /// Whether one of the three limits was the cause.
    pub fn is_too_big(&self) -> bool {
        matches!(self, Self::Limit | Self::HardLimit(_) | Self::Ratio)
    }
}

/// Reads and decompresses a body of at most `limit` bytes (0: 256 MiB).
///
/// # Errors
/// Too large, a decompression bomb, invalid gzip, or truncated.
pub async fn read_body(response: Response, limit: u64) -> Result<Vec<u8>, BodyError> {
    read_into(response, limit, Vec::new(), MemoryUse::default()).await
}

/// Like `read_body`, reuses the memory of `buffer`, and charges more to `memory`.
///
/// # Errors
/// Those of `read_body`, and lack of memory.
pub async fn read_into(
    mut response: Response,
    limit: u64,
    mut buffer: Vec<u8>,
    memory: MemoryUse,
) -> Result<Vec<u8>, BodyError> {
    buffer.clear();
    buffer.shrink_to(BUFFER_KEEP);
    let gzip =
        response.headers().get(CONTENT_ENCODING).is_some_and(|v| v.as_bytes().eq_ignore_ascii_case(b"gzip"));
    let mut sink = BoundedBody { bytes: buffer, limit, received: 0, memory };
    if !gzip {
        while let Some(chunk) = next_chunk(&mut response).await? {
            sink.received += chunk.len() as u64;
            sink.push(&chunk)?;
        }
        return Ok(sink.bytes);
    }
    // The decoder passes the errors of the sink on.
    let failed = |error: io::Error| error.downcast().unwrap_or_else(BodyError::Gzip);
    let mut decoder = MultiGzDecoder::new(sink);
    while let Some(chunk) = next_chunk(&mut response).await? {
        decoder.get_mut().received += chunk.len() as u64;
        decoder.write_all(&chunk).map_err(failed)?;
    }
    Ok(decoder.finish().map_err(failed)?.bytes)
}

async fn next_chunk(response: &mut Response) -> Result<Option<bytes::Bytes>, BodyError> {
    next_piece(response).await.map_err(|error| BodyError::CutOff(error.without_url()))
}

/// The body of a response as it arrives.
pub fn pieces(response: Response) -> BoxStream<'static, reqwest::Result<bytes::Bytes>> {
    let next = |mut response: Response| async move {
        Ok(next_piece(&mut response).await?.map(|piece| (piece, response)))
    };
    Box::pin(futures::stream::try_unfold(response, next))
}

/// The next part of a body, or `None` at its end. Use it in place of `Response::chunk`, but not with a client that
/// decompresses: that hides the length of the body, so one that is cut off would seem whole.
///
/// # Errors
/// The connection has failed.
pub async fn next_piece(response: &mut Response) -> reqwest::Result<Option<bytes::Bytes>> {
    let ends_with_connection = |response: &Response| {
        let headers = response.headers();
        response.version() < Version::HTTP_2
            && !headers.contains_key(CONTENT_LENGTH)
            && !headers.contains_key(TRANSFER_ENCODING)
    };
    match response.chunk().await {
        // Many servers end such a body without the last message of TLS, and Go accepts that.
        Err(error) if is_unexpected_end(&error) && ends_with_connection(response) => Ok(None),
        chunk => chunk,
    }
}

/// The body of an error as text, without the values of the parameters of its URL. Gateways repeat them, and one may be a
/// password.
pub fn error_text(body: &[u8], url: &reqwest::Url) -> String {
    let encoded =
        url.query().unwrap_or_default().split('&').filter_map(|pair| Some(pair.split_once('=')?.1.into()));
    let mut values = Vec::from_iter(url.query_pairs().map(|(_, value)| value).chain(encoded));
    // Shorter ones are part of too many words.
    values.retain(|value| value.len() > 3);
    values.sort_by_key(|value| std::cmp::Reverse(value.len()));
    values
        .iter()
        .fold(String::from_utf8_lossy(body).into_owned(), |text, value| text.replace(&**value, Secret::MASK))
}

/// Collects decompressed bytes until a limit is reached.
struct BoundedBody {
    bytes: Vec<u8>,
    limit: u64,
    /// Bytes received over the network.
    received: u64,
    memory: MemoryUse,
}

impl BoundedBody {
    fn push(&mut self, part: &[u8]) -> Result<(), BodyError> {
        let total = (self.bytes.len() + part.len()) as u64;
        let hard_limit = if self.limit > 0 { BODY_MAX } else { BODY_USUAL_MAX };
        if self.limit > 0 && total >= self.limit {
            Err(BodyError::Limit)
        } else if total > hard_limit {
            Err(BodyError::HardLimit(hard_limit))
        } else if total > RATIO_FLOOR && total / self.received.max(1) > RATIO_MAX {
            Err(BodyError::Ratio)
        } else {
            let (length, capacity) = (self.bytes.len(), self.bytes.capacity());
            if total > capacity as u64 {
                let wanted = (capacity + capacity / 2).max(total as usize);
                self.memory.add((wanted - capacity) as u64)?;
                self.bytes.reserve_exact(wanted - length);
            }
            self.bytes.extend_from_slice(part);
            Ok(())
        }
    }
}

impl Write for BoundedBody {
    fn write(&mut self, part: &[u8]) -> io::Result<usize> {
        self.push(part).map(|()| part.len()).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
