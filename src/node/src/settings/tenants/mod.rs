//! The flags for tenants.

use std::path::PathBuf;
use std::sync::Arc;

use koios_cluster_config::LimitFiles;
use koios_config::Config;
use koios_http::tenants::single_tenant::{SingleTenant, SingleTenantFlags};
use koios_model::{METRIC_NAME, SystemClock};
use koios_tenant::{BLOCK_LABEL, DEFAULT_TENANT, Tenancy, UsageTable, names};

use crate::components::Wiring;

#[derive(Clone, Debug, clap::Args)]
pub struct TenantArgs {
    /// Keep the data, rules and limits of tenants apart. Give it to every node.
    #[arg(long = "tenants.enabled", alias = "query.enforce-tenancy")]
    tenants_enabled: bool,
    /// Without tenants: the names that requests may have, or * for any. Their data is stored together. Default: the first that a sender names.
    #[arg(long = "tenants.accept", value_name = "TENANT", value_delimiter = ',')]
    accepted: Vec<String>,
    /// Header that names tenants, beside THANOS-TENANT and X-Scope-OrgID. Repeatable.
    #[arg(long = "tenants.header", aliases = ["query.tenant-header", "receive.tenant-header"], value_name = "HEADER")]
    tenant_headers: Vec<String>,
    /// Tenant of scraped and earlier data, and of requests that have no other.
    #[arg(long = "tenants.default", aliases = ["query.default-tenant-id", "receive.default-tenant-id"], default_value = DEFAULT_TENANT, value_name = "TENANT")]
    default_tenant: String,
    /// Limits of tenants, as Thanos Receive or Mimir has them. Read again when it changes. Repeatable.
    #[arg(long = "tenants.limits-file", aliases = ["receive.limits-config-file", "runtime-config.file"], value_name = "FILE", requires = "tenants_enabled")]
    tenant_limit_files: Vec<PathBuf>,
    /// Tells a tenant that has reached a limit how to ask for more.
    #[arg(
        long = "tenants.limits-help",
        value_name = "TEXT",
        default_value = "Ask the operator to raise it in the file of --tenants.limits-file"
    )]
    tenant_limits_help: String,
    /// Label in which a pushed series may name its tenant. The label is not stored.
    #[arg(long = "receive.split-tenant-label-name", value_name = "LABEL")]
    split_label: Option<String>,
    /// Most tenants from which this node takes samples.
    #[arg(long = "tenants.max", default_value = "10000", value_name = "N")]
    tenants_max: usize,
    /// With tenants it must be tenant_id.
    #[arg(long = "query.tenant-label-name", alias = "receive.tenant-label-name", default_value = BLOCK_LABEL, hide = true)]
    tenant_label: String,
}

impl TenantArgs {
    /// The tenants, if they are enabled.
    ///
    /// # Errors
    /// The flag, the cause and the fix.
    pub fn read(&self, config: &Config, more_headers: &[String]) -> Result<Option<Arc<Tenancy>>, String> {
        let split_label = self.split_label.clone().filter(|label| !label.is_empty());
        if split_label.as_ref().is_some_and(|label| !self.tenants_enabled || label == METRIC_NAME) {
            return Err(format!(
                "--receive.split-tenant-label-name needs --tenants.enabled, and another label than {METRIC_NAME}"
            ));
        }
        if !self.tenants_enabled {
            return Ok(None);
        }
        names::check(&self.default_tenant).map_err(|why| format!("--tenants.default: {why}"))?;
        if self.tenant_label != BLOCK_LABEL {
            return Err(format!(
                "--query.tenant-label-name: tenants are told apart by {BLOCK_LABEL} only. Let a proxy enforce another label"
            ));
        }
        self.check(config)?;
        let header = |name: &String| match name.parse::<actix_web::http::header::HeaderName>() {
            Ok(name) => Ok(name.to_string()),
            Err(_) => Err(format!("--tenants.header: {name:?} is no name of a header. Write e.g. X-Team")),
        };
        Ok(Some(Arc::new(Tenancy {
            default_tenant: self.default_tenant.clone(),
            headers: self.tenant_headers.iter().chain(more_headers).map(header).collect::<Result<_, _>>()?,
            limits: self.limit_files().table(&config.tenant_limits).map_err(|e| e.to_string())?.into(),
            split_label,
            usage: UsageTable::new(self.tenants_max).into(),
            clock: SystemClock::shared(),
        })))
    }

    /// Refuses a configuration that would give the data of all tenants to one.
    pub fn check(&self, config: &Config) -> Result<(), String> {
        if config.koios.compact.replica_labels.iter().any(|label| label == BLOCK_LABEL)
            && self.tenants_enabled
        {
            return Err(format!(
                "koios.compact.replica_labels: {BLOCK_LABEL} would merge tenants. Remove it"
            ));
        }
        match config.external_labels().get(BLOCK_LABEL).filter(|_| self.tenants_enabled) {
            Some(tenant) => Err(format!(
                "global.external_labels: {BLOCK_LABEL} names the tenant of a block. Remove it, and keep the blocks that \
                 have it with --tenants.default={tenant}"
            )),
            None => Ok(()),
        }
    }

    pub fn single_tenant(
        &self,
        Wiring { settings, components, querier, .. }: Wiring<'_>,
    ) -> Arc<SingleTenant> {
        let label = settings.config.external_labels().get(&self.tenant_label);
        let of_thanos = label.filter(|_| settings.args.replaces_thanos).map(str::to_owned);
        let flags = SingleTenantFlags {
            accepted: self.accepted.clone(),
            headers: self.tenant_headers.clone(),
            of_thanos,
        };
        let (storage, reports) = (&settings.args.storage_path, components.cluster.calls.reports());
        let (clock, net) = (components.runtime.clock.clone(), components.runtime.net.clone());
        SingleTenant::open(flags, storage, querier.clone(), reports, clock, net)
    }

    pub fn limit_files(&self) -> LimitFiles {
        LimitFiles { paths: self.tenant_limit_files.clone(), help: self.tenant_limits_help.clone() }
    }
}
