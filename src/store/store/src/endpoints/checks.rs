//! Asks each endpoint for its description, with the certificates that are in its files now.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use koios_tls::{Certificate, ClientTls};

use super::sidecars::ClusterPeer;
use super::spec::{EndpointSpec, EndpointTls};
use super::unknown::describe_unknown;
use super::{CHECK_INTERVAL, Endpoint, EndpointError, EndpointMap, EndpointSet};
use crate::storeapi::client::{EndpointClient, EndpointInfo, TlsSettings};

/// Maximum number of endpoints.
const ENDPOINTS_MAX: usize = 4096;
const CHECKS_IN_FLIGHT: usize = 64;

/// Why an endpoint is in the list.
enum EndpointOrigin {
    Configured(EndpointSpec),
    /// It is the sidecar of a node.
    Sidecar(ClusterPeer),
}

impl EndpointSet {
    /// Resolves names if that is due, asks every endpoint for its description, and publishes the new view.
    pub async fn refresh(&self) {
        self.check_endpoints(false).await;
    }

    /// The same for the endpoints that have failed their last check. Queries may fail until these pass one.
    pub async fn refresh_absent(&self) {
        if self.view().values().any(|endpoint| endpoint.error.is_some()) {
            self.check_endpoints(true).await;
        }
    }

    async fn check_endpoints(&self, only_absent: bool) {
        let _guard = self.change_lock.lock().await;
        self.resolve_names().await;
        let last = self.view();
        let (origins, mut next) = self.origins();
        let checks = origins.into_iter().map(|(address, origin)| {
            let last = last.get(&address).cloned();
            async move {
                match last {
                    Some(last) if only_absent && last.error.is_none() => (address, last),
                    last => self.check(address, &origin, last).await,
                }
            }
        });
        next.extend(stream::iter(checks).buffer_unordered(CHECKS_IN_FLIGHT).collect::<EndpointMap>().await);
        describe_unknown(&mut next, &self.names.lock().behind);
        self.view.send_modify(|view| {
            // Calls that have gone on at another node meanwhile must not be ended again.
            let has_moved = |(address, now): &(&String, &Arc<Endpoint>)| {
                last.get(*address).is_some_and(|last| last.client.route() != now.client.route())
            };
            next.extend(view.iter().filter(has_moved).map(|(address, now)| (address.clone(), now.clone())));
            *view = Arc::new(next);
        });
        self.remembered.save(&self.view(), self.clock.mono_ns());
    }

    /// What is to be checked, by address, and the entries for which there is nothing to check.
    fn origins(&self) -> (BTreeMap<String, EndpointOrigin>, EndpointMap) {
        let (names, mut origins, mut absent) = (self.names.lock(), BTreeMap::new(), EndpointMap::new());
        for (spec, addresses) in &names.behind {
            origins.extend(addresses.iter().map(|a| (a.clone(), EndpointOrigin::Configured(spec.clone()))));
            if addresses.is_empty() {
                absent.extend([self.absent(&spec.address, "no address is known for its name")]);
            }
        }
        absent.extend(names.unread.iter().map(|(file, why)| self.absent(&file.display().to_string(), why)));
        if let Some(first) = origins.keys().nth(ENDPOINTS_MAX).cloned() {
            let left = origins.split_off(&first).len();
            let why =
                format!("{left} endpoints from here on are not asked. Configure at most {ENDPOINTS_MAX}");
            absent.extend([self.absent(&first, &why)]);
        }
        origins
            .extend(self.sidecars.all().into_iter().map(|n| (n.address.clone(), EndpointOrigin::Sidecar(n))));
        (origins, absent)
    }

    /// An endpoint that gets no request, and that results report as missing.
    pub(super) fn absent(&self, name: &str, why: &str) -> (String, Arc<Endpoint>) {
        let endpoint = self.remembered.recall(Endpoint::new(EndpointClient::without_address(name)));
        let (error, checked_ms) = (Some(why.to_owned()), self.clock.now_ms());
        (name.to_owned(), Arc::new(Endpoint { error, checked_ms, ..endpoint }))
    }

    async fn check(
        &self,
        address: String,
        origin: &EndpointOrigin,
        last: Option<Arc<Endpoint>>,
    ) -> (String, Arc<Endpoint>) {
        let (spec, sidecar) = match origin {
            EndpointOrigin::Configured(spec) => (Some(spec), None),
            EndpointOrigin::Sidecar(node) => (None, Some(node)),
        };
        let is_usable =
            |last: &Arc<Endpoint>| last.sidecar.is_some() == sidecar.is_some() && last.client.has_address();
        let mut endpoint = match last.filter(is_usable) {
            Some(last) => Arc::unwrap_or_clone(last),
            None => match sidecar
                .map_or_else(|| EndpointClient::new(&address, None), |node| self.sidecars.client(node))
            {
                Ok(client) => self.remembered.recall(Endpoint::new(client)),
                Err(invalid) => return self.absent(&address, &invalid.to_string()),
            },
        };
        let tls = spec.and_then(|spec| spec.tls.as_ref().or(self.default_tls.as_ref()));
        let unusable = endpoint.set_tls(tls.filter(|tls| tls.enabled != Some(false))).err();
        koios_telemetry::log_state!(
            unusable.as_ref(),
            "cannot use the TLS files of an endpoint",
            endpoint = address
        );
        // Earlier certificates stay in use. Without any, nothing may be sent.
        let response = match unusable.filter(|_| endpoint.tls_digest.is_none()) {
            Some(why) => Err(why.to_string()),
            None => self.describe(&mut endpoint).await.map_err(|e| format!("{}: {}", e.code(), e.message())),
        };
        (endpoint.checked_ms, endpoint.error) = (self.clock.now_ms(), response.as_ref().err().cloned());
        if let Ok(info) = response {
            let group = spec.filter(|spec| spec.is_group).map(|spec| spec.address.clone());
            (endpoint.info, endpoint.well_ms) =
                (Some(EndpointInfo { group, ..info }), Some(endpoint.checked_ms));
        }
        endpoint.info = endpoint.info.or_else(|| sidecar?.published_info());
        (address, Arc::new(Endpoint { sidecar: sidecar.map(|node| node.name.clone()), ..endpoint }))
    }

    /// If there is no answer, the endpoint moves to a new connection that gives one.
    async fn describe(&self, endpoint: &mut Endpoint) -> Result<EndpointInfo, tonic::Status> {
        let begun_ns = self.clock.mono_ns();
        let response = self.repeated(|| endpoint.client.info(CHECK_INTERVAL)).await;
        if response.is_ok() {
            endpoint.round_trip = Duration::from_nanos(self.clock.mono_ns().saturating_sub(begun_ns));
        } else if let Some((client, info)) = endpoint.other_route(true).await {
            endpoint.client = client;
            return Ok(info);
        }
        response
    }
}

impl Endpoint {
    /// Replaces the client if the settings or their files have changed. Running calls keep their connection.
    fn set_tls(&mut self, tls: Option<&EndpointTls>) -> Result<(), EndpointError> {
        let files = tls.map(TlsFiles::read).transpose()?;
        let digest = files.as_ref().map(|files| {
            let mut digest = DefaultHasher::new();
            files.hash(&mut digest);
            digest.finish()
        });
        if digest != self.tls_digest {
            let settings = files.as_ref().map(|files| files.settings(self.client.address())).transpose()?;
            (self.client, self.tls_digest) = (self.client.with_tls(settings)?, digest);
            let chain = files.and_then(|files| koios_tls::certificates(&files.identity?).ok());
            self.certificate = chain.and_then(|chain| Certificate::parse(chain.first()?));
        }
        Ok(())
    }
}

/// TLS settings with the content of their files.
#[derive(Hash)]
struct TlsFiles<'a> {
    tls: &'a EndpointTls,
    ca: Option<Vec<u8>>,
    identity: Option<Vec<u8>>,
}

impl<'a> TlsFiles<'a> {
    fn read(tls: &'a EndpointTls) -> Result<Self, EndpointError> {
        let read =
            |file: &PathBuf| std::fs::read(file).map_err(|e| EndpointError::unusable(file.display(), e));
        let identity = match (&tls.cert_file, &tls.key_file) {
            (Some(cert), Some(key)) => Some([read(cert)?, read(key)?].join(&b'\n')),
            _ => None,
        };
        Ok(Self { tls, ca: tls.ca_file.as_ref().map(read).transpose()?, identity })
    }

    fn settings(&self, address: &str) -> Result<TlsSettings, EndpointError> {
        let client = ClientTls {
            ca: self.ca.as_deref(),
            skips_verification: self.tls.insecure_skip_verify,
            identity: self.identity.as_deref(),
            tls12: !self.tls.min_version.as_ref().is_some_and(|version| version.ends_with('3')),
            tls13: true,
            http2: true,
        };
        let config = client.config().map_err(|e| EndpointError::unusable(e.what, e.source.to_string()))?;
        // The other nodes of a site must show a certificate for the same name.
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = self.tls.server_name.as_deref().filter(|name| !name.is_empty()).unwrap_or(host);
        let name = name.to_owned().try_into().map_err(|e| EndpointError::unusable(name, e))?;
        Ok(TlsSettings { config: Arc::new(config), name })
    }
}
