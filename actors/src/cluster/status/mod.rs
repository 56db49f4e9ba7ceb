//! Supervised loops that watch the actors of a node, for the events, problems and figures on `/cluster`.

mod disk_watcher;
mod event_watcher;
mod limit_watcher;
mod node_reporter;
mod recorder;
mod trouble_watcher;

pub use disk_watcher::DiskWatcher;
pub use event_watcher::EventWatcher;
pub use limit_watcher::LimitWatcher;
pub use node_reporter::{NodeReporter, ReportSources};
pub use trouble_watcher::TroubleWatcher;
