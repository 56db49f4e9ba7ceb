//! The configuration of this node: where it comes from, and what other nodes may get from it.
//!
//! A node with a configuration file uses the file and offers it to other nodes. A node without a file gets the
//! configuration of the cluster (`follower`), saves it on disk (`stored`) and passes it on. `changes`
//! applies both kinds, and `state` has the active one. `content` is the transfer format; `differences`
//! shows how the configurations of the nodes differ. Secrets are never shown.
//!
//! The settings that decide which samples are kept may also come from flags, and are followed one by one: `node_settings`.

mod calls;
mod change_log;
mod changes;
mod compared_parts;
mod content;
mod differences;
mod elapsed_time;
mod error;
mod follower;
pub mod jobs;
mod last_good;
mod limit_files;
mod node_settings;
mod problems;
mod restart;
mod secrets;
pub mod setting_choice;
mod settings_follower;
mod state;
#[cfg(test)]
mod state_tests;
mod stored;

pub use changes::{ConfigLoaderSetup, ConfigurableNode};
pub use content::ConfigurationContent;
pub use error::{ApplyError, ConfigurationError, DiscoveryMistakes};
pub use follower::{ChangeQueue, ConfigFollower};
pub use limit_files::{LimitFileError, LimitFiles};
pub use node_settings::NodeSettings;
pub use secrets::reload_secrets;
pub use settings_follower::SettingsFollower;
pub use state::{LoadStatus, NodeConfiguration, SelectedConfiguration};
pub use stored::ConfigurationOrigin;
