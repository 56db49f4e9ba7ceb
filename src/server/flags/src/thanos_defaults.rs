//! The defaults of a node that is started as a component of Thanos, and of the subcommands that replace its tools.
//!
//! Such a node does what that component did and no more: a `koios store` does not scrape, take writes or compact. And it must start
//! on one machine with a Prometheus and the other components, so it takes neither their ports nor their directories.

use std::ffi::OsString;
use std::path::PathBuf;

use super::table::Program;
use super::{ArgumentReader, names};

impl ArgumentReader<'_> {
    /// # Errors
    /// Why the command line would do harm, and what to change.
    pub(super) fn add_thanos_defaults(&mut self) -> Result<(), String> {
        if !self.program.subcommand().is_empty() {
            return self.add_command_defaults();
        }
        match self.program {
            Program::Sidecar => self.add_sidecar_defaults(),
            Program::Query => self.add_default("storage.path", "koios-query"),
            Program::QueryFrontend => self.add_frontend_defaults(),
            Program::Receive => self.add_receive_defaults()?,
            Program::Rule => self.add_rule_defaults()?,
            Program::Compact => self.add_compact_defaults()?,
            _ => self.add_default("storage.path", "koios-store"),
        }
        self.add_default("web.listen-address", "0.0.0.0:10902");
        self.add_default("roles", "store,query");
        if !self.is_in_cluster() {
            self.add_default("cluster.listen-address", "127.0.0.1:0");
        }
        // These components have no gRPC port, and the usual one belongs to another on the same machine.
        if [Program::QueryFrontend, Program::Compact, Program::Web].contains(&self.program)
            && self.value("cluster.listen-address").is_some_and(|address| address == "127.0.0.1:0")
        {
            self.add_default("grpc.listen-address", "127.0.0.1:0");
        }
        Ok(())
    }

    /// Whether flags make the node part of a cluster, or may do so.
    pub(super) fn is_in_cluster(&self) -> bool {
        self.is_any_given("join cluster.static-peer cluster.advertise-address config.file")
    }

    fn add_command_defaults(&mut self) -> Result<(), String> {
        match self.program {
            Program::CompactOnce => self.add_switch("once"),
            Program::Ls => self.add_default("output", "ids"),
            Program::Cleanup | Program::Retention | Program::Downsample => self.add_switch("no-dry-run"),
            Program::RulesCheck => {
                for pattern in self.translated.iter().filter_map(|(_, value)| value.as_ref()) {
                    let files = koios_config::expand_globs(&[pattern.into()]);
                    if files.is_empty() {
                        return Err(format!("--rules={}: no file matches", pattern.display()));
                    }
                    self.files.extend(files.into_iter().map(PathBuf::into_os_string));
                }
            }
            _ => {}
        }
        if [Program::Cleanup, Program::Retention].contains(&self.program) {
            self.add_default("consistency-delay", "30m");
        }
        // In Thanos these two delete no block, whatever its mark says.
        if [Program::Retention, Program::Downsample].contains(&self.program) {
            self.add_default("delete-delay", "100y");
        }
        Ok(())
    }

    fn add_frontend_defaults(&mut self) {
        self.add_default("storage.path", "koios-query-frontend");
        // The switch has no value when it is turned on.
        if !self.kept.iter().any(|(name, _)| name == "query-range.align-range-with-step") {
            self.add_default("query-range.align-range-with-step", "true");
        }
        self.add_default("labels.default-time-range", "24h");
        self.add_default("query-frontend.downstream-url", "http://localhost:9090");
    }

    fn add_sidecar_defaults(&mut self) {
        self.add_default("prometheus.url", "http://localhost:9090");
        if self.has_bucket() {
            self.add_default("tsdb.path", "data");
        } else {
            let of_uploads =
                self.kept.extract_if(.., |(name, _)| name == "tsdb.path" || name.starts_with("shipper."));
            for (name, _) in of_uploads.collect::<Vec<_>>() {
                self.ignore(&name, "nothing is uploaded without --objstore.config or --objstore.config-file");
            }
        }
        let dir = sidecar_storage(self.value("tsdb.path").map(PathBuf::from));
        self.add_default("storage.path", dir);
    }

    pub(super) fn has_bucket(&self) -> bool {
        self.is_any_given("objstore.config objstore.config-file")
    }

    /// `names` are separated by spaces.
    pub(super) fn is_any_given(&self, names: &str) -> bool {
        names.split(' ').any(|name| self.is_given(name))
    }

    pub(super) fn add_default(&mut self, name: &str, value: impl Into<OsString>) {
        if !self.is_given(name) {
            self.kept.push((name.to_owned(), Some(value.into())));
        }
    }

    /// Whether a switch is given, by any of its names.
    pub(super) fn has_switch(&self, name: &str) -> bool {
        self.own(name).is_some_and(|arg| self.kept.iter().any(|(given, _)| names(arg).any(|n| n == given)))
    }

    pub(super) fn add_switch(&mut self, name: &str) {
        if !self.has_switch(name) {
            self.kept.push((name.to_owned(), None));
        }
    }
}

/// The storage directory of a sidecar whose Prometheus has its data in `data_dir`.
///
/// In a container that is often the only directory that can be written. But the Prometheus may make it later, and it
/// must belong to the user of the Prometheus, so it is never created.
fn sidecar_storage(data_dir: Option<PathBuf>) -> PathBuf {
    let here = PathBuf::from("koios-sidecar");
    let can_write_here = || rustix::fs::access(".", rustix::fs::Access::WRITE_OK).is_ok();
    match data_dir {
        Some(dir) if dir.is_dir() => dir.join(here),
        Some(_) if !can_write_here() => std::env::temp_dir().join(here),
        _ => here,
    }
}
