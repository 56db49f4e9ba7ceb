//! Compresses responses for clients that accept gzip or deflate, as Grafana, browsers and Prometheus do.
//!
//! The HTTP worker does it, a piece at a time, and serves its other connections in between. actix' own middleware wakes
//! another thread for each piece, and panics if the system has no memory to start one.

use std::error::Error;
use std::pin::Pin;

use actix_web::HttpMessage;
use actix_web::body::{BodyStream, BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::StatusCode;
use actix_web::http::header::{self, AcceptEncoding, ContentEncoding, Encoding, HeaderValue};
use actix_web::middleware::Next;
use actix_web::web::Bytes;
use flate2::{Compress, Compression, FlushCompress, Status};

/// Compressing this many bytes takes less than a millisecond.
const PIECE_BYTES: usize = 128 << 10;
/// The largest window of deflate, 32 KiB.
const WINDOW_BITS: u8 = 15;

/// Middleware around all routes. A response with a `Content-Encoding` stays as it is.
///
/// # Errors
/// Those of the handler.
pub async fn compress(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, actix_web::Error> {
    let offered = [Encoding::identity(), Encoding::gzip(), Encoding::deflate()];
    let wanted =
        request.get_header::<AcceptEncoding>().and_then(|accepted| accepted.negotiate(offered.iter()));
    let response = next.call(request).await?.map_into_boxed_body();
    Ok(response.map_body(|head, body| {
        if body.size().is_eof()
            || head.headers.contains_key(header::CONTENT_ENCODING)
            || [StatusCode::NO_CONTENT, StatusCode::PARTIAL_CONTENT].contains(&head.status)
        {
            return body;
        }
        let (name, state) = match wanted {
            Some(Encoding::Known(ContentEncoding::Gzip)) => {
                ("gzip", Compress::new_gzip(Compression::fast(), WINDOW_BITS))
            }
            Some(Encoding::Known(ContentEncoding::Deflate)) => {
                ("deflate", Compress::new(Compression::fast(), true))
            }
            _ => return body,
        };
        head.headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static(name));
        head.headers.append(header::VARY, HeaderValue::from_static("accept-encoding"));
        head.no_chunking(false);
        let encoder = Encoder { body, state, rest: Bytes::new(), since_pause: 0, has_ended: false };
        BodyStream::new(futures::stream::try_unfold(encoder, Encoder::next_piece)).boxed()
    }))
}

struct Encoder {
    body: BoxBody,
    state: Compress,
    /// What was read of the body and is not compressed yet.
    rest: Bytes,
    /// Bytes compressed since the worker last served others.
    since_pause: usize,
    has_ended: bool,
}

impl Encoder {
    async fn next_piece(mut self) -> Result<Option<(Bytes, Self)>, Box<dyn Error>> {
        if self.has_ended {
            return Ok(None);
        }
        while self.rest.is_empty() && !self.has_ended {
            match std::future::poll_fn(|cx| Pin::new(&mut self.body).poll_next(cx)).await {
                Some(more) => self.rest = more?,
                None => self.has_ended = true,
            }
        }
        if self.since_pause >= PIECE_BYTES {
            self.since_pause = 0;
            tokio::task::yield_now().await;
        }
        let piece = self.rest.split_to(self.rest.len().min(PIECE_BYTES));
        self.since_pause += piece.len();
        // Nothing is held back, because the body may take long to go on.
        let flush = if self.has_ended { FlushCompress::Finish } else { FlushCompress::Sync };
        let (mut out, before) = (Vec::new(), self.state.total_in());
        loop {
            out.reserve(piece.len() / 2 + 64);
            let taken = (self.state.total_in() - before) as usize;
            let status = self.state.compress_vec(&piece[taken..], &mut out, flush)?;
            if status == Status::StreamEnd || out.len() < out.capacity() {
                return Ok(Some((out.into(), self)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read, Write};

    use actix_web::middleware::from_fn;
    use actix_web::test::{TestRequest, call_service, init_service, read_body, try_read_body};
    use actix_web::{App, HttpResponse, web};
    use flate2::read::{GzDecoder, ZlibDecoder};
    use futures::{FutureExt, StreamExt, stream};

    use super::*;

    async fn answer(accepted: &str, response: HttpResponse) -> ServiceResponse {
        let response = std::rc::Rc::new(std::cell::Cell::new(Some(response)));
        let handler = web::to(move || std::future::ready(response.take().unwrap()));
        let app = init_service(App::new().wrap(from_fn(compress)).default_service(handler)).await;
        call_service(&app, TestRequest::get().insert_header((header::ACCEPT_ENCODING, accepted)).to_request())
            .await
    }

    #[actix_web::test]
    async fn any_body_arrives_whole() {
        let mut seed = 1u64;
        let mut random = move |below: usize| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) as usize % below
        };
        for round in 0..300 {
            // Text with 256 symbols grows when it is compressed.
            let (symbols, is_gzip) = ([1, 4, 10, 256][random(4)], round % 2 == 0);
            let parts = Vec::from_iter((0..random(5)).map(|_| {
                let length_max = [1, 300, 5000, 3 * PIECE_BYTES][random(4)];
                Bytes::from_iter((0..random(length_max)).map(|_| random(symbols) as u8))
            }));
            let response = HttpResponse::Ok().streaming(stream::iter(parts.clone()).map(io::Result::Ok));
            let sent = read_body(answer(if is_gzip { "gzip" } else { "deflate" }, response).await).await;
            let mut decoder: Box<dyn Read> =
                if is_gzip { Box::new(GzDecoder::new(&*sent)) } else { Box::new(ZlibDecoder::new(&*sent)) };
            let mut got = Vec::new();
            decoder.read_to_end(&mut got).unwrap();
            assert!(got == parts.concat(), "round {round}");
        }
    }

    #[actix_web::test]
    async fn the_client_and_the_handler_choose_the_encoding() {
        let text = || HttpResponse::Ok().body("a");
        for (accepted, response, want) in [
            ("gzip, deflate, br, zstd", text(), Some("gzip")),
            ("gzip;q=0, deflate", text(), Some("deflate")),
            ("zstd", text(), None),
            ("gzip", HttpResponse::NoContent().finish(), None),
            (
                "gzip",
                HttpResponse::Ok().insert_header((header::CONTENT_ENCODING, "snappy")).body("a"),
                Some("snappy"),
            ),
        ] {
            let response = answer(accepted, response).await;
            assert_eq!(response.headers().get(header::CONTENT_ENCODING).map(|v| v.to_str().unwrap()), want);
        }
    }

    #[actix_web::test]
    async fn a_body_that_pauses_or_fails_is_passed_on_as_such() {
        let first = || stream::iter([Ok(Bytes::from("a"))]);
        let paused = HttpResponse::Ok().streaming(first().chain(stream::pending()));
        let mut body = answer("gzip", paused).await.into_body();
        let sent = std::future::poll_fn(|cx| Pin::new(&mut body).poll_next(cx)).await.unwrap().unwrap();
        let mut decoder = flate2::write::GzDecoder::new(Vec::new());
        decoder.write_all(&sent).and_then(|()| decoder.flush()).unwrap();
        assert_eq!(decoder.get_ref(), b"a");

        let failed =
            HttpResponse::Ok().streaming(first().chain(stream::iter([Err(io::Error::other("lost"))])));
        assert!(try_read_body(answer("gzip", failed).await).await.is_err());
    }

    #[actix_web::test]
    async fn only_a_large_body_lets_other_connections_go_first() {
        for (bytes, pauses) in [(PIECE_BYTES / 2, false), (2 * PIECE_BYTES, true)] {
            let response = answer("gzip", HttpResponse::Ok().body(vec![0; bytes])).await;
            assert_eq!(read_body(response).now_or_never().is_none(), pauses);
        }
    }
}
