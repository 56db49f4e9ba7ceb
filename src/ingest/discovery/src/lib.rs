//! Service discovery by DNS, clouds and registries, with the targets and `__meta_` labels of Prometheus 3.14.
//!
//! Each mechanism is one function that lists all targets. They share `koios_http_client` for requests and responses,
//! and `target` for labels. The caller decides when to refresh, and keeps the last list when a refresh fails.
//!
//! Invariants: only a clear answer of the service itself removes a target. After any other, the refresh fails or the
//! affected part keeps its last targets. Equal targets give equal lists. No error contains a secret.

mod aws;
mod azure;
mod consul;
mod counters;
mod dns;
mod docker;
mod gce;
mod hosting;
mod last_targets;
mod oci;
mod openstack;
mod registries;
mod target;
mod zookeeper;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use koios_config::{ProviderConfig, StaticGroup};
use koios_http_client::api::Api;
use koios_http_client::aws::Signer;
use koios_http_client::credentials::CredentialCache;
use koios_http_client::http_client::read_secret;
use koios_http_client::tokens::TokenClient;
use koios_http_client::{ApiError, HttpClient};
use koios_model::Clock;
use parking_lot::Mutex;

pub use counters::counters;
use last_targets::LastTargets;

/// Time for all requests of one refresh.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(600);
/// A request may take one refresh interval, but within these limits, milliseconds.
const REQUEST_TIMEOUT_MS: (i64, i64) = (10_000, 120_000);

type Result<T> = std::result::Result<T, ApiError>;
type Targets = Result<Vec<StaticGroup>>;

/// The result of a refresh.
#[derive(Debug)]
pub struct Refresh {
    /// All targets.
    pub targets: Vec<StaticGroup>,
    /// Why some of them are the last ones instead of the current ones.
    pub problem: Option<String>,
}

/// One source of targets, with what it keeps between refreshes.
pub struct Provider {
    config: ProviderConfig,
    clock: Arc<dyn Clock>,
    http: HttpClient,
    /// Value of `Authorization` from a token endpoint.
    token: CredentialCache<String>,
    signer: std::sync::OnceLock<Signer>,
    oci_signer: CredentialCache<Arc<oci::Signer>>,
    azure_interfaces: azure::InterfaceCache,
    /// Left by the last refresh, if its server can report changes.
    watch: Mutex<Option<Watch>>,
}

enum Watch {
    Consul(consul::CatalogVersion),
    ZooKeeper(zookeeper::Session),
}

impl Provider {
    /// A provider that reads files and connects at its first refresh.
    pub fn new(config: &ProviderConfig, clock: Arc<dyn Clock>) -> Self {
        let http =
            if config.mechanism == "consul" { consul::client_config(config) } else { config.http.clone() };
        Self {
            config: config.clone(),
            http: HttpClient::new(http, clock.clone()),
            token: CredentialCache::new(clock.clone()),
            oci_signer: CredentialCache::new(clock.clone()),
            clock,
            signer: std::sync::OnceLock::new(),
            azure_interfaces: Mutex::default(),
            watch: Mutex::default(),
        }
    }

    /// Its configuration.
    pub fn config(&self) -> &ProviderConfig {
        &self.config
    }

    /// All current targets, sorted, each in a group of its own. `last` is the list that is in force.
    ///
    /// # Errors
    /// Which request failed and why, as a log message.
    pub async fn refresh(&self, last: &[StaticGroup]) -> Result<Refresh> {
        let last = LastTargets::new(last);
        let listed = tokio::time::timeout(REFRESH_TIMEOUT, self.list(&last)).await;
        let listed = listed
            .unwrap_or_else(|_| Err(format!("no whole list within {} s", REFRESH_TIMEOUT.as_secs()).into()));
        let refresh = listed.and_then(|mut targets| {
            targets.sort_by(|a, b| (&a.targets, &a.labels).cmp(&(&b.targets, &b.labels)));
            targets.dedup();
            last.finish(targets)
        });
        if !matches!(refresh, Ok(Refresh { problem: None, .. })) {
            counters::count_failure(self.config.mechanism);
            // The credentials may have been revoked.
            self.token.clear();
            self.oci_signer.clear();
            if let Some(signer) = self.signer.get() {
                signer.forget_credentials();
            }
        }
        refresh
    }

    /// Returns when the server reports a change since the last refresh. Only Consul and ZooKeeper do, and never if the
    /// connection fails, so the caller also needs the refresh interval.
    pub async fn wait_for_change(&self) {
        let watch = self.watch.lock().take();
        let has_changed = match watch {
            Some(Watch::Consul(version)) => consul::wait_for_change(self, version).await.is_ok(),
            Some(Watch::ZooKeeper(session)) => session.wait_for_change().await.is_ok(),
            None => false,
        };
        if !has_changed {
            std::future::pending::<()>().await;
        }
    }

    fn list<'a>(&'a self, last: &'a LastTargets<'a>) -> BoxFuture<'a, Targets> {
        match if self.config.mechanism == "aws" { self.config.text("role") } else { self.config.mechanism } {
            "azure" => azure::targets(self, last).boxed(),
            "consul" => consul::targets(self, last).boxed(),
            "digitalocean" => hosting::digitalocean::targets(self).boxed(),
            "dns" => dns::targets(self, last).boxed(),
            "docker" => docker::containers::targets(self).boxed(),
            "dockerswarm" => docker::swarm::targets(self).boxed(),
            "ec2" => aws::ec2::targets(self, last).boxed(),
            "ecs" => aws::ecs::targets(self, last).boxed(),
            "elasticache" => aws::elasticache::targets(self, last).boxed(),
            "eureka" => registries::eureka::targets(self).boxed(),
            "gce" => gce::targets(self).boxed(),
            "hetzner" => hosting::hetzner::targets(self).boxed(),
            "ionos" => hosting::ionos::targets(self).boxed(),
            "kuma" => registries::kuma::targets(self).boxed(),
            "lightsail" => aws::lightsail::targets(self).boxed(),
            "linode" => hosting::linode::targets(self).boxed(),
            "marathon" => registries::marathon::targets(self).boxed(),
            "msk" => aws::msk::targets(self, last).boxed(),
            "nerve" => zookeeper::targets(self, last, zookeeper::nerve).boxed(),
            "nomad" => registries::nomad::targets(self, last).boxed(),
            "oci" => oci::targets(self, last).boxed(),
            "openstack" => openstack::targets(self).boxed(),
            "outscale" => hosting::outscale::targets(self).boxed(),
            "ovhcloud" => hosting::ovhcloud::targets(self, last).boxed(),
            "puppetdb" => registries::puppetdb::targets(self).boxed(),
            "rds" => aws::rds::targets(self, last).boxed(),
            "scaleway" => hosting::scaleway::targets(self, last).boxed(),
            "serverset" => zookeeper::targets(self, last, zookeeper::serverset).boxed(),
            "stackit" => hosting::stackit::targets(self).boxed(),
            "triton" => hosting::triton::targets(self).boxed(),
            "uyuni" => registries::uyuni::targets(self).boxed(),
            "vultr" => hosting::vultr::targets(self).boxed(),
            other => std::future::ready(Err(format!("unknown service discovery {other:?}").into())).boxed(),
        }
    }

    fn api(&self, base: impl Into<String>) -> Api<'_> {
        Api::new(&self.http, base).for_discovery().timeout(self.request_timeout())
    }

    fn tokens(&self) -> TokenClient<'_> {
        TokenClient { http: &self.http, clock: &self.clock, timeout: self.request_timeout() }
    }

    fn request_timeout(&self) -> Duration {
        Duration::from_millis(
            self.config.refresh_ms.clamp(REQUEST_TIMEOUT_MS.0, REQUEST_TIMEOUT_MS.1).unsigned_abs(),
        )
    }

    fn port(&self) -> u64 {
        self.config.number("port")
    }

    /// Empty if it is not set.
    fn secret(&self, key: &'static str) -> Result<String> {
        self.config.secret(key).map_or(Ok(String::new()), |source| Ok(read_secret(source, key)?))
    }
}
