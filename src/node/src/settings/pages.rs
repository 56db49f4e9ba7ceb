//! Flags of the pages, and what the HTTP server needs from the node for them.

use std::net::SocketAddr;
use std::sync::Arc;

use clap::Args;
use koios_config::ProviderConfig;
use koios_http::pages::PageState;
use tokio::sync::Semaphore;

use crate::components::NodeComponents;
use crate::settings::Settings;

#[derive(Args, Clone, Debug)]
pub struct PageArgs {
    /// Name in the header and the title of the pages.
    #[arg(long = "web.page-title", default_value = "Koios", value_name = "TEXT")]
    page_title: String,
    /// Directory of console templates, served at /consoles.
    #[arg(long = "web.console.templates", default_value = "consoles", value_name = "DIR")]
    console_templates: String,
    /// Directory of the *.lib files that console templates use.
    #[arg(long = "web.console.libraries", default_value = "console_libraries", value_name = "DIR")]
    console_libraries: String,
    /// Directory of static files, served at /user.
    #[arg(long = "web.user-assets", value_name = "DIR")]
    user_assets: Option<String>,
    /// Largest `limit` that /api/v1/search accepts; 0 for any.
    #[arg(long = "web.search.max-limit", default_value_t = 10_000, value_name = "N")]
    search_max_limit: usize,
    /// Maximum number of clients of /api/v1/notifications/live.
    #[arg(long = "web.max-notifications-subscribers", default_value_t = 16, value_name = "N")]
    max_notifications_subscribers: u32,
}

/// `http` is the advertised address of the node.
pub fn state(settings: &Settings, components: &NodeComponents, http: SocketAddr) -> PageState {
    let args = settings.args.pages.clone();
    let (engine, encodings) = (&settings.features.engine, &settings.features.encodings);
    let mut features = vec![
        ("promql", "delayed_name_removal", engine.delayed_name_removal),
        ("promql", "type_and_unit_labels", engine.type_and_unit_labels),
        ("prometheus", "agent_mode", settings.args.sending.agent),
        ("prometheus", "server_mode", !settings.args.sending.agent),
        ("prometheus", "auto_reload_config", settings.auto_reload.is_some()),
        ("rules", "concurrent_rule_eval", settings.features.concurrent_rules),
        (
            "otlp_receiver",
            "delta_conversion",
            settings.features.otlp_deltas == koios_otlp::DeltaMode::Cumulative,
        ),
        (
            "otlp_receiver",
            "native_delta_ingestion",
            settings.features.otlp_deltas == koios_otlp::DeltaMode::Native,
        ),
        ("scrape", "type_and_unit_labels", engine.type_and_unit_labels),
        ("scrape", "start_timestamp_zero_ingestion", encodings.start_zeros),
        ("tsdb", "st_storage", encodings.start_timestamps),
        ("tsdb", "histograms_st_encoding", encodings.histograms_st),
    ];
    let mechanisms = ProviderConfig::mechanisms().chain(["file", "http", "kubernetes", "static"]);
    features.extend(mechanisms.map(|name| ("service_discovery_providers", name, true)));
    PageState {
        title: args.page_title,
        external_url: settings.url(http),
        has_consoles: std::path::Path::new(&args.console_templates).join("index.html").is_file(),
        consoles: args.console_templates.into(),
        console_libraries: args.console_libraries.into(),
        user_assets: args.user_assets.unwrap_or_default().into(),
        search_limit_max: args.search_max_limit,
        subscribers: Arc::new(Semaphore::new(args.max_notifications_subscribers as usize)),
        features,
        notifier: components.notifier.clone(),
        costs: koios_http::CostMetrics::new(&settings.config.koios.storage.cost_labels),
    }
}
