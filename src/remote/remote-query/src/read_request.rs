//! One request of remote read: sends it, and reads the response of either type within limits.
//!
//! `koios_remote_api::read::client` has the formats. Invariant: memory is asked for before or while it is taken, so a
//! response that never ends, or that decompresses to too much, is refused early.

use koios_chunk::SeriesChunks;
use koios_http_client::body::{BodyError, read_body};
use koios_http_client::http_client::{HttpClient, reason};
use koios_model::protobuf::varint;
use koios_remote_api::SampleAccount;
use koios_remote_api::read::chunked_response::CONTENT_TYPE;
use koios_remote_api::read::client::{
    FrameReader, ReadResponseError, ReadResponseLimits, decode_sampled, encode_request,
};
use koios_remote_api::read::{ReadQuery, ResponseType};
use koios_store::storeapi::WithWarnings;
use reqwest::{RequestBuilder, Response, StatusCode};

/// The header in which Koios names data that may be missing.
const MISSING_HEADER: &str = "x-koios-missing";
/// Most bytes of an error page that are read, and most characters of it that are shown.
const ERROR_BYTES_MAX: u64 = 64 << 10;
const ERROR_CHARS_MAX: usize = 500;
/// Memory for decoding a response of samples, as a multiple of its decompressed size.
const SAMPLED_MEMORY_FACTOR: u64 = 3;

/// Limits of one request.
pub struct ReadLimits<'a> {
    /// Series and bytes of the response.
    pub response: ReadResponseLimits,
    /// Maximum length of a frame, bytes.
    pub frame_bytes: usize,
    /// Asks for more memory, bytes. Returns false if there is none.
    pub take: &'a (dyn Fn(u64) -> bool + Send + Sync),
    /// Counts invalid samples, which are left out. Without it, they are an error.
    pub account: Option<SampleAccount>,
}

/// Why a remote read has no result. No message has the URL, which may contain a password.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// No request could be made from the configuration.
    #[error(transparent)]
    Client(#[from] koios_http_client::HttpError),
    /// There is no connection, or it has ended.
    #[error("{}", reason(.0))]
    Transport(#[from] reqwest::Error),
    /// The server refuses the request.
    #[error("remote read returned status {0}: {1}")]
    Status(StatusCode, String),
    /// The body is cut off or too long.
    #[error(transparent)]
    Body(#[from] BodyError),
    /// The response is damaged or exceeds a limit.
    #[error(transparent)]
    Response(#[from] ReadResponseError),
    /// `ReadLimits::take` has refused.
    #[error("the response is larger than the query may fetch (koios.query.max_bytes)")]
    NoRoom,
}

impl ReadError {
    /// Whether the request has asked for too much. That says nothing about the state of the server.
    pub(crate) fn is_limit(&self) -> bool {
        match self {
            Self::Body(error) => error.is_too_big(),
            other => matches!(other, Self::NoRoom | Self::Response(ReadResponseError::TooMuch { .. })),
        }
    }
}

/// Sends `query` with `request`, a POST that has its URL, login and timeout. Asks for chunks, and takes samples from a
/// server that has none.
///
/// # Errors
/// See `ReadError`.
pub async fn read_series(
    client: &HttpClient,
    request: RequestBuilder,
    query: &ReadQuery,
    limits: &ReadLimits<'_>,
) -> Result<WithWarnings<SeriesChunks>, ReadError> {
    let request = request
        .header("Content-Type", "application/x-protobuf")
        .header("Content-Encoding", "snappy")
        .header("Accept-Encoding", "snappy")
        .header("User-Agent", concat!("Koios/", env!("CARGO_PKG_VERSION")))
        .header("X-Prometheus-Remote-Read-Version", "0.1.0")
        .body(encode_request(query, ResponseType::Chunks));
    let response = client.send_repeatable(request).await?;
    let status = response.status();
    if !status.is_success() {
        let url = response.url().clone();
        let page = read_body(response, ERROR_BYTES_MAX).await.unwrap_or_default();
        let text =
            koios_http_client::body::error_text(&page, &url).trim().chars().take(ERROR_CHARS_MAX).collect();
        return Err(ReadError::Status(status, text));
    }
    let header = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok());
    let warnings = Vec::from_iter(header(MISSING_HEADER).map(str::to_owned));
    // Some proxies change the spaces in the header, so only the type is compared.
    let is_streamed =
        CONTENT_TYPE.split(';').next() == header("content-type").unwrap_or("").split(';').next();
    let found = if is_streamed {
        read_frames(response, limits).await?
    } else {
        read_samples(response, limits).await?
    };
    Ok(WithWarnings { found, warnings })
}

impl ReadLimits<'_> {
    fn take_memory(&self, bytes: u64) -> Result<(), ReadError> {
        if (self.take)(bytes) { Ok(()) } else { Err(ReadError::NoRoom) }
    }
}

async fn read_frames(
    mut response: Response,
    limits: &ReadLimits<'_>,
) -> Result<Vec<SeriesChunks>, ReadError> {
    let mut reader = FrameReader::new(limits.response)
        .with_frame_limit(limits.frame_bytes)
        .with_account(limits.account.clone());
    while let Some(piece) = koios_http_client::body::next_piece(&mut response).await? {
        let before = reader.memory_bytes();
        reader.push(&piece)?;
        limits.take_memory(reader.memory_bytes() - before)?;
    }
    Ok(reader.finish()?)
}

async fn read_samples(
    mut response: Response,
    limits: &ReadLimits<'_>,
) -> Result<Vec<SeriesChunks>, ReadError> {
    let (mut body, of_response) = (Vec::new(), limits.response);
    while let Some(piece) = koios_http_client::body::next_piece(&mut response).await? {
        limits.take_memory(piece.len() as u64)?;
        body.extend_from_slice(&piece);
        if body.len() as u64 > of_response.bytes {
            return Err(ReadResponseError::TooMuch { what: "bytes", max: of_response.bytes }.into());
        }
    }
    // A block of snappy begins with its decompressed length.
    let claimed = varint(&mut &body[..]).unwrap_or(0);
    limits.take_memory(claimed.saturating_mul(SAMPLED_MEMORY_FACTOR))?;
    let account = limits.account.clone();
    off_network_threads(move || decode_sampled(&body, &of_response, account.as_ref())).await
}

/// Runs work whose time grows with the response.
pub(crate) async fn off_network_threads<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ReadResponseError> + Send + 'static,
) -> Result<T, ReadError> {
    let done = tokio::task::spawn_blocking(work).await;
    Ok(done.map_err(|e| ReadResponseError::Broken(e.to_string()))??)
}
