//! Restarts a node that has received its first configuration from the cluster, before it becomes ready.
//!
//! The number of replicas per target (`koios.scrape`) cannot change while a process runs,
//! because blocks, query results and scrape assignments depend on it. A node that is not ready yet serves
//! nothing, so a restart does no harm. Later changes take effect at the next start, as on nodes with a
//! configuration file.

use std::os::unix::process::CommandExt;
use std::process::Command;

use super::NodeConfiguration;

impl NodeConfiguration {
    /// Replaces the process with a new one with the same arguments, if the configuration needs that. Returns if
    /// it does not, or if the restart fails. Then the node continues and reports which settings have no effect.
    pub fn restart_if_needed(&self) {
        if self.state.lock().restart.is_none() {
            return;
        }
        // Only if the saved configuration can be loaded after the restart. Otherwise the node would restart in a
        // loop.
        let found = self.dir.load().ok().flatten();
        if found.is_none_or(|(content, _)| self.dir.config(&content).is_err()) {
            return;
        }
        tracing::info!("restarting to apply koios.scrape of the cluster's configuration");
        let mut args = std::env::args_os();
        let Ok(program) = std::env::current_exe() else { return };
        let mut command = Command::new(program);
        if let Some(name) = args.next() {
            command.arg0(name);
        }
        let error = command.args(args).exec();
        tracing::warn!(
            err = %error,
            "restart failed; koios.scrape of the cluster's configuration has no effect yet"
        );
    }
}
