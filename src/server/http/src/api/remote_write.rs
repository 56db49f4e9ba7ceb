//! `/api/v1/write`, and the same endpoint with the paths of Mimir and Thanos: remote write 1.0 and 2.0.
//!
//! Passes the body in pieces to the receiver, which checks all limits and creates the response. Decoding and
//! storing run on the network runtime. Large bodies are decoded on another thread. Responses are plain
//! text, as in Prometheus.

use std::sync::Arc;

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::StatusCode;
use actix_web::http::header::{self};
use actix_web::middleware::Next;
use actix_web::{HttpRequest, HttpResponse, web};
use futures::StreamExt;
use koios_auth::routes::Rule;
use koios_remote_api::negotiate::{WriteHeaders, content_type_at};
use koios_remote_api::tenant_write::TenantWrite;
use koios_remote_api::write_response::{STORED_HEADERS, WriteResponse};
use koios_remote_api::{IncomingWrite, Receiver};

use crate::api_state::ApiState;
use crate::codec::response::{ApiError, plain_text};

/// Paths of Prometheus, Mimir and Thanos below `/api/v1`.
pub const PATHS: [&str; 3] = ["/write", "/push", "/receive"];

/// Maximum compressed size of a body that is decoded on the network runtime itself, bytes. That is a few
/// thousand samples and takes 1 to 2 ms.
const INLINE_BYTES_MAX: usize = 256 << 10;

const OFF: &str = "remote write receiver needs to be enabled with --web.enable-remote-write-receiver\n";

/// With `is_write_port`, refuses all but pushed samples. The port of `--remote-write.address` is often open to networks
/// that must not read.
///
/// # Errors
/// Those of `next`.
pub async fn only_writes(
    is_write_port: bool,
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, actix_web::Error> {
    if is_write_port && !Rule::of_http(request.path(), "POST").only_writes() {
        let text = "this port takes only pushed samples, such as remote write on /api/v1/receive\n";
        return Ok(request.into_response(plain_text(StatusCode::NOT_FOUND, text)));
    }
    Ok(next.call(request).await?.map_into_boxed_body())
}

/// Answers POST.
///
/// # Errors
/// `internal` if the task panicked. All other errors are responses of the remote write protocol.
pub async fn handle(
    state: web::Data<ApiState>,
    request: HttpRequest,
    body: web::Payload,
) -> Result<HttpResponse, ApiError> {
    let Some(receiver) = state.receiver.clone() else {
        return Ok(HttpResponse::NotFound().content_type("text/plain; charset=utf-8").body(OFF));
    };
    let tenant = state.querier.tenancy().cloned().zip(crate::tenants::scope(&request));
    let tenant = tenant.map(|(tenancy, scope)| TenantWrite { tenancy, scope });
    let intake = match collect(&receiver, &request, tenant, body).await {
        Ok(intake) => intake,
        Err(answer) => return Ok(reply(answer)),
    };
    let work = async move {
        let opened = if intake.bytes() > INLINE_BYTES_MAX {
            let receiver = receiver.clone();
            crate::tenants::compute(move || receiver.decode(intake)).await?
        } else {
            receiver.decode(intake)
        };
        Ok::<_, ApiError>(match opened {
            Ok(opened) => receiver.write(opened).await,
            Err(answer) => answer,
        })
    };
    state.run_on_network(work).await.map(reply)
}

async fn collect(
    receiver: &Arc<Receiver>,
    request: &HttpRequest,
    tenant: Option<TenantWrite>,
    mut body: web::Payload,
) -> Result<IncomingWrite, WriteResponse> {
    // A header that is not ASCII becomes `?`, which is rejected as an unknown type.
    let text = |name: &str| request.headers().get(name).map(|v| v.to_str().unwrap_or("?"));
    let mut intake = receiver.start_request(
        WriteHeaders {
            content_type: content_type_at(request.path(), text(header::CONTENT_TYPE.as_str())),
            content_encoding: text(header::CONTENT_ENCODING.as_str()),
            vm_version: text("x-victoriametrics-remote-write-version"),
        },
        tenant,
    )?;
    let length = text(header::CONTENT_LENGTH.as_str()).and_then(|length| length.parse().ok());
    receiver.check_length(&intake, length.unwrap_or(0))?;
    while let Some(piece) = body.next().await {
        match piece {
            Ok(piece) => receiver.push_body(&mut intake, &piece)?,
            Err(e) => return Err(receiver.body_failed(&intake, &e.to_string())),
        }
    }
    Ok(intake)
}

fn reply(answer: WriteResponse) -> HttpResponse {
    let status = StatusCode::from_u16(answer.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = HttpResponse::build(status);
    if let Some(seconds) = answer.retry_after_seconds() {
        response.insert_header((header::RETRY_AFTER, seconds));
    }
    if let Some(stored) = answer.stored {
        for (name, n) in STORED_HEADERS.into_iter().zip([stored.samples, stored.histograms, stored.exemplars])
        {
            response.insert_header((name, n));
        }
    }
    if answer.body.is_empty() {
        return response.finish();
    }
    let mut body = answer.body;
    if !body.ends_with('\n') {
        body.push('\n');
    }
    response.content_type("text/plain; charset=utf-8").body(body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_remote_api::write_response::WrittenCounts;

    #[test]
    fn headers_of_an_answer() {
        let stored = Some(WrittenCounts { samples: 1, histograms: 2, exemplars: 3 });
        let retry_after = Some(std::time::Duration::from_secs(4));
        let r = reply(WriteResponse { status: 503, body: "later".to_owned(), retry_after, stored });
        let of = |name: &str| r.headers().get(name).map(|v| v.to_str().unwrap().to_owned());
        assert_eq!(r.status(), 503);
        assert_eq!(of("retry-after").as_deref(), Some("4"));
        assert_eq!(STORED_HEADERS.map(|n| of(n).unwrap()), ["1", "2", "3"]);
        let r = reply(WriteResponse { status: 204, ..WriteResponse::default() });
        assert!(STORED_HEADERS.iter().all(|n| r.headers().get(*n).is_none()));
        assert!(r.headers().get("content-type").is_none());
    }
}
