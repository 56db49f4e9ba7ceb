//! Paths as clients write them: with a prefix (`--web.route-prefix`), with `//`, with a slash at the end.
//!
//! Removes the prefix before routing, so no handler knows of it. Pages use relative links. As in Prometheus, `/` leads to
//! the prefix, and other paths without it are not found. `/metrics` is the exception: nodes scrape each other there.
//! The other paths under which clients look for the ruler API become `/config/v1/rules` here too, and Mimir's paths of the
//! query API lose their `/prometheus`, and those of Cortex their `/api/prom`.

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::Uri;
use actix_web::http::header::{LOCATION, USER_AGENT};
use actix_web::http::uri::PathAndQuery;
use actix_web::middleware::Next;
use actix_web::{Error, HttpResponse};

/// The prefix of all paths. Empty, or begins with a slash and does not end with one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoutePrefix {
    path: String,
    /// The prefix that browsers see. It differs behind a proxy that rewrites paths.
    external: String,
    probes_at_root: bool,
}

impl std::fmt::Display for RoutePrefix {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.path.is_empty() { "/" } else { &self.path })
    }
}

/// What a path stands for.
#[derive(Debug, PartialEq, Eq)]
enum Route {
    /// The path without the prefix.
    Path(String),
    /// The client should ask for this path instead.
    Redirect(String),
    NotFound,
}

impl RoutePrefix {
    /// The prefix from `--web.route-prefix`, or else from the path of `--web.external-url`.
    pub fn new(route_prefix: Option<&str>, external_url: Option<&str>) -> Self {
        let path_of = |url: &str| {
            let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
            rest.split_once('/')
                .map_or_else(String::new, |(_, path)| path.split(['?', '#']).next().unwrap_or("").to_owned())
        };
        let clean = |path: &str| match path.trim_matches('/') {
            "" => String::new(),
            path => format!("/{path}"),
        };
        let external = external_url.filter(|url| !url.is_empty()).map(|url| clean(&path_of(url)));
        let path = route_prefix.filter(|p| !p.is_empty()).map(clean).or(external.clone()).unwrap_or_default();
        Self { external: external.unwrap_or_else(|| path.clone()), path, probes_at_root: false }
    }

    /// Also serves `/-/ready` and `/-/healthy` without the prefix, as Thanos does.
    #[must_use]
    pub fn with_probes_at_root(self, probes_at_root: bool) -> Self {
        Self { probes_at_root, ..self }
    }

    /// The path of the route for which a path with the prefix stands.
    pub(crate) fn route_path(&self, path: &str) -> Option<String> {
        let Route::Path(path) = self.route(path) else { return None };
        Some(ruler_path(&path, false).or_else(|| query_path(&path)).unwrap_or(path))
    }

    fn route(&self, path: &str) -> Route {
        let mut clean = String::with_capacity(path.len());
        for c in path.chars() {
            if c != '/' || !clean.ends_with('/') {
                clean.push(c);
            }
        }
        let is_root = clean.strip_prefix(&self.path) == Some("/");
        if !is_root && clean.len() > 1 && clean.ends_with('/') {
            clean.pop();
            // Links on pages are relative to the path without the slash.
            let is_data = |p: &str| {
                p.starts_with("/api/")
                    || p.starts_with("/debug/")
                    || ruler_path(p, false).is_some()
                    || query_path(p).is_some()
            };
            let is_page = |p: &str| p.starts_with('/') && !is_data(p);
            if clean.strip_prefix(&self.path).is_some_and(is_page) {
                return Route::Redirect(format!("{}{}", self.external, &clean[self.path.len()..]));
            }
        }
        match clean.strip_prefix(&self.path) {
            Some("") => Route::Redirect(format!("{}/", self.external)),
            Some(rest) if rest.starts_with('/') => Route::Path(rest.to_owned()),
            _ if clean == "/" => Route::Redirect(format!("{}/", self.path)),
            _ if clean == "/metrics" => Route::Path(clean),
            _ if self.probes_at_root && ["/-/ready", "/-/healthy"].contains(&&*clean) => Route::Path(clean),
            _ => Route::NotFound,
        }
    }
}

/// The clients of the ruler API that can use its older paths, as their `User-Agent` begins.
const RULER_CLIENTS: [&str; 3] = ["mimirtool", "Alloy", "GrafanaAgent"];

/// The path of the ruler API for which a path stands, if any. Mimir has the API below `/prometheus`, and had it at
/// `/api/v1/rules`. That path alone is also Prometheus' list of rules, so there the client decides.
fn ruler_path(path: &str, is_ruler_client: bool) -> Option<String> {
    let of_cortex = path.strip_prefix("/api/prom/rules");
    let path = path.strip_prefix("/prometheus").unwrap_or(path);
    let older = || path.strip_prefix("/api/v1/rules").filter(|rest| is_ruler_client || !rest.is_empty());
    let rest = of_cortex.or(path.strip_prefix("/config/v1/rules")).or_else(older)?;
    (rest.is_empty() || rest.starts_with('/')).then(|| format!("/config/v1/rules{rest}"))
}

/// What Mimir serves below `/prometheus/api/v1/`. Other routes get no second path, which a proxy would not know to block.
const MIMIR_ROUTES: &str = "query query_range query_exemplars series labels label metadata read format_query rules alerts status/buildinfo";

/// The path of the API for which a path of Mimir or Cortex stands, if any.
fn query_path(path: &str) -> Option<String> {
    if path == "/api/prom/push" {
        return Some("/api/v1/push".to_owned());
    }
    let route = path.strip_prefix("/prometheus/api/v1/").or(path.strip_prefix("/api/prom/api/v1/"))?;
    let is_route = |known: &str| route == known || (known == "label" && route.starts_with("label/"));
    MIMIR_ROUTES.split(' ').any(is_route).then(|| format!("/api/v1/{route}"))
}

/// Middleware around all routes.
///
/// # Errors
/// Those of the handler.
pub async fn strip_prefix(
    prefix: RoutePrefix,
    mut request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let agent = request.headers().get(USER_AGENT).map_or(&[][..], |agent| agent.as_bytes());
    let is_ruler_client = RULER_CLIENTS.iter().any(|name| agent.starts_with(name.as_bytes()));
    let route = match prefix.route(request.path()) {
        Route::Path(path) => {
            Route::Path(ruler_path(&path, is_ruler_client).or_else(|| query_path(&path)).unwrap_or(path))
        }
        other => other,
    };
    match route {
        Route::Path(path) if path == request.path() => {}
        Route::Path(path) => {
            let query = request.query_string();
            let written = if query.is_empty() { path } else { format!("{path}?{query}") };
            let mut parts = request.head().uri.clone().into_parts();
            parts.path_and_query = PathAndQuery::try_from(written).ok();
            if let Ok(uri) = Uri::from_parts(parts) {
                request.match_info_mut().get_mut().update(&uri);
                request.head_mut().uri = uri;
            }
        }
        Route::Redirect(mut to) => {
            if !request.query_string().is_empty() {
                to = format!("{to}?{}", request.query_string());
            }
            return Ok(request.into_response(HttpResponse::Found().insert_header((LOCATION, to)).finish()));
        }
        Route::NotFound => {
            return Ok(request.into_response(HttpResponse::NotFound().body("404 page not found\n")));
        }
    }
    Ok(next.call(request).await?.map_into_boxed_body())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_come_from_the_flag_or_the_url() {
        let of = |prefix, url| RoutePrefix::new(prefix, url).path;
        assert_eq!(of(None, None), "");
        assert_eq!(of(None, Some("http://h:1/")), "");
        assert_eq!(of(None, Some("https://h/a/b/?x")), "/a/b");
        assert_eq!(of(Some("/"), Some("http://h/a")), "");
        assert_eq!(of(Some("p"), Some("http://h/a")), "/p");
    }

    #[test]
    fn the_ruler_api_has_the_paths_of_its_clients() {
        for start in
            ["/config/v1/rules", "/prometheus/config/v1/rules", "/api/v1/rules", "/prometheus/api/v1/rules"]
        {
            assert_eq!(ruler_path(start, true).as_deref(), Some("/config/v1/rules"));
            assert_eq!(
                ruler_path(&format!("{start}/a%2Fb/c"), false).as_deref(),
                Some("/config/v1/rules/a%2Fb/c")
            );
            let with_slash = RoutePrefix::default().route(&format!("{start}/a/"));
            assert_eq!(with_slash, Route::Path(format!("{start}/a")));
        }
        for other in ["/api/v1/rules", "/api/v1/rulesets", "/prometheus/api/v1/admin/tsdb/snapshot"] {
            assert_eq!(ruler_path(other, false), None);
        }
    }

    #[test]
    fn the_paths_of_cortex_stand_for_those_of_mimir() {
        let route = |path| RoutePrefix::default().route_path(&format!("/api/prom{path}")).unwrap();
        assert_eq!(
            ["/push", "/api/v1/label/a/values", "/api/v1/rules", "/rules/a", "/api/v1/targets"].map(route),
            [
                "/api/v1/push",
                "/api/v1/label/a/values",
                "/api/v1/rules",
                "/config/v1/rules/a",
                "/api/prom/api/v1/targets"
            ]
        );
    }

    #[test]
    fn paths_are_cleaned_and_lose_the_prefix() {
        let path = |p: &str| Route::Path(p.to_owned());
        let plain = RoutePrefix::default();
        assert_eq!(plain.route("/"), path("/"));
        assert_eq!(plain.route("//api/v1//query/"), path("/api/v1/query"));
        assert_eq!(plain.route("/cluster/"), Route::Redirect("/cluster".into()));
        assert_eq!(plain.route("/debug/pprof/"), path("/debug/pprof"));
        let prefix = RoutePrefix::new(Some("/prom"), None);
        assert_eq!(prefix.route("/prom/api/v1/query"), path("/api/v1/query"));
        assert_eq!(prefix.route("/prom/"), path("/"));
        assert_eq!(prefix.route("/prom"), Route::Redirect("/prom/".into()));
        assert_eq!(prefix.route("/"), Route::Redirect("/prom/".into()));
        assert_eq!(prefix.route("/api/v1/query"), Route::NotFound);
        assert_eq!(prefix.route("/prometheus"), Route::NotFound);
        assert_eq!((prefix.route("/metrics"), prefix.route("/-/ready")), (path("/metrics"), Route::NotFound));
        assert_eq!(prefix.with_probes_at_root(true).route("/-/ready"), path("/-/ready"));
        let behind_proxy = RoutePrefix::new(Some("/"), Some("https://h/prom"));
        assert_eq!(behind_proxy.route("/cluster/"), Route::Redirect("/prom/cluster".into()));
    }
}
