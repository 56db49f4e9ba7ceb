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
        let _guard = self.change_lock.lock().await;
        self.resolve_names().await;
        let last = self.view();
        let checks = self.origins().into_iter().map(|(address, origin)| {
            let last = last.get(&address).cloned();
            async move {
                let checked = self.check(&address, &origin, last).await?;
                Some((address, Arc::new(checked)))
            }
        });
        let checked = stream::iter(checks).buffer_unordered(CHECKS_IN_FLIGHT).filter_map(std::future::ready);
        let mut next = self.strict_groups_without_members();
        next.extend(checked.collect::<EndpointMap>().await);
        self.view.send_modify(|view| {
            // Calls that have gone on at another node meanwhile must not be ended again.
            let has_moved = |(address, now): &(&String, &Arc<Endpoint>)| {
                last.get(*address).is_some_and(|last| last.client.node() != now.client.node())
            };
            next.extend(view.iter().filter(has_moved).map(|(address, now)| (address.clone(), now.clone())));
            *view = Arc::new(next);
        });
        self.remembered.save(&self.view(), self.clock.mono_ns());
    }

    /// By address. One that several entries have is strict if any of them is.
    fn origins(&self) -> BTreeMap<String, EndpointOrigin> {
        let mut specs = BTreeMap::<String, EndpointSpec>::new();
        for (spec, addresses) in &self.names.lock().behind {
            for address in addresses {
                let strict = spec.strict || specs.get(address).is_some_and(|other| other.strict);
                specs.insert(address.clone(), EndpointSpec { strict, ..spec.clone() });
            }
        }
        koios_telemetry::log_state!(
            advice: "configure fewer. Until then, results lack the data of the others",
            (specs.len() > ENDPOINTS_MAX).then(|| format!("{} instead of at most {ENDPOINTS_MAX}", specs.len())),
            "too many endpoints; those with the highest addresses are not asked"
        );
        let configured = specs.into_iter().map(|(address, spec)| (address, EndpointOrigin::Configured(spec)));
        let sidecars =
            self.sidecars.all().into_iter().map(|n| (n.address.clone(), EndpointOrigin::Sidecar(n)));
        configured.take(ENDPOINTS_MAX).chain(sidecars).collect()
    }

    fn strict_groups_without_members(&self) -> EndpointMap {
        let names = self.names.lock();
        let empty = names.behind.iter().filter(|(spec, addresses)| spec.strict && addresses.is_empty());
        self.absent(empty.map(|(spec, _)| spec), "no address is known for its name")
    }

    /// For each entry an endpoint that gets no request, and that results report as missing.
    pub(super) fn absent<'a>(
        &self,
        specs: impl IntoIterator<Item = &'a EndpointSpec>,
        why: &str,
    ) -> EndpointMap {
        let one = |spec: &EndpointSpec| {
            let endpoint =
                self.remembered.recall(Endpoint::new(EndpointClient::new(&spec.address, None).ok()?));
            let (error, checked_ms) = (Some(why.to_owned()), self.clock.now_ms());
            Some((spec.address.clone(), Arc::new(Endpoint { error, checked_ms, ..endpoint })))
        };
        specs.into_iter().take(ENDPOINTS_MAX).filter_map(one).collect()
    }

    async fn check(
        &self,
        address: &str,
        origin: &EndpointOrigin,
        last: Option<Arc<Endpoint>>,
    ) -> Option<Endpoint> {
        let (spec, sidecar) = match origin {
            EndpointOrigin::Configured(spec) => (Some(spec), None),
            EndpointOrigin::Sidecar(node) => (None, Some(node)),
        };
        let mut endpoint = match last.filter(|last| last.sidecar.is_some() == sidecar.is_some()) {
            Some(last) => Arc::unwrap_or_clone(last),
            None => {
                let client = sidecar
                    .map_or_else(|| EndpointClient::new(address, None), |node| self.sidecars.client(node));
                koios_telemetry::log_state!(
                    advice: "correct its address. Until then, results lack its data",
                    client.as_ref().err(),
                    "invalid endpoint, skipped",
                    endpoint = address
                );
                self.remembered.recall(Endpoint::new(client.ok()?))
            }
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
        let (sidecar, strict) = (sidecar.map(|node| node.name.clone()), spec.is_none_or(|spec| spec.strict));
        Some(Endpoint { sidecar, strict, ..endpoint })
    }

    /// If the node of a site does not answer, the endpoint moves to another one.
    async fn describe(&self, endpoint: &mut Endpoint) -> Result<EndpointInfo, tonic::Status> {
        let begun_ns = self.clock.mono_ns();
        let response = self.repeated(|| endpoint.client.info(CHECK_INTERVAL)).await;
        if response.is_ok() {
            endpoint.round_trip = Duration::from_nanos(self.clock.mono_ns().saturating_sub(begun_ns));
        } else if let Some((client, info)) = endpoint.other_node().await {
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
