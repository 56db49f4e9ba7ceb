//! Keeps a cluster without tenants from mixing what senders mark as different tenants.
//!
//! The first name that a write has becomes that of the cluster, and other names are refused. Each node saves the name and
//! tells it to its peers as a `Report`. If two nodes have taken different names before they hear each other, the earlier
//! one stays.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_cluster::state_file;
use koios_model::Clock;
use koios_peer_calls::{NodeReports, Report};
use koios_query::Querier;
use koios_tenant::{DEFAULT_TENANT, TenantError};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

pub(crate) const THANOS_HEADER: &str = "thanos-tenant";
pub(crate) const MIMIR_HEADER: &str = "x-scope-orgid";
/// What clients of Thanos and Mimir send when they have no tenant.
const NO_TENANT: [&str; 3] = ["", DEFAULT_TENANT, "anonymous"];
/// Only so much of a name counts. No valid one is longer.
const NAME_BYTES_MAX: usize = 150;

/// What the flags say.
pub struct SingleTenantFlags {
    /// `--tenants.accept`.
    pub accepted: Vec<String>,
    /// `--tenants.header`.
    pub headers: Vec<String>,
    /// In place of Thanos Receive: the tenant whose name an external label gives to all samples.
    pub of_thanos: Option<String>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct FirstTenant {
    since_ms: i64,
    name: String,
}

impl Report for FirstTenant {
    const NAME: &'static str = "first-tenant";
}

/// The tenant that requests may name at a node without tenants.
pub struct SingleTenant {
    flags: SingleTenantFlags,
    first: Arc<Mutex<Option<FirstTenant>>>,
    /// Locked while it is written.
    file: Arc<Mutex<PathBuf>>,
    querier: Arc<Querier>,
    reports: NodeReports,
    clock: Arc<dyn Clock>,
    net: Handle,
}

impl SingleTenant {
    /// Reads the saved name from the storage directory, and shares it from now on.
    pub fn open(
        mut flags: SingleTenantFlags,
        storage: &Path,
        querier: Arc<Querier>,
        reports: &NodeReports,
        clock: Arc<dyn Clock>,
        net: Handle,
    ) -> Arc<Self> {
        flags.headers.iter_mut().for_each(|name| name.make_ascii_lowercase());
        flags.headers.extend([THANOS_HEADER, MIMIR_HEADER].map(str::to_owned));
        let file = storage.join("cluster").join("first-tenant.json");
        let first = Arc::new(Mutex::new(state_file::read(&file)));
        let file = Arc::new(Mutex::new(file));
        let single = Arc::new(Self { flags, first, file, querier, reports: reports.clone(), clock, net });
        let source = Arc::downgrade(&single);
        reports.publish_from(move || source.upgrade()?.take_earliest(None));
        single
    }

    /// Checks the headers of a request that stores or changes data.
    ///
    /// # Errors
    /// `Unavailable`, so that the sender keeps its samples until the operator has decided.
    pub fn check_write(&self, headers: &dyn Fn(&str) -> Vec<String>) -> Result<(), TenantError> {
        for header in &self.flags.headers {
            if let Some(why) = self.refusal(header, &headers(header), true) {
                koios_telemetry::log_state!(
                    advice: "start all nodes with --tenants.enabled or --tenants.accept, or remove the sender's header",
                    Some(&why),
                    "writes of a second tenant are refused"
                );
                return Err(TenantError::Unavailable(why));
            }
        }
        Ok(())
    }

    /// Checks the headers of a request that reads data. There, the header of Thanos only chooses limits.
    ///
    /// # Errors
    /// `Denied` if it is for another tenant than the one whose data the cluster has.
    pub fn check_read(&self, headers: &dyn Fn(&str) -> Vec<String>) -> Result<(), TenantError> {
        self.refusal(MIMIR_HEADER, &headers(MIMIR_HEADER), false).map(TenantError::Denied).map_or(Ok(()), Err)
    }

    fn refusal(&self, header: &str, values: &[String], is_write: bool) -> Option<String> {
        let SingleTenantFlags { accepted, of_thanos, .. } = &self.flags;
        let names = values.iter().flat_map(|value| value.split('|')).map(str::trim);
        let names = names.map(|name| &name[..name.floor_char_boundary(NAME_BYTES_MAX)]);
        let is_accepted = |name: &str| {
            NO_TENANT.contains(&name) || accepted.iter().chain(of_thanos).any(|own| own == name || own == "*")
        };
        names.filter(|name| !is_accepted(name)).find_map(|name| {
            let own = match of_thanos {
                _ if !accepted.is_empty() => accepted.join(","),
                Some(own) if header == THANOS_HEADER => own.clone(),
                _ => self.first_name(is_write.then_some(name)).filter(|first| first != name)?,
            };
            Some(format!(
                "this node has no tenants and stores the data of {own:?}, but the request names the tenant {name:?}. \
                 To keep tenants apart, start all nodes with --tenants.enabled. To store them together, remove the \
                 header {header}, or start all nodes with --tenants.accept={own},{name}"
            ))
        })
    }

    /// The name of the cluster's tenant. If it has none, `candidate` becomes that.
    fn first_name(&self, candidate: Option<&str>) -> Option<String> {
        let known = self.first.lock().clone();
        known.or_else(|| self.take_earliest(candidate)).map(|first| first.name)
    }

    /// Takes the earliest name of this node and its peers, else `candidate`. It does not wait for the disk.
    fn take_earliest(&self, candidate: Option<&str>) -> Option<FirstTenant> {
        let view = self.querier.view();
        let of_peers = view.peers().filter_map(|peer| self.reports.get::<FirstTenant>(peer)).min();
        let new =
            || candidate.map(|name| FirstTenant { since_ms: self.clock.now_ms(), name: name.to_owned() });
        let mut first = self.first.lock();
        let earliest = first.clone().into_iter().chain(of_peers).min().or_else(new);
        if *first != earliest {
            first.clone_from(&earliest);
            let (first, file) = (self.first.clone(), self.file.clone());
            self.net.spawn_blocking(move || {
                let file = file.lock();
                let latest = first.lock().clone();
                let _ = state_file::write(&file, &latest);
            });
        }
        earliest
    }
}
