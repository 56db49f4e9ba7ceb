//! The response header that names missing data, for formats without a field for warnings.

use actix_web::HttpResponse;
use actix_web::http::header::{HeaderName, HeaderValue};
use koios_query::MissingRange;

/// Name of the header.
const NAME: &str = "x-koios-missing";
/// Maximum number of time ranges in the header.
const RANGES_MAX: usize = 5;

/// Adds the header if data may be missing. Characters that a header cannot have become `?`.
pub fn add(response: &mut HttpResponse, missing: &[MissingRange]) {
    if missing.is_empty() {
        return;
    }
    let texts: Vec<String> = missing.iter().take(RANGES_MAX).map(MissingRange::to_warning).collect();
    let text = texts.join("; ").replace(|c: char| !(' '..='~').contains(&c), "?");
    let value = HeaderValue::from_str(&text).unwrap_or(HeaderValue::from_static("something"));
    response.headers_mut().insert(HeaderName::from_static(NAME), value);
}
