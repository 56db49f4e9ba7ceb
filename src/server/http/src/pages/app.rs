//! The HTML document that all pages share. Its script chooses the page by the last segment of the path.

use actix_web::http::header::{self, ContentType};
use actix_web::{HttpRequest, HttpResponse, web};

use super::PageState;
use crate::api_state::ApiState;

const DOCUMENT: &str = include_str!("../../../../../ui/index.html");

/// The pages of `ui/src/shell/pages.ts`, except those that also exist as text.
pub(super) const PATHS: [&str; 17] = [
    "/query",
    "/cardinality",
    "/series",
    "/alerts",
    "/rules",
    "/backtest",
    "/unused-metrics",
    "/alertmanager-discovery",
    "/service-discovery",
    "/tsdb-status",
    "/blocks",
    "/stores",
    "/queries",
    "/audit",
    "/status",
    "/config",
    "/flags",
];

/// Paths of Prometheus and Thanos, and where they lead.
pub(super) const MOVED: [(&str, &str); 6] = [
    ("/graph", "query"),
    ("/classic/graph", "../query"),
    ("/new/graph", "../query"),
    ("/loaded", "blocks?view=loaded"),
    ("/consoles", "consoles/index.html"),
    ("/favicon.ico", "assets/icon.svg"),
];

/// No inline script, and nothing from other hosts. The editor and Mantine need inline styles.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; \
                      img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'";

pub(super) fn is_browser(request: &HttpRequest) -> bool {
    request
        .headers()
        .get(header::ACCEPT)
        .and_then(|v| v.to_str().ok())
        .is_some_and(|v| v.contains("text/html"))
}

/// The document with further HTML in its head and in its body.
pub(super) fn document(pages: &PageState, head: &str, content: &str) -> String {
    let consoles = if pages.has_consoles { "<meta name=consoles>" } else { "" };
    DOCUMENT
        .replace(">Koios<", &format!(">{}<", escape(&pages.title)))
        .replace("<!-- head -->", &format!("{consoles}{head}"))
        .replace("<!-- content -->", content)
}

pub(super) fn html_response(html: String) -> HttpResponse {
    HttpResponse::Ok()
        .content_type(ContentType::html())
        .insert_header((header::CACHE_CONTROL, "no-store"))
        .insert_header((header::VARY, "Accept"))
        .insert_header((header::CONTENT_SECURITY_POLICY, POLICY))
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .body(html)
}

pub(super) async fn page(state: web::Data<ApiState>) -> HttpResponse {
    html_response(document(&state.pages, "", ""))
}

/// A terminal is led to the page that it can show.
pub(super) async fn root(request: HttpRequest) -> HttpResponse {
    redirect(&request, if is_browser(&request) { "query" } else { "cluster" })
}

/// Keeps the parameters of the request.
pub(super) fn redirect(request: &HttpRequest, to: &str) -> HttpResponse {
    let location = match request.query_string() {
        "" => to.to_owned(),
        query => format!("{to}{}{query}", if to.contains('?') { '&' } else { '?' }),
    };
    HttpResponse::Found().insert_header((header::LOCATION, location)).finish()
}

pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
        .replace('\'', "&#39;")
}
