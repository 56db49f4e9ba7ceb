//! All paths of the HTTP server, with the common checks and headers: readiness, CORS, `X-Served-By`.

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::Method;
use actix_web::http::header::{self, HeaderValue};
use actix_web::middleware::{Next, from_fn};
use actix_web::{Error, FromRequest, Handler, HttpResponse, Resource, Responder, web};

use koios_model::{ErrorCode, Regexp};
use koios_store::block_import::backup_list::{BACKUP_PATH, RESTORE_PATH};

use crate::api::admin_tsdb::backup;
use crate::api_state::{ApiState, Readiness};
use crate::codec::response::ApiError;
use crate::{api, drain, lifecycle, pages};

/// The origins whose web pages may read the API.
#[derive(Clone, Debug)]
pub struct AllowedOrigins(pub Regexp);

impl AllowedOrigins {
    /// Value of `Access-Control-Allow-Origin` for a request from `origin`, as in Prometheus.
    fn header(&self, origin: &HeaderValue) -> Option<HeaderValue> {
        if self.0.as_str() == ".*" {
            return Some(HeaderValue::from_static("*"));
        }
        origin.to_str().is_ok_and(|o| self.0.is_match(o)).then(|| origin.clone())
    }
}

/// Registers all routes. All workers share one `state`.
pub fn configure(config: &mut web::ServiceConfig, state: web::Data<ApiState>) {
    let has_admin_api = state.admin;
    register(config.app_data(state), has_admin_api);
}

/// Each route needs a rule in `koios_auth::routes`.
fn register(config: &mut web::ServiceConfig, has_admin_api: bool) {
    if has_admin_api {
        api::rules::stored::configure(config);
    }
    for path in api::otlp::OTHER_PATHS {
        config.service(web::resource(path).post(api::otlp::handle));
    }
    config
        .route("/-/healthy", web::get().to(lifecycle::healthy))
        .route("/-/healthy", web::head().to(lifecycle::healthy))
        .route("/-/ready", web::get().to(lifecycle::ready))
        .route("/-/ready", web::head().to(lifecycle::ready))
        .service(post_and_put("/-/reload", lifecycle::reload).default_service(web::to(lifecycle::only_post)))
        .service(post_and_put("/-/log-level", lifecycle::set_log_level).get(lifecycle::log_level))
        .route("/-/safe-to-stop", web::get().to(drain::safe_to_stop))
        .service(post_and_put("/-/drain", drain::drain).default_service(web::to(lifecycle::only_post)))
        .service(post_and_put("/-/quit", drain::quit).default_service(web::to(lifecycle::only_post)))
        .route("/version", web::get().to(api::status::buildinfo::version))
        .route("/federate", web::get().to(api::federate::handle))
        .route("/metrics", web::get().to(lifecycle::metrics))
        .service(
            web::scope("/api/v1")
                .wrap(from_fn(around_api))
                .configure(api_routes)
                .configure(query_routes)
                .configure(page_api_routes)
                .configure(api::rules::configure),
        )
        // After the API, because routes are tried in order and these have patterns.
        .configure(crate::debug::configure)
        .configure(pages::configure)
        .default_service(web::to(async || HttpResponse::NotFound().body("404 page not found\n")));
}

fn get_and_post<Args: FromRequest + 'static>(
    path: &str,
    handler: impl Handler<Args, Output: Responder + 'static>,
) -> Resource {
    web::resource(path).get(handler.clone()).post(handler)
}

fn post_and_put<Args: FromRequest + 'static>(
    path: &str,
    handler: impl Handler<Args, Output: Responder + 'static>,
) -> Resource {
    web::resource(path).post(handler.clone()).put(handler)
}

fn api_routes(config: &mut web::ServiceConfig) {
    config.service(post_and_put("/admin/tsdb/delete_series", api::admin_tsdb::delete_series));
    config.service(post_and_put("/admin/tsdb/clean_tombstones", api::admin_tsdb::clean_tombstones));
    config.service(post_and_put("/admin/tsdb/rewrite", api::admin_tsdb::rewrite::start));
    config.service(web::resource("/admin/tsdb/rewrite_status").get(api::admin_tsdb::rewrite::status));
    config.service(
        post_and_put("/admin/tsdb/undo", api::admin_tsdb::undo::start).get(api::admin_tsdb::undo::list),
    );
    config.service(web::resource(BACKUP_PATH).post(backup::list).get(backup::piece).delete(backup::end));
    config.service(web::resource(RESTORE_PATH).post(backup::restore));
    config.service(post_and_put("/admin/tsdb/snapshot", api::admin_tsdb::snapshot));
    config.service(web::resource(koios_remote_api::import::PATH).post(api::admin_tsdb::import::handle));
    config.service(post_and_put("/cluster/forget", api::cluster::forget::node));
    config.service(post_and_put("/cluster/forget_loss", api::cluster::forget::loss));
    config.service(get_and_post("/query", api::query::handle));
    config.service(get_and_post("/query_range", api::query_range::handle));
    config.service(get_and_post("/query_cost", api::query_cost::handle));
    config.service(get_and_post("/query_exemplars", api::query_exemplars::handle));
    config.service(get_and_post("/series", api::series::handle));
    config.service(get_and_post("/labels", api::labels::handle));
    config.service(get_and_post("/label/{name}/values", api::label_values::handle));
    config.service(get_and_post("/format_query", api::format_query::handle));
    config.service(get_and_post("/parse_query", api::parse_query::handle));
    config.service(web::resource("/read").post(api::remote_read::handle));
    for path in api::remote_write::PATHS {
        config.service(web::resource(path).post(api::remote_write::handle));
    }
    for path in api::otlp::API_PATHS {
        config.service(web::resource(path).post(api::otlp::handle));
    }
    config
        .service(web::resource("/metadata").get(api::metadata::handle))
        .service(web::resource("/targets/metadata").get(api::scrape::targets_metadata::handle))
        .service(web::resource("/features").get(api::features::handle))
        .service(web::resource("/scrape_pools").get(api::scrape::scrape_pools::handle))
        .service(web::resource("/targets").get(api::scrape::targets::handle))
        .service(web::resource("/alertmanagers").get(api::alertmanagers::handle))
        .service(web::resource("/blocks").get(api::blocks::handle))
        .service(web::resource("/cluster").get(api::cluster::handle))
        .service(web::resource("/cluster/nodes").get(api::cluster::nodes::handle))
        .service(web::resource("/cluster/scrape-assignments").get(api::cluster::ownership::handle))
        .service(web::resource("/cluster/coverage").get(api::cluster::coverage::handle))
        .service(web::resource("/cluster/events").get(api::cluster::events::handle))
        .service(web::resource("/cluster/events/stream").get(api::cluster::events::live))
        .service(web::resource("/cluster/compactions").get(api::cluster::jobs::handle))
        .service(web::resource("/cluster/explain").get(api::cluster::explain::handle))
        .service(web::resource("/status/buildinfo").get(api::status::buildinfo::handle))
        .service(web::resource("/status/config").get(api::status::config::handle))
        .service(web::resource("/status/flags").get(api::status::flags::handle))
        .service(web::resource("/stores").get(api::stores::handle))
        .service(web::resource("/status/runtimeinfo").get(api::status::runtimeinfo::handle))
        .service(web::resource("/status/walreplay").get(api::status::walreplay::handle))
        .service(web::resource("/status/tsdb").get(api::status::tsdb::handle));
}

fn query_routes(config: &mut web::ServiceConfig) {
    config
        .service(web::resource("/cluster/queries").get(api::cluster::queries::list))
        .service(web::resource("/cluster/queries/{id}").delete(api::cluster::queries::stop))
        .service(web::resource("/cluster/overview").get(api::cluster::overview::handle))
        .service(web::resource("/cluster/audit").get(api::cluster::audit::handle))
        .service(web::resource("/cluster/unused-metrics").get(api::status::unused_metrics::handle))
        .service(web::resource("/cluster/retention-preview").get(api::status::retention_preview::handle))
        .service(web::resource("/cluster/costs").get(api::costs::handle))
        .service(web::resource("/cluster/config-differences").get(api::cluster::configuration::differences))
        .service(web::resource("/cluster/query_stats").get(api::cluster::queries::statistics));
}

/// Routes that exist for the pages of Koios and of other programs.
fn page_api_routes(config: &mut web::ServiceConfig) {
    use api::scrape::scrape_jobs;
    use api::{notifications, search, silences};
    config
        .service(get_and_post("/search/{kind:metric_names|label_names|label_values}", search::handle))
        .service(get_and_post("/targets/relabel_steps", scrape_jobs::relabel_steps))
        .service(web::resource("/scrape_pools/config").get(scrape_jobs::config))
        .service(web::resource("/status/tsdb/blocks").get(api::blocks::in_use))
        .service(web::resource("/status/self_metrics").get(api::status::self_metrics::handle))
        .service(web::resource("/notifications").get(notifications::handle))
        .service(web::resource("/notifications/live").get(notifications::live))
        .service(web::resource("/openapi.yaml").get(api::openapi::handle))
        .service(get_and_post("/alertmanagers/recipients", silences::recipients))
        .service(web::resource("/alertmanagers/silenced").get(silences::silenced))
        .service(web::resource("/admin/silences").post(silences::create));
}

/// Paths that are available before the node is ready. They help to find out why it is not.
const ALWAYS: [&str; 6] = [
    "/api/v1/notifications",
    "/api/v1/notifications/live",
    "/api/v1/openapi.yaml",
    "/api/v1/status/buildinfo",
    "/api/v1/status/flags",
    "/api/v1/status/walreplay",
];

fn always_answers(path: &str) -> bool {
    ALWAYS.contains(&path) || path == "/api/v1/cluster" || path.starts_with("/api/v1/cluster/")
}

/// Whether a path below `/api/v1` reads samples or rules, which Prometheus refuses in agent mode.
fn is_refused_by_agents(path: &str) -> bool {
    let first = path.trim_start_matches("/api/v1/").split('/').next().unwrap_or_default();
    first.starts_with("query")
        || ["series", "labels", "label", "search", "read", "rules", "alerts"].contains(&first)
}

async fn around_api(
    mut request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let origin =
        request.headers().get(header::ORIGIN).and_then(|origin| match request.app_data::<AllowedOrigins>() {
            Some(allowed) => allowed.header(origin),
            None => Some(HeaderValue::from_static("*")),
        });
    let state = request.app_data::<web::Data<ApiState>>().cloned();
    if let Some(state) = &state
        && is_refused_by_agents(request.path())
    {
        lifecycle::wait_for_start(state).await;
    }
    let starting = state.as_ref().is_some_and(|s| s.readiness() == Readiness::Starting);
    // The page `/cluster` and the audit trail are about this node, also if another server answers the API.
    let downstream = state
        .as_ref()
        .filter(|_| !["/api/v1/cluster/overview", crate::audit::PATH].contains(&request.path()));
    let mut response = if request.method() == Method::OPTIONS {
        request.into_response(HttpResponse::NoContent().finish())
    } else if starting && !always_answers(request.path()) {
        request.into_response(lifecycle::not_ready(Readiness::Starting))
    } else if state.as_ref().is_some_and(|s| s.is_agent) && is_refused_by_agents(request.path()) {
        let message = "unavailable with Prometheus Agent: this node was started with --agent".to_owned();
        request.into_response(HttpResponse::from_error(ApiError { code: ErrorCode::Execution, message }))
    } else if let Some(downstream) = downstream.and_then(|s| s.downstream.as_ref()) {
        let answer = downstream.pass_on(&mut request).await;
        request.into_response(answer.unwrap_or_else(HttpResponse::from_error))
    } else {
        next.call(request).await?.map_into_boxed_body()
    };
    let headers = response.headers_mut();
    headers.append(header::VARY, HeaderValue::from_static("Origin"));
    if let Some(origin) = origin {
        let allowed = match state.as_ref().and_then(|s| s.querier.tenancy()) {
            Some(_) => "Accept, Authorization, Content-Type, Origin, THANOS-TENANT, X-Scope-OrgID",
            None => "Accept, Authorization, Content-Type, Origin",
        };
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        for (name, value) in [
            (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST, OPTIONS"),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, allowed),
            (header::ACCESS_CONTROL_EXPOSE_HEADERS, "Date"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
    }
    if let Some(node) = state.and_then(|s| HeaderValue::from_str(&s.node_info.node).ok()) {
        headers.insert(header::HeaderName::from_static("x-served-by"), node);
    }
    Ok(response)
}

#[cfg(test)]
mod tests;
