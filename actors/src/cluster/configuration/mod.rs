//! The actor that changes the configuration of this node, and the loop that asks it to. `koios_cluster_config` does the work.

mod auto_reload;
mod loader;

pub use auto_reload::AutoReload;
pub use loader::ConfigLoaderHandle;
