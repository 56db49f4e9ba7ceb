//! Sends alerts to Alertmanagers (API v2).
//!
//! Owns external labels and relabelling of alerts, one bounded queue and one task for each Alertmanager, and the
//! metrics `prometheus_notifications_*`. It does not discover Alertmanagers: the caller passes the target groups.
//!
//! Invariants: `Notifier::send` never waits for the network. An Alertmanager gets the alerts in the order in which they
//! were sent, and delays no other one. Nothing that is added to an alert depends on the node.

mod alert;
mod delivery;
mod metrics;
mod notifier;
mod probe;
mod queue;
mod sender;
mod silence;
mod urls;

pub use alert::Alert;
pub use delivery::Undeliverable;
pub use notifier::{Notifier, NotifierConfig, QueueOptions};
pub use probe::probe;
pub use silence::{ActiveSilence, Recipients, Silence, SilenceError, SilencesUnknown};
pub use urls::AlertmanagerUrls;
