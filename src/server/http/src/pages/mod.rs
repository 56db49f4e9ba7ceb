//! What browsers get: the pages built from `ui/`, `/cluster`, and users' consoles.
//!
//! All links and redirects are relative, so they hold behind a route prefix and behind a proxy that rewrites paths.

mod app;
mod assets;
pub mod cluster;
mod consoles;
pub mod targets;
mod user_files;

use std::path::PathBuf;
use std::sync::Arc;

use actix_web::{Route, guard, web};
use koios_notifier::Notifier;
use tokio::sync::Semaphore;

/// Settings and dependencies of the pages and of the routes that exist for them.
pub struct PageState {
    /// Shown in the header and in the title of each page.
    pub title: String,
    /// The URL by which users reach the node.
    pub external_url: String,
    /// Directory behind `/consoles`.
    pub consoles: PathBuf,
    /// Whether it had an `index.html` at the start. The header then links to that.
    pub has_consoles: bool,
    /// Directory with the `*.lib` files that consoles can use.
    pub console_libraries: PathBuf,
    /// Directory behind `/user`; empty if there is none.
    pub user_assets: PathBuf,
    /// Maximum `limit` of a search; 0 for none.
    pub search_limit_max: usize,
    /// Permits for streams of notifications.
    pub subscribers: Arc<Semaphore>,
    /// Category, name and state of the features that only the node knows of.
    pub features: Vec<(&'static str, &'static str, bool)>,
    /// Knows the Alertmanagers, for silences.
    pub notifier: Arc<Notifier>,
    /// The costs that `/metrics` has.
    pub costs: crate::api::costs::CostMetrics,
}

/// Whether a route answers everybody alike. Such pages get their data from the API.
pub(crate) fn has_no_data(route: &str) -> bool {
    app::PATHS
        .into_iter()
        .chain(app::MOVED.map(|(path, _)| path))
        .chain(["/", "/assets/{name}"])
        .any(|path| path == route)
}

/// Registers the routes.
pub(crate) fn configure(config: &mut web::ServiceConfig) {
    let mut add = |path: &str, route: Route| {
        config.route(path, route.guard(guard::Any(guard::Get()).or(guard::Head())));
    };
    for path in app::PATHS {
        add(path, web::to(app::page));
    }
    for (path, to) in app::MOVED {
        add(path, web::to(move |request: actix_web::HttpRequest| async move { app::redirect(&request, to) }));
    }
    add("/", web::to(app::root));
    add("/assets/{name}", web::to(assets::handle));
    add("/targets", web::to(targets::handle));
    add("/cluster", web::to(cluster::handle));
    add("/consoles/{path:.*}", web::to(consoles::handle));
    add("/user/{path:.*}", web::to(user_files::handle));
}
