//! The configuration of this node: where it comes from, and what other nodes may get from it.
//!
//! A node with a configuration file uses the file and offers it to other nodes. A node without a file gets the
//! configuration of the cluster (`follower`), saves it on disk (`stored`) and passes it on. The actor `ConfigLoader`
//! applies both kinds, and `state` has what outlives its restarts. `content` is the transfer format; `differences`
//! shows how the configurations of the nodes differ. Secrets are never shown.
//!
//! The settings that decide which samples are kept may also come from flags, and are followed one by one: `node_settings`.

mod auto_reload;
mod calls;
mod content;
mod differences;
mod error;
mod follower;
pub mod jobs;
mod loader;
mod node_settings;
mod restart;
mod secrets;
pub mod setting_choice;
mod settings_follower;
mod state;
#[cfg(test)]
mod state_tests;
mod stored;

pub use auto_reload::AutoReload;
pub use error::{ApplyError, ConfigurationError};
pub use loader::{ConfigLoaderHandle, ConfigLoaderSetup, ConfigurableNode};
pub use node_settings::NodeSettings;
pub use secrets::reload_secrets;
pub use state::{LoadStatus, NodeConfiguration, SelectedConfiguration};
