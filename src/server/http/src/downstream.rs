//! Passes requests of the API on to another server, for a node that stands in for Thanos' query frontend and has no
//! data. That server tells no versions of its data, so nothing is cached.

use std::time::Duration;

use actix_web::dev::ServiceRequest;
use actix_web::http::StatusCode;
use actix_web::{HttpResponse, web};
use koios_http_client::http_client::with_pings;

use crate::codec::params::BODY_BYTES_MAX;
use crate::codec::response::ApiError;
use crate::raw_urls::query_string;

/// Marks a request that was passed on, so that it is not passed on in a circle.
const PASSED_ON: &str = "x-koios-passed-on";
/// Headers that belong to one connection or one encoding.
const OF_ONE_HOP: [&str; 9] = [
    "accept-encoding",
    "connection",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "te",
    "transfer-encoding",
    "upgrade",
];

/// The server of `--query-frontend.downstream-url`.
pub struct Downstream {
    url: String,
    client: reqwest::Client,
}

impl Downstream {
    /// A server that has this much time for each request.
    ///
    /// # Errors
    /// If the URL is not one of HTTP.
    pub fn new(url: &str, timeout: Duration) -> Result<Self, ApiError> {
        if !reqwest::Url::parse(url).is_ok_and(|url| ["http", "https"].contains(&url.scheme())) {
            let why = "--query-frontend.downstream-url is no URL. Write it like http://querier:10902";
            return Err(ApiError::bad_data(why.to_owned()));
        }
        let client = reqwest::Client::builder().timeout(timeout).redirect(reqwest::redirect::Policy::none());
        let client = with_pings(client).build().map_err(|e| ApiError::internal(&e.to_string()))?;
        Ok(Self { url: url.trim_end_matches('/').to_owned(), client })
    }

    pub(crate) async fn pass_on(
        &self,
        request: &mut ServiceRequest,
    ) -> Result<HttpResponse, actix_web::Error> {
        let failed = |why: &str| {
            ApiError::unavailable(format!("no answer from --query-frontend.downstream-url: {why}"))
        };
        if request.headers().contains_key(PASSED_ON) {
            return Err(failed("it leads to a query frontend. Name a querier").into());
        }
        let body = request.extract::<web::Payload>().await?.to_bytes_limited(BODY_BYTES_MAX).await;
        let body =
            body.map_err(|_| ApiError::bad_data(format!("the body has more than {BODY_BYTES_MAX} bytes")))??;
        let method = reqwest::Method::from_bytes(request.method().as_str().as_bytes()).unwrap_or_default();
        let url = format!("{}{}?{}", self.url, request.path(), query_string(request.request()));
        let mut call = self.client.request(method, url).header(PASSED_ON, "1").body(body);
        for (name, value) in request.headers().iter().filter(|(name, _)| !OF_ONE_HOP.contains(&name.as_str()))
        {
            call = call.header(name.as_str(), value.as_bytes());
        }
        // Without the URL, which may have a password.
        let answer =
            call.send().await.map_err(|e| failed(&format!("{}. Check that server", e.without_url())))?;
        let mut response = HttpResponse::build(
            StatusCode::from_u16(answer.status().as_u16()).unwrap_or(StatusCode::BAD_GATEWAY),
        );
        for (name, value) in answer.headers().iter().filter(|(name, _)| !OF_ONE_HOP.contains(&name.as_str()))
        {
            response.append_header((name.as_str(), value.as_bytes()));
        }
        Ok(response.streaming(answer.bytes_stream()))
    }
}
