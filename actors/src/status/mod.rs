//! Supervised loops that watch the actors of a node, for the events and problems on `/cluster`.

mod event_watcher;
mod limit_watcher;

pub use event_watcher::EventWatcher;
pub use limit_watcher::LimitWatcher;
