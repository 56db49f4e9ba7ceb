//! Requests to the HTTP API of a provider: URLs, pages, limits, and error messages.
//!
//! Invariant: a message has neither the password and query of a URL nor the text of an answer, which may repeat secrets.

mod error;
mod reply;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use reqwest::{Method, RequestBuilder};
use serde_json::Value;
use url::{Url, form_urlencoded};

use crate::body::read_body;
use crate::document::Document;
use crate::{HttpClient, Result};

pub use error::ApiError;
pub use reply::{ListMarks, Reply};

/// Maximum size of one decompressed response, bytes.
pub const ANSWER_MAX: u64 = 64 << 20;
/// Sum of all answers of one API in one refresh, bytes.
const RECEIVED_MAX: u64 = 256 << 20;
const PAGES_MAX: usize = 5000;
/// Requests of one refresh at a time.
pub const CONCURRENT_REQUESTS: usize = 8;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a request is repeated when the server limits its rate, and the longest pause before that.
const RETRIES: u64 = 3;
const RETRY_AFTER_MAX_S: u64 = 30;

/// Parameters of a URL or a form. Those with an empty value are left out.
pub type Query<'a> = [(&'a str, &'a str)];

/// One server during one refresh.
pub struct Api<'a> {
    /// Sends the requests.
    pub client: &'a HttpClient,
    base: String,
    headers: Vec<(&'static str, String)>,
    timeout: Duration,
    list_marks: &'static ListMarks,
    is_discovery: bool,
    received: AtomicU64,
}

/// How an answer names the next page. Fields are paths in the answer.
#[derive(Clone, Copy)]
pub enum Paging<'a> {
    /// A URL, or a list of `rel` and `href`. Only its query is used, so credentials go to no other server.
    Link(&'a str),
    /// A field, and the parameter that takes its value.
    Token(&'a str, &'a str),
    /// `page` counts from 1, up to the number of pages in this field.
    PageCount(&'a str),
    /// `page` counts from 1, while pages have exactly this many items.
    FullPages(usize),
}

impl<'a> Api<'a> {
    /// The API of a login below the URL `base`.
    pub fn new(client: &'a HttpClient, base: impl Into<String>) -> Self {
        let headers = vec![
            ("user-agent", concat!("Koios/", env!("CARGO_PKG_VERSION")).into()),
            ("accept", "application/json".into()),
            ("accept-encoding", "gzip".into()),
        ];
        Self {
            client,
            base: base.into(),
            headers,
            timeout: DEFAULT_TIMEOUT,
            list_marks: &[],
            is_discovery: false,
            received: AtomicU64::new(0),
        }
    }

    /// Sets a header of all requests, unless the value is empty.
    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    /// Makes the advice in errors speak of service discovery instead of a login.
    pub fn for_discovery(self) -> Self {
        Self { is_discovery: true, ..self }
    }

    /// Sets the time limit of each request.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// For an API that leaves out empty lists: how `pages` knows its answers without one.
    pub fn list_marks(self, list_marks: &'static ListMarks) -> Self {
        Self { list_marks, ..self }
    }

    /// The URL of a path below the base.
    pub fn url(&self, path: &str, query: &Query<'_>) -> Result<Url> {
        let mut url =
            Url::parse(&self.base).map_err(|e| format!("the address of the server is not a URL: {e}"))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err("the address of the server must start with http:// or https://".into());
        }
        if !path.is_empty() {
            url.set_path(&format!("{}{path}", url.path().trim_end_matches('/')));
        }
        for (name, value) in query.iter().filter(|(_, value)| !value.is_empty()) {
            url.query_pairs_mut().append_pair(name, value);
        }
        Ok(url)
    }

    /// A request with the headers and the time limit of this API.
    pub async fn request(&self, method: Method, url: Url) -> Result<RequestBuilder> {
        let mut headers = HeaderMap::new();
        for (name, value) in self.headers.iter().filter(|(_, value)| !value.is_empty()) {
            let mut value = HeaderValue::from_str(value)
                .map_err(|_| format!("the value for {name} has a line break or another control character"))?;
            value.set_sensitive(true);
            headers.insert(*name, value);
        }
        let request = self.client.request(method, url.as_str()).await?;
        Ok(request.headers(headers).timeout(self.timeout))
    }

    /// A POST request without a body yet.
    pub async fn post(&self, path: &str) -> Result<RequestBuilder> {
        self.request(Method::POST, self.url(path, &[])?).await
    }

    /// A POST request with a form as its body.
    pub async fn form(&self, path: &str, fields: &Query<'_>) -> Result<RequestBuilder> {
        let request = self.post(path).await?.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let fields = fields.iter().filter(|(_, value)| !value.is_empty());
        Ok(request.body(form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish()))
    }

    /// The reply, whatever its status.
    pub fn send(&self, mut request: RequestBuilder) -> BoxFuture<'_, Result<Reply>> {
        Box::pin(async move {
            let mut attempt = 0;
            loop {
                attempt += 1;
                let copy = request.try_clone().filter(|_| attempt <= RETRIES);
                let reply = self.send_once(request).await?;
                let Some(copy) = copy.filter(|_| reply.is_throttled()) else { return Ok(reply) };
                let seconds = reply.header("retry-after").parse().unwrap_or(attempt).min(RETRY_AFTER_MAX_S);
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                request = copy;
            }
        })
    }

    async fn send_once(&self, request: RequestBuilder) -> Result<Reply> {
        let (client, request) = request.build_split();
        let request = request?;
        let url = request.url();
        let place = format!("{} {}{}", request.method(), url.origin().ascii_serialization(), url.path());
        let response = self.client.send_repeatable(RequestBuilder::from_parts(client, request)).await;
        let response = response.map_err(|e| ApiError::from(e).context(&place))?;
        let (status, headers) = (response.status(), response.headers().clone());
        let body = read_body(response, ANSWER_MAX).await.map_err(|e| ApiError::from(e).context(&place))?;
        if self.received.fetch_add(body.len() as u64, Ordering::Relaxed) + body.len() as u64 > RECEIVED_MAX {
            let why = format!("the answers exceed {} MiB; narrow the list with filters", RECEIVED_MAX >> 20);
            return Err(ApiError::from(why).context(&place));
        }
        Ok(Reply { place, status, headers, body, is_discovery: self.is_discovery })
    }

    /// Sends a GET request.
    pub async fn get(&self, path: &str, query: &Query<'_>) -> Result<Reply> {
        self.send(self.request(Method::GET, self.url(path, query)?).await?).await
    }

    /// The items in the field `list` of all pages.
    pub async fn pages(
        &self,
        path: &str,
        query: &Query<'_>,
        list: &str,
        paging: Paging<'_>,
    ) -> Result<Vec<Value>> {
        let (mut url, mut items, mut cursor) = (self.url(path, query)?, Vec::new(), Cursor::default());
        loop {
            let reply = self.send(self.request(Method::GET, url.clone()).await?).await?;
            let mut page = reply.page(list, self.list_marks)?;
            if matches!(paging, Paging::PageCount(field) if page[field].is_null()) {
                return Err(reply.unexpected("a page of a list"));
            }
            let number = cursor.pages + 2;
            let next = match paging {
                Paging::Link(field) => {
                    let link = page.items(field).iter().find(|link| link["rel"] == "next");
                    link.map_or_else(|| page.text(field), |link| link.text("href"))
                }
                Paging::Token(field, _) => page.text(field),
                Paging::PageCount(field) if number as u64 <= page.number(field) => number.to_string(),
                Paging::FullPages(size) if page.items(list).len() == size => number.to_string(),
                Paging::PageCount(_) | Paging::FullPages(_) => String::new(),
            };
            if let Value::Array(more) = page[list].take() {
                items.extend(more);
            }
            if !cursor.advance(next).map_err(|why| why.context(path))? {
                return Ok(items);
            }
            let with = |name| self.url(path, &[query, &[(name, cursor.token.as_str())]].concat());
            match paging {
                Paging::Link(_) => url.set_query(cursor.token.split_once('?').map(|(_, query)| query)),
                Paging::Token(_, name) => url = with(name)?,
                Paging::PageCount(_) | Paging::FullPages(_) => url = with("page")?,
            }
        }
    }
}

/// The position in a list of many pages.
#[derive(Default)]
pub struct Cursor {
    /// Empty for the first page.
    pub token: String,
    pages: usize,
}

impl Cursor {
    /// Takes the token from a page. Returns whether another page follows.
    pub fn advance(&mut self, token: String) -> Result<bool> {
        self.pages += 1;
        if !token.is_empty() && (token == self.token || self.pages >= PAGES_MAX) {
            return Err(
                format!("the list does not end: a page repeats, or there are more than {PAGES_MAX}").into()
            );
        }
        self.token = token;
        Ok(!self.token.is_empty())
    }
}

/// Runs some requests at a time. The results keep their order.
pub fn concurrently<'a, T: Send + 'a>(
    requests: impl Iterator<Item = impl Future<Output = Result<T>> + Send + 'a>,
) -> BoxFuture<'a, Result<Vec<T>>> {
    concurrently_up_to(CONCURRENT_REQUESTS, requests.collect())
}

/// Runs up to `limit` requests at a time. The results keep their order.
pub fn concurrently_up_to<'a, T: Send + 'a>(
    limit: usize,
    requests: Vec<impl Future<Output = Result<T>> + Send + 'a>,
) -> BoxFuture<'a, Result<Vec<T>>> {
    futures::stream::iter(requests).buffered(limit).try_collect().boxed()
}

/// Percent-encodes all but the unreserved characters of RFC 3986.
pub fn encode(text: &str) -> String {
    let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes()
        .map(|byte| if is_unreserved(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}

/// Adds `scheme://` to an address that has no scheme.
pub fn with_scheme(scheme: &str, address: &str) -> String {
    if address.contains("://") { address.to_owned() } else { format!("{scheme}://{address}") }
}
