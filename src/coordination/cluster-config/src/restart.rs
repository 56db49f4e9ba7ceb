//! Restarts a node that has received its first configuration from the cluster, before it becomes ready.
//!
//! The number of replicas per target (`koios.scrape`) and some settings of the cluster, such as the block range, cannot
//! change while a process runs. A node that is not ready yet serves nothing, so a restart does no harm. Later changes
//! take effect at the next start, as on nodes with a configuration file.

use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::state::NodeConfiguration;

impl NodeConfiguration {
    /// Replaces the process with a new one with the same arguments, if the configuration needs that. Returns if
    /// it does not, or if the restart fails. Then the node continues and reports which settings have no effect.
    pub fn restart_if_needed(&self) {
        // Only if the saved configuration can be loaded after the restart. Otherwise the node would restart in a
        // loop.
        let is_saved =
            || self.dir.load().ok().flatten().is_some_and(|(saved, _)| self.dir.config(&saved).is_ok());
        let mut pending = {
            let mut settings = self.settings.lock();
            if settings.save().is_ok() { settings.pending() } else { Vec::new() }
        };
        if self.state.lock().restart.is_some() && is_saved() {
            pending.push("koios.scrape");
        }
        if pending.is_empty() {
            return;
        }
        let settings = pending.join(", ");
        tracing::info!(settings, "restarting to apply settings of the cluster");
        let mut args = std::env::args_os();
        let Ok(program) = std::env::current_exe() else { return };
        let mut command = Command::new(program);
        if let Some(name) = args.next() {
            command.arg0(name);
        }
        let error = command.args(args).exec();
        tracing::warn!(err = %error, settings, "restart failed; these settings of the cluster have no effect yet");
    }
}
