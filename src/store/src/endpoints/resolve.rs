//! Resolves a configured endpoint to its addresses.

use std::net::SocketAddr;

use hickory_resolver::TokioResolver;
use hickory_resolver::proto::rr::RData;

use crate::endpoints::EndpointError;
use crate::endpoints::spec::{DnsLookup, EndpointSpec};

/// Maximum number of addresses of one entry.
const ADDRESSES_MAX: usize = 1000;

/// All addresses (`host:port`) of `spec`, sorted.
///
/// # Errors
/// Why no address was found.
pub async fn resolve(spec: &EndpointSpec) -> Result<Vec<String>, EndpointError> {
    let mut found = match spec.lookup {
        DnsLookup::NoLookup => vec![spec.address.clone()],
        DnsLookup::Dns => addresses(&spec.address).await?,
        DnsLookup::DnsSrvNoA => services(&spec.address).await?,
        DnsLookup::DnsSrv => {
            let mut all = Vec::new();
            for service in services(&spec.address).await? {
                all.extend(addresses(&service).await?);
            }
            all
        }
    };
    found.sort_unstable();
    found.dedup();
    found.truncate(ADDRESSES_MAX);
    Ok(found)
}

async fn addresses(name: &str) -> Result<Vec<String>, EndpointError> {
    let found = tokio::net::lookup_host(name).await.map_err(|e| EndpointError::unusable(name, e))?;
    Ok(found.map(|a: SocketAddr| a.to_string()).collect())
}

async fn services(name: &str) -> Result<Vec<String>, EndpointError> {
    let resolver = TokioResolver::builder_tokio()
        .map_err(|e| EndpointError::unusable(name, e))?
        .build()
        .map_err(|e| EndpointError::unusable(name, e))?;
    let found = resolver.srv_lookup(name).await.map_err(|e| EndpointError::unusable(name, e))?;
    let service = |data: &RData| match data {
        RData::SRV(srv) => Some(format!("{}:{}", srv.target.to_utf8().trim_end_matches('.'), srv.port)),
        _ => None,
    };
    Ok(found.answers().iter().filter_map(|r| service(&r.data)).collect())
}
