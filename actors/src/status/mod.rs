//! Supervised loops that watch the actors of a node, for the events, problems and figures on `/cluster`.

mod event_watcher;
mod limit_watcher;
mod node_reporter;
mod recorder;
mod refused_sources;
mod sample_accounts;

pub use event_watcher::EventWatcher;
pub use limit_watcher::LimitWatcher;
pub use node_reporter::{NodeReporter, ReportSources};
pub use refused_sources::export_series_limits;
pub use sample_accounts::export_sample_accounts;
