//! The defaults of a node that is started as `koios sidecar`, `store`, `query` or `query-frontend`.
//!
//! It does what that component of Thanos did and no more: it does not scrape, take writes or compact. And it must start
//! on one machine with a Prometheus and the other components, so it takes neither their ports nor their directories.

use std::ffi::OsString;
use std::path::PathBuf;

use super::ArgumentReader;
use super::table::Program;

impl ArgumentReader<'_> {
    pub(super) fn add_thanos_defaults(&mut self) {
        self.add_default("web.listen-address", "0.0.0.0:10902");
        self.add_default("roles", "store,query");
        let of_cluster = ["join", "cluster.static-peer", "cluster.advertise-address", "config.file"];
        if !of_cluster.iter().any(|flag| self.is_given(flag)) {
            self.add_default("cluster.listen-address", "127.0.0.1:0");
        }
        match self.program {
            Program::Sidecar => self.add_sidecar_defaults(),
            Program::Query => self.add_default("storage.path", "koios-query"),
            Program::QueryFrontend => self.add_frontend_defaults(),
            Program::Store | Program::Prometheus => self.add_default("storage.path", "koios-store"),
        }
    }

    fn add_frontend_defaults(&mut self) {
        self.add_default("storage.path", "koios-query-frontend");
        // The switch has no value when it is turned on.
        if !self.kept.iter().any(|(name, _)| name == "query-range.align-range-with-step") {
            self.add_default("query-range.align-range-with-step", "true");
        }
        self.add_default("labels.default-time-range", "24h");
        self.add_default("query-frontend.downstream-url", "http://localhost:9090");
        // That component has no gRPC port, and the usual one belongs to a querier on the same machine.
        if self.value("cluster.listen-address").is_some_and(|address| address == "127.0.0.1:0") {
            self.add_default("grpc.listen-address", "127.0.0.1:0");
        }
    }

    fn add_sidecar_defaults(&mut self) {
        self.add_default("prometheus.url", "http://localhost:9090");
        if self.is_given("objstore.config") || self.is_given("objstore.config-file") {
            self.add_default("tsdb.path", "data");
        } else {
            let of_uploads =
                self.kept.extract_if(.., |(name, _)| name == "tsdb.path" || name.starts_with("shipper."));
            for (name, _) in of_uploads.collect::<Vec<_>>() {
                self.ignore(&name, "nothing is uploaded without --objstore.config or --objstore.config-file");
            }
        }
        // In a container this is often the only directory that can be written.
        let parent =
            self.value("tsdb.path").map(PathBuf::from).filter(|dir| dir.is_dir()).unwrap_or_default();
        self.add_default("storage.path", parent.join("koios-sidecar"));
    }

    fn add_default(&mut self, name: &str, value: impl Into<OsString>) {
        if !self.is_given(name) {
            self.kept.push((name.to_owned(), Some(value.into())));
        }
    }
}
