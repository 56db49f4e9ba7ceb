//! Request parameters: URL query and form body, in either encoding of forms, merged as Go does.
//!
//! If a parameter allows one value, the first one counts, and an empty value counts as missing. A URL-encoded body
//! comes before the URL, and a multipart body after it. Other parameters have the values of both. Unknown parameters are ignored. Limits: 10 MiB of body,
//! 4,096 pairs.

use std::sync::Arc;

use actix_web::dev::Payload;
use actix_web::http::{Method, header};
use actix_web::{FromRequest, HttpRequest};
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use koios_model::duration::parse_duration;
use koios_model::format::{go_quote, parse_go_float};
use koios_model::timestamp::parse_time;
use koios_model::{METRIC_NAME, Matcher};
use koios_promql::is_quick_to_parse;
use koios_tenant::{TenantAccess, TenantScope};

use super::response::ApiError;
use crate::audit::AuditNote;
use crate::raw_urls::query_string;
use crate::tenants::{self, RequestShare};

/// Maximum size of a form body, bytes.
pub const BODY_BYTES_MAX: usize = 10 << 20;
/// Maximum number of key-value pairs.
pub const PAIRS_MAX: usize = 4096;

/// The parameters whose values are selectors.
const SELECTOR_PARAMETERS: [&str; 2] = ["match[]", "storeMatch[]"];

/// Selectors, or why they do not parse.
type ParsedSelectors = Result<Vec<Vec<Matcher>>, koios_promql::ParseError>;

/// The decoded parameters of a request.
#[derive(Clone, Debug, Default)]
pub struct Params {
    pairs: Vec<(String, String)>,
    access: Option<TenantAccess>,
    share: Option<Arc<RequestShare>>,
    /// The selectors that would have held up an HTTP worker, by parameter.
    parsed: Vec<(&'static str, ParsedSelectors)>,
}

impl Params {
    /// Creates parameters from decoded pairs.
    pub fn new(pairs: Vec<(String, String)>) -> Self {
        Self { pairs, ..Self::default() }
    }

    /// The tenants of the request; `None` if the node has none.
    pub(crate) fn access(&self) -> Option<&TenantAccess> {
        self.access.as_ref()
    }

    /// The scope of `access`.
    pub(crate) fn tenants(&self) -> Option<&TenantScope> {
        self.access().map(|access| &access.scope)
    }

    /// Of a client that sees only some series.
    pub(crate) fn visible(&self) -> Option<&koios_tenant::Selectors> {
        self.tenants()?.selectors()
    }

    /// Reads only the URL, for requests whose body is not a form.
    ///
    /// # Errors
    /// `bad_data` with Prometheus' message.
    pub fn from_url(request: &HttpRequest) -> Result<Self, ApiError> {
        let mut pairs = Vec::new();
        decode_pairs(query_string(request).as_bytes(), &mut pairs)?;
        Ok(Self { access: tenants::access(request), ..Self::new(pairs) })
    }

    /// The first value of `name`. `None` if it is missing or empty.
    pub fn first(&self, name: &str) -> Option<&str> {
        // As in Go, only the first value counts.
        self.pairs.iter().find(|(n, _)| n == name).map(|(_, v)| v.as_str()).filter(|v| !v.is_empty())
    }

    /// Moves the text of the query out. It may have megabytes, which an HTTP worker must not copy.
    pub(crate) fn take_query(&mut self) -> String {
        let query = self.pairs.iter_mut().find(|(name, _)| name == "query");
        query.map(|(_, text)| std::mem::take(text)).unwrap_or_default()
    }

    /// All values of `name`.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.pairs.iter().filter(move |(n, _)| n == name).map(|(_, v)| v.as_str())
    }

    /// The first value of a parameter that must be given.
    pub(crate) fn required(&self, name: &str) -> Result<&str, ApiError> {
        self.first(name).ok_or_else(|| ApiError::bad_data(format!("no {name} parameter provided")))
    }

    /// Reads `labels`, a JSON object of strings.
    pub(crate) fn label_set(&self) -> Result<std::collections::BTreeMap<String, String>, ApiError> {
        serde_json::from_str(self.required("labels")?)
            .map(Option::unwrap_or_default)
            .map_err(|e| ApiError::bad_data(format!("error parsing labels: {e}")))
    }

    /// A time in milliseconds, or `default`.
    ///
    /// # Errors
    /// `bad_data` with Prometheus' message.
    pub fn time(&self, name: &str, default: Option<i64>) -> Result<i64, ApiError> {
        let text = self.first(name);
        let why = || format!("cannot parse {} to a valid timestamp", go_quote(text.unwrap_or("")));
        text.map_or(default, parse_time).ok_or_else(|| invalid(name, &why()))
    }

    /// A time in milliseconds that may be left out. Prometheus has a different error message for these.
    ///
    /// # Errors
    /// `bad_data` with Prometheus' message.
    pub fn metadata_time(&self, name: &str, default: i64) -> Result<i64, ApiError> {
        let Some(text) = self.first(name) else { return Ok(default) };
        let why = || format!("cannot parse {} to a valid timestamp", go_quote(text));
        parse_time(text).ok_or_else(|| invalid(name, &format!("invalid time value for '{name}': {}", why())))
    }

    /// A duration in milliseconds, given as float seconds or as a Prometheus duration.
    ///
    /// # Errors
    /// `bad_data` with Prometheus' message.
    pub fn duration(&self, name: &str) -> Result<Option<i64>, ApiError> {
        let Some(text) = self.first(name) else { return Ok(None) };
        read_duration(text)
            .map(Some)
            .ok_or_else(|| invalid(name, &format!("cannot parse {} to a valid duration", go_quote(text))))
    }

    /// `limit`, a whole number. 0 means no limit.
    ///
    /// # Errors
    /// `bad_data` with Prometheus' message.
    pub fn limit(&self) -> Result<usize, ApiError> {
        let Some(text) = self.first("limit") else { return Ok(0) };
        match text.parse::<i64>() {
            Ok(n) if n >= 0 => Ok(n as usize),
            Ok(_) => Err(invalid("limit", "limit must be non-negative")),
            Err(_) => {
                Err(invalid("limit", &format!("strconv.Atoi: parsing {}: invalid syntax", go_quote(text))))
            }
        }
    }

    /// `partial_response`, if it is set.
    ///
    /// # Errors
    /// `bad_data` if it is not a boolean.
    pub fn partial(&self) -> Result<Option<bool>, ApiError> {
        self.boolean("partial_response").map_err(|why| invalid("partial_response", &why))
    }

    /// A boolean in one of the spellings that Go accepts. `None` if it is missing.
    ///
    /// # Errors
    /// Go's error message.
    pub(crate) fn boolean(&self, name: &str) -> Result<Option<bool>, String> {
        self.first(name).map(parse_bool).transpose()
    }

    /// Gives the parameter `query` to `work`, on another thread if parsing it may take long.
    pub(crate) async fn with_query<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&str) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let query = self.take_query();
        if is_quick_to_parse(&query) { work(&query) } else { tenants::compute(move || work(&query)).await? }
    }

    /// Parses selectors on another thread, if that may take long.
    pub(crate) async fn parse_slow_selectors(mut self) -> Result<Self, ApiError> {
        for name in SELECTOR_PARAMETERS {
            if self.all(name).map(str::len).sum::<usize>() > LARGE_BYTES
                || !self.all(name).all(is_quick_to_parse)
            {
                let parse = move || {
                    self.parsed.push((name, self.parsed_selectors(name)));
                    self
                };
                self = tenants::compute(parse).await?;
            }
        }
        Ok(self)
    }

    /// Lets `selectors` accept `{job!="a"}`, as Prometheus does for federation and deletions. `{}` selects nothing there.
    pub(crate) async fn allow_empty_matches(mut self) -> Result<Self, ApiError> {
        if !self.parsed_selectors("match[]").is_err_and(|why| why.matches_all) {
            return Ok(self);
        }
        let widen = move || {
            self.pairs.retain_mut(|(name, text)| {
                name != "match[]"
                    || with_non_empty_matcher(text, METRIC_NAME).map(|widened| *text = widened).is_some()
            });
            self.parsed.clear();
            self
        };
        tenants::compute(widen).await?.parse_slow_selectors().await
    }

    /// The selectors in the values of a parameter.
    pub(crate) fn parsed_selectors(&self, name: &str) -> ParsedSelectors {
        match self.parsed.iter().find(|(parameter, _)| *parameter == name) {
            Some((_, parsed)) => parsed.clone(),
            None => koios_promql::parse_selectors(self.all(name)),
        }
    }

    /// The selectors of `match[]`.
    ///
    /// # Errors
    /// Prometheus' message, if a selector does not parse or matches all series. The endpoints add different
    /// prefixes.
    pub(crate) fn selectors(&self) -> Result<Vec<Vec<Matcher>>, String> {
        let selectors = self.parsed_selectors("match[]").map_err(|why| {
            // As in Prometheus, the message for `match[]` has no position.
            if why.matches_all { MATCH_MATCHES_ALL.to_owned() } else { why.to_string() }
        })?;
        if selectors.iter().any(|matchers| matchers.iter().all(Matcher::matches_empty)) {
            return Err(MATCH_MATCHES_ALL.to_owned());
        }
        let bytes = selectors.iter().flatten().map(Matcher::memory_bytes).sum();
        self.share.iter().try_for_each(|share| share.take_memory(bytes)).map_err(|e| e.message)?;
        Ok(selectors)
    }
}

const MATCH_MATCHES_ALL: &str = "match[] must contain at least one non-empty matcher";

/// The error `invalid parameter "x": …`.
pub fn invalid(name: &str, why: &str) -> ApiError {
    ApiError::bad_data(format!("invalid parameter {}: {why}", go_quote(name)))
}

/// A boolean in one of the spellings that Go accepts, or Go's error message.
pub(crate) fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        other => Err(format!("strconv.ParseBool: parsing {}: invalid syntax", go_quote(other))),
    }
}

/// A selector that PromQL accepts, for parameters in which Prometheus takes one that matches an empty label set. Such a
/// selector gets a matcher for the label `present`, which all candidates have. `None` if it has no matcher at all.
pub(crate) fn with_non_empty_matcher(selector: &str, present: &str) -> Option<String> {
    if !koios_promql::parse_selector(selector).is_err_and(|e| e.matches_all) {
        return Some(selector.to_owned());
    }
    let widened = selector.replacen('{', &format!("{{{present}!=\"\","), 1);
    (!koios_promql::parse_selector(&widened).is_ok_and(|matchers| matchers.len() == 1)).then_some(widened)
}

pub(crate) fn read_duration(text: &str) -> Option<i64> {
    if let Some(seconds) = parse_go_float(text) {
        let ns = seconds * 1e9;
        return (ns.is_finite() && ns.abs() <= 9.2e18).then(|| (ns / 1e6).trunc() as i64);
    }
    parse_duration(text).ok()
}

impl FromRequest for Params {
    type Error = ApiError;
    type Future = LocalBoxFuture<'static, Result<Self, ApiError>>;

    fn from_request(request: &HttpRequest, payload: &mut Payload) -> Self::Future {
        let (query, access) = (query_string(request), tenants::access(request));
        let kind = request.headers().get(header::CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or("");
        let body_kind = BodyKind::of(kind, request.method());
        let (mut payload, share) = (payload.take(), tenants::share(request));
        let length =
            request.headers().get(header::CONTENT_LENGTH).and_then(|v| v.to_str().ok()?.parse().ok());
        let note = AuditNote::of(request);
        Box::pin(async move {
            let (mut pairs, is_multipart) = (Vec::new(), matches!(body_kind, BodyKind::Multipart(_)));
            if body_kind != BodyKind::Ignored {
                let body = read_body(&mut payload, length.unwrap_or(0), share.as_deref()).await?;
                body_kind.read(body, &query, &mut pairs).await?;
            }
            let of_body = pairs.len();
            decode_pairs(query.as_bytes(), &mut pairs)?;
            pairs.rotate_left(if is_multipart { of_body } else { 0 });
            let params = Params { access, share, ..Params::new(pairs) };
            note.add_parameters(&params);
            params.parse_slow_selectors().await
        })
    }
}

/// Reads a form. Its announced `length` is counted before any of it is read.
async fn read_body(
    payload: &mut Payload,
    length: usize,
    share: Option<&RequestShare>,
) -> Result<Vec<u8>, ApiError> {
    let bad = |why: &str| ApiError::bad_data(format!("error parsing form values: {why}"));
    let mut counted = 0;
    let mut count = |total: usize| {
        if total > BODY_BYTES_MAX {
            return Err(bad("http: request body too large"));
        }
        let more = total.saturating_sub(counted);
        counted += more;
        share.map_or(Ok(()), |share| share.take_text(more))
    };
    count(length)?;
    let mut body = Vec::with_capacity(length);
    while let Some(part) = payload.next().await {
        let part = part.map_err(|e| bad(&e.to_string()))?;
        count(body.len() + part.len())?;
        body.extend_from_slice(&part);
    }
    Ok(body)
}

/// What the body of a request is.
#[derive(Debug, PartialEq, Eq)]
enum BodyKind {
    /// The method has no body.
    Ignored,
    UrlEncoded,
    /// `multipart/form-data` with this boundary.
    Multipart(String),
    /// Another content type.
    Other(String),
}

impl BodyKind {
    fn of(content_type: &str, method: &Method) -> Self {
        if ![Method::POST, Method::PUT, Method::PATCH].contains(method) {
            return BodyKind::Ignored;
        }
        let media = content_type.split(';').next().unwrap_or("").trim().to_ascii_lowercase();
        match (media.as_str(), multer::parse_boundary(content_type)) {
            ("application/x-www-form-urlencoded", _) => BodyKind::UrlEncoded,
            ("multipart/form-data", Ok(boundary)) => BodyKind::Multipart(boundary),
            _ => BodyKind::Other(content_type.to_owned()),
        }
    }

    async fn read(
        self,
        body: Vec<u8>,
        query: &str,
        pairs: &mut Vec<(String, String)>,
    ) -> Result<(), ApiError> {
        match self {
            BodyKind::UrlEncoded if body.len() <= LARGE_BYTES => decode_pairs(&body, pairs),
            BodyKind::UrlEncoded => {
                let decode = move || {
                    let mut pairs = Vec::new();
                    decode_pairs(&body, &mut pairs).map(|()| pairs)
                };
                pairs.extend(tenants::compute(decode).await??);
                Ok(())
            }
            BodyKind::Multipart(boundary) if body.len() <= LARGE_BYTES => {
                multipart_pairs(body, boundary).await.map(|found| pairs.extend(found))
            }
            BodyKind::Multipart(boundary) => {
                // The body is complete, so the parser never waits.
                let decode = move || futures::executor::block_on(multipart_pairs(body, boundary));
                pairs.extend(tenants::compute(decode).await??);
                Ok(())
            }
            // Like Go, unless the request then has no parameter at all.
            BodyKind::Other(kind) if query.is_empty() && !body.is_empty() => {
                let known = "application/x-www-form-urlencoded or multipart/form-data";
                Err(ApiError::bad_data(format!(
                    "the body has the content type {}; send {known}",
                    go_quote(&kind)
                )))
            }
            BodyKind::Other(_) | BodyKind::Ignored => Ok(()),
        }
    }
}

/// Work on more bytes of a request than this would delay the other connections of its HTTP worker.
const LARGE_BYTES: usize = 16 << 10;

async fn multipart_pairs(body: Vec<u8>, boundary: String) -> Result<Vec<(String, String)>, ApiError> {
    let mut pairs = Vec::new();
    let bad = |why: String| ApiError::bad_data(format!("error parsing form values: {why}"));
    let body = futures::stream::iter([Ok::<_, std::convert::Infallible>(body)]);
    let mut form = multer::Multipart::new(body, boundary);
    while let Some(field) = form.next_field().await.map_err(|e| bad(e.to_string()))? {
        if pairs.len() >= PAIRS_MAX {
            return Err(bad("too many parameters".to_owned()));
        }
        let name = field.name().unwrap_or_default().to_owned();
        let value = field.bytes().await.map_err(|e| bad(e.to_string()))?;
        let value =
            String::from_utf8(value.to_vec()).map_err(|_| bad("parameter is not valid UTF-8".to_owned()))?;
        pairs.push((name, value));
    }
    Ok(pairs)
}

fn decode_pairs(text: &[u8], pairs: &mut Vec<(String, String)>) -> Result<(), ApiError> {
    let bad = |why: &str| ApiError::bad_data(format!("error parsing form values: {why}"));
    for pair in text.split(|b| *b == b'&').filter(|p| !p.is_empty()) {
        if pairs.len() >= PAIRS_MAX {
            return Err(bad("too many parameters"));
        }
        let cut = pair.iter().position(|b| *b == b'=');
        let (name, value) = cut.map_or((pair, &[][..]), |i| (&pair[..i], &pair[i + 1..]));
        pairs.push((decode(name).map_err(|e| bad(&e))?, decode(value).map_err(|e| bad(&e))?));
    }
    Ok(())
}

fn decode(text: &[u8]) -> Result<String, String> {
    let mut out = Vec::with_capacity(text.len());
    let mut at = 0;
    while at < text.len() {
        match text[at] {
            b'+' => out.push(b' '),
            b'%' => {
                let hex = text.get(at + 1..at + 3).and_then(|h| std::str::from_utf8(h).ok());
                let byte = hex.and_then(|h| u8::from_str_radix(h, 16).ok());
                let shown = || go_quote(&String::from_utf8_lossy(&text[at..text.len().min(at + 3)]));
                out.push(byte.ok_or_else(|| format!("invalid URL escape {}", shown()))?);
                at += 2;
            }
            b => out.push(b),
        }
        at += 1;
    }
    String::from_utf8(out).map_err(|_| "parameter is not valid UTF-8".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn params(pairs: &[(&str, &str)]) -> Params {
        Params::new(pairs.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect())
    }

    #[test]
    fn body_before_url_and_empty_is_absent() {
        let p = params(&[
            ("query", "body"),
            ("query", "url"),
            ("timeout", ""),
            ("match[]", "a"),
            ("match[]", "b"),
        ]);
        assert_eq!(p.first("query"), Some("body"));
        assert_eq!(p.first("timeout"), None);
        assert_eq!(p.all("match[]").count(), 2);
        assert_eq!(p.duration("timeout").unwrap(), None);
    }

    #[test]
    fn errors_are_worded_as_prometheus_words_them() {
        let p =
            params(&[("time", "x"), ("start", "y"), ("step", "z"), ("limit", "-1"), ("match[]", "{a=\"\"}")]);
        assert_eq!(
            p.time("time", None).unwrap_err().message,
            r#"invalid parameter "time": cannot parse "x" to a valid timestamp"#
        );
        assert_eq!(
            p.metadata_time("start", 0).unwrap_err().message,
            r#"invalid parameter "start": invalid time value for 'start': cannot parse "y" to a valid timestamp"#
        );
        assert_eq!(
            p.duration("step").unwrap_err().message,
            r#"invalid parameter "step": cannot parse "z" to a valid duration"#
        );
        assert_eq!(
            p.limit().unwrap_err().message,
            r#"invalid parameter "limit": limit must be non-negative"#
        );
        assert_eq!(p.selectors().unwrap_err(), MATCH_MATCHES_ALL);
        assert_eq!(params(&[("match[]", "{}")]).selectors().unwrap_err(), MATCH_MATCHES_ALL);
    }

    #[test]
    fn forms_are_read_in_both_encodings() {
        let read = |kind: &str, query: &str, body: &str| {
            let mut pairs = Vec::new();
            let kind = BodyKind::of(kind, &Method::POST);
            let done = futures::executor::block_on(kind.read(body.as_bytes().to_vec(), query, &mut pairs));
            done.map(|()| pairs).map_err(|e| e.message)
        };
        let part = |name: &str, value: &str| {
            format!("--x\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
        };
        let body = format!("{}{}--x--\r\n", part("query", "up{a=\"&\"}\n+ 1"), part("time", "1"));
        let pairs = read("multipart/form-data; boundary=x", "", &body).unwrap();
        assert_eq!(pairs, [("query".into(), "up{a=\"&\"}\n+ 1".into()), ("time".into(), "1".into())]);
        assert_eq!(read("application/x-www-form-urlencoded", "", "a=1").unwrap().len(), 1);
        assert!(read("application/json", "", "{}").unwrap_err().contains("application/json"));
        assert_eq!(read("application/json", "query=1", "{}").unwrap(), []);
        assert_eq!(BodyKind::of("text/plain", &Method::GET), BodyKind::Ignored);
    }

    #[test]
    fn decodes_forms() {
        let mut pairs = Vec::new();
        decode_pairs(b"query=up%7Ba%3D%221%22%7D+%2B+1&x&y=", &mut pairs).unwrap();
        assert_eq!(pairs[0].1, "up{a=\"1\"} + 1");
        assert_eq!(pairs.len(), 3);
        assert!(decode_pairs(b"a=%zz", &mut pairs).is_err());
        assert!(decode_pairs(b"a=%ff", &mut pairs).is_err());
        assert_eq!(read_duration("1.5"), Some(1500));
        assert_eq!(read_duration("1m"), Some(60_000));
        assert_eq!(parse_time("1445412749123"), Some(1_445_412_749_123_000), "13 digits of seconds are fine");
    }
}
