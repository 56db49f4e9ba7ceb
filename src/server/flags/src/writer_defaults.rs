//! The defaults of `koios receive`, `rule` and `compact --wait`, and the command lines of theirs that would do harm.

use std::path::{Path, PathBuf};

use super::hashring::{HashRings, RingSource};
use super::{ArgumentReader, SEE_MANUAL};

const NO_DATA: &str =
    "the rules would be evaluated without data. Name a Querier with --query, or add --join or --endpoint";
const TENANTS: &str = "--tenants.enabled is on, because the flags concern tenants. `thanos store` shows the blocks of \
    such a node under other labels, so replace it by `koios store --tenants.enabled`";

impl ArgumentReader<'_> {
    /// The last value of a flag that the table marks as translated.
    pub(super) fn translated(&self, name: &str) -> Option<String> {
        let (_, value) = self.translated.iter().rfind(|(given, _)| given == name)?;
        Some(value.as_ref()?.to_string_lossy().into_owned())
    }

    pub(super) fn text(&self, name: &str) -> Option<String> {
        self.value(name).map(|value| value.to_string_lossy().into_owned())
    }

    pub(super) fn add_receive_defaults(&mut self) -> Result<(), String> {
        self.add_default("remote-write.address", "0.0.0.0:19291");
        let file = self.translated("receive.hashrings-file").map(RingSource::File);
        let source = file.or_else(|| self.translated("receive.hashrings").map(RingSource::Text));
        let rings = source.as_ref().map(RingSource::read).transpose().map_err(|e| e.to_string())?;
        let own = self.translated("receive.local-endpoint");
        if let (Some(source), None) = (source, &own) {
            return self.make_router(source);
        }
        self.add_default("roles", "receive,store,query");
        self.add_switch("compact.disable");
        let data_dir = PathBuf::from(self.translated("tsdb.path").unwrap_or_else(|| "data".to_owned()));
        if !self.is_given("storage.path") {
            self.check_data_of_thanos(&data_dir)?;
            self.add_default("storage.path", data_dir.join("koios-receive"));
        }
        let names_tenants = rings.as_ref().is_some_and(|rings| rings.names_tenants);
        self.add_tenant_defaults(names_tenants);
        match rings.zip(own) {
            Some((rings, own)) => self.join_hash_rings(rings, own),
            None if self.is_in_cluster() => {}
            None => {
                let factors = self.kept.extract_if(.., |(name, _)| name == "receive.replication-factor");
                if Vec::from_iter(factors).iter().any(|(_, value)| value.as_ref().is_some_and(|n| n != "1")) {
                    let why =
                        "without a hash ring or --join this node has one copy, and a router makes the others";
                    self.ignore("receive.replication-factor", why);
                }
            }
        }
        Ok(())
    }

    /// Thanos has a directory for each tenant, which Koios does not read. A bucket has their samples, if there is one.
    fn check_data_of_thanos(&mut self, dir: &Path) -> Result<(), String> {
        let mut tenants = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let Some(tenant) = tenants.find(|path| path.join("wal").is_dir()) else { return Ok(()) };
        let found = format!("{} has samples of Thanos Receive, which Koios does not read", tenant.display());
        if !self.has_bucket() {
            return Err(format!(
                "{found}, and there is no bucket that has them. Upload them with `koios tools bucket upload-blocks` and \
                 name that bucket, or choose another --tsdb.path. {SEE_MANUAL}"
            ));
        }
        self.notes.push(format!("{found}. They are in the bucket if Thanos was stopped with SIGTERM"));
        Ok(())
    }

    fn join_hash_rings(&mut self, HashRings { mut endpoints, .. }: HashRings, own: String) {
        if self.is_any_given("join cluster.static-peer") {
            self.ignore("receive.hashrings", "--join or --cluster.static-peer names the cluster");
            return;
        }
        if !endpoints.contains(&own) {
            endpoints.push(own);
        }
        // Static peers use the gRPC port only, and several nodes on one machine cannot share the cluster port.
        if self
            .text("grpc.listen-address")
            .is_some_and(|at| at.starts_with("127.") || at.starts_with("localhost:"))
        {
            self.add_default("cluster.listen-address", "127.0.0.1:0");
        }
        self.add_default("cluster.static-peer", endpoints.join(","));
    }

    /// With one tenant, its name is an external label, as in Thanos. Blocks and the StoreAPI then agree with those of
    /// Thanos, and the receiver refuses other tenants.
    fn add_tenant_defaults(&mut self, rings_name_tenants: bool) {
        if self.has_switch("tenants.enabled") {
            return;
        }
        let splits = self.text("receive.split-tenant-label-name").is_some_and(|label| !label.is_empty());
        if rings_name_tenants || splits || self.is_any_given("tenants.limits-file tenants.header") {
            self.add_switch("tenants.enabled");
            self.notes.push(TENANTS.to_owned());
            return;
        }
        let name = self.text("query.tenant-label-name").unwrap_or_else(|| "tenant_id".to_owned());
        let tenant = self.text("tenants.default").unwrap_or_else(|| "default-tenant".to_owned());
        // First, so that a label of the same name from the command line wins.
        self.kept.insert(0, ("label".to_owned(), Some(format!("{name}={tenant}").into())));
    }

    pub(super) fn add_rule_defaults(&mut self) -> Result<(), String> {
        let sources = "query query.config query.config-file query.sd-files endpoint endpoint-strict endpoint-group \
                       endpoint-group-strict endpoint.sd-config endpoint.sd-config-file store.sd-files";
        if !self.is_any_given(sources)
            && !self.is_in_cluster()
            && !self.kept.iter().any(|(name, _)| name == "help")
        {
            return Err(format!("{NO_DATA}. {SEE_MANUAL}"));
        }
        if !self.is_any_given("join cluster.static-peer roles") {
            // A node alone stores the results itself.
            self.add_default("roles", "receive,store,query,rules");
            self.add_default("web.enable-remote-write-receiver", "false");
        }
        self.add_default("roles", "store,query,rules");
        self.add_default("storage.path", "koios-rule");
        self.add_switch("compact.disable");
        self.add_switch("web.enable-reload");
        if let Some(count) = self.translated("rule-concurrent-evaluation").filter(|count| count != "1") {
            self.add_default("rules.max-concurrent-evals", count);
            self.kept.push(("enable-feature".to_owned(), Some("concurrent-rule-eval".into())));
        }
        Ok(())
    }

    pub(super) fn add_compact_defaults(&mut self) -> Result<(), String> {
        if !self.has_bucket() && !self.is_given("config.file") {
            return Err(format!(
                "there is no bucket to compact. Name it with --objstore.config-file. {SEE_MANUAL}"
            ));
        }
        self.add_default("roles", "compact,query");
        self.add_default("storage.path", "koios-compact");
        self.add_switch("compact.all-blocks");
        Ok(())
    }
}
