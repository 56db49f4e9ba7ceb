//! The two checks of every HTTP request.
//!
//! `authenticate` runs before the path is looked at, and applies the web configuration. `authorize` runs when the
//! route prefix is removed, and applies the rule of the route. Neither reads a body.

pub mod connection;
mod http2;
mod timeouts;

use std::rc::Rc;
use std::sync::Arc;

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{AUTHORIZATION, ContentType, HeaderName, HeaderValue, WWW_AUTHENTICATE};
use actix_web::http::{Method, StatusCode};
use actix_web::middleware::Next;
use actix_web::{Error, HttpMessage, HttpResponse, web};
use koios_auth::routes::Rule;
use koios_auth::{Credentials, Principal, Refusal};
use koios_config::WebConfig;

use self::connection::{ClientConnection, USE_HTTPS};
use super::NodeSecurity;

/// Marks a request to which rules apply.
#[derive(Clone, Copy)]
struct UnderPolicy;

/// Marks a request to a node that lacks a protection of its cluster.
#[derive(Clone, Copy)]
struct Unprotected(Refusal);

/// What such a node still serves: the probe that would have it killed, and the reload that may bring the protection.
const SERVED_UNPROTECTED: [&str; 2] = ["/-/healthy", "/-/reload"];

/// Middleware that finds the principal.
pub async fn authenticate(
    security: web::Data<NodeSecurity>,
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let config = match security.web_config() {
        Ok(config) => config,
        Err(why) => {
            return Ok(request.into_response(text(StatusCode::INTERNAL_SERVER_ERROR, &why.to_string())));
        }
    };
    let mut response = match refusal(&security, &config, &request).await {
        Some(response) => request.into_response(response),
        None => next.call(request).await?.map_into_boxed_body(),
    };
    for (name, value) in &config.headers {
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
            response.headers_mut().insert(name, value);
        }
    }
    Ok(response)
}

/// The answer to a request that is not admitted. Other requests get their principal.
async fn refusal(
    security: &NodeSecurity,
    config: &WebConfig,
    request: &ServiceRequest,
) -> Option<HttpResponse> {
    let connection = request.conn_data::<Rc<ClientConnection>>();
    let certificate = connection.and_then(|c| c.certificate.as_ref());
    // The connection may be older than the settings, or the certificates of new settings may be invalid.
    if let Some(tls) = &config.tls {
        if !connection.is_some_and(|c| c.is_tls) {
            return Some(HttpResponse::BadRequest().force_close().body(USE_HTTPS));
        }
        let is_allowed = |names: &[String]| {
            tls.client_allowed_sans.as_ref().is_none_or(|all| names.iter().any(|n| all.contains(n)))
        };
        if tls.verifies_all_clients() && !certificate.is_some_and(|c| is_allowed(&c.names)) {
            let why = "Forbidden: an allowed client certificate is needed\n";
            return Some(HttpResponse::Forbidden().force_close().body(why));
        }
    }
    if config.rate_limit.is_some_and(|limit| !security.rate_limiter.allows(limit)) {
        security.refusals.count("http", "rate_limit");
        return Some(text(StatusCode::TOO_MANY_REQUESTS, ""));
    }
    let authorization = request.headers().get(AUTHORIZATION).map(HeaderValue::as_bytes);
    let sent = Credentials { authorization, certificate };
    let policy = security.access.load_full();
    match security.authenticator.identify(sent, config, policy.as_deref()).await {
        Ok(principal) => request.extensions_mut().insert(Arc::new(principal)),
        Err(refusal) => return Some(refused(security, refusal, policy.is_some())),
    };
    if policy.is_some() {
        request.extensions_mut().insert(UnderPolicy);
    }
    if let Err(refusal) = security.check_protections(config, policy.is_some(), false) {
        request.extensions_mut().insert(Unprotected(refusal));
    }
    None
}

/// Middleware that checks the roles of the principal.
pub async fn authorize(
    security: web::Data<NodeSecurity>,
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let has_policy = request.extensions().contains::<UnderPolicy>();
    let unprotected = request.extensions().get::<Unprotected>().copied();
    let unprotected = unprotected.filter(|_| !SERVED_UNPROTECTED.contains(&request.match_info().as_str()));
    let denied = match unprotected {
        Some(Unprotected(refusal)) => Some(refused(&security, refusal, true)),
        None => has_policy.then(|| denial(&security, &request)).flatten(),
    };
    match denied.or_else(|| other_origin(&request, has_policy)) {
        Some(response) => Ok(request.into_response(response)),
        None => Ok(next.call(request).await?.map_into_boxed_body()),
    }
}

fn denial(security: &NodeSecurity, request: &ServiceRequest) -> Option<HttpResponse> {
    // The path as the router sees it, with percent signs decoded.
    let Some(pattern) = request.resource_map().match_pattern(request.match_info().as_str()) else {
        return Some(HttpResponse::NotFound().body("404 page not found\n"));
    };
    let rule = Rule::of_http(&pattern, request.method().as_str());
    // Browsers send no credentials with a CORS preflight, and it reaches no handler.
    if rule == Rule::Open || (request.method() == Method::OPTIONS && pattern.starts_with("/api/v1/")) {
        return None;
    }
    let principal = request.extensions().get::<Arc<Principal>>().cloned().unwrap_or_default();
    rule.check(&principal).err().map(|refusal| refused(security, refusal, true))
}

/// A browser adds a saved password or certificate also to the requests of other sites' pages, so these may only read.
fn other_origin(request: &ServiceRequest, has_policy: bool) -> Option<HttpResponse> {
    let header = |name: &str| request.headers().get(name).map(|value| value.to_str().unwrap_or("?"));
    let is_foreign = match header("sec-fetch-site") {
        Some(site) => site != "same-origin" && site != "none",
        // Browsers send that header only over HTTPS and to localhost.
        None => header("origin")?
            .split_once("://")
            .is_none_or(|(_, host)| host != request.connection_info().host()),
    };
    let has_login =
        has_policy || request.extensions().get::<Arc<Principal>>().is_some_and(|p| !p.name.is_empty());
    if !is_foreign || !has_login || request.method() == Method::OPTIONS {
        return None;
    }
    let pattern = request.resource_map().match_pattern(request.match_info().as_str())?;
    let rule = Rule::of_http(&pattern, request.method().as_str());
    (!rule.only_reads()).then(|| text(StatusCode::FORBIDDEN, "pages of other origins may only read"))
}

/// Without a policy the answer is that of Prometheus, which gives no reason.
fn refused(security: &NodeSecurity, refusal: Refusal, has_policy: bool) -> HttpResponse {
    security.refusals.request("http", refusal);
    let why = refusal.to_string();
    match refusal {
        Refusal::Forbidden(_) => text(StatusCode::FORBIDDEN, &why),
        Refusal::Unavailable(_) => text(StatusCode::SERVICE_UNAVAILABLE, &why),
        Refusal::Unauthenticated(_) => {
            let mut response = text(StatusCode::UNAUTHORIZED, if has_policy { &why } else { "" });
            for scheme in ["Basic"].into_iter().chain(has_policy.then_some("Bearer")) {
                response.headers_mut().append(WWW_AUTHENTICATE, HeaderValue::from_static(scheme));
            }
            response
        }
    }
}

fn text(status: StatusCode, why: &str) -> HttpResponse {
    let (name, colon) =
        (status.canonical_reason().unwrap_or_default(), if why.is_empty() { "" } else { ": " });
    HttpResponse::build(status).content_type(ContentType::plaintext()).body(format!("{name}{colon}{why}\n"))
}
