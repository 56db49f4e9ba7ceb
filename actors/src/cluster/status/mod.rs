//! Supervised loops that watch the actors of a node, for the events, problems and figures on `/cluster`.

mod event_watcher;
mod limit_watcher;
mod node_reporter;
mod recorder;

pub use event_watcher::EventWatcher;
pub use limit_watcher::LimitWatcher;
pub use node_reporter::{NodeReporter, ReportSources};
