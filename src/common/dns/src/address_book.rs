//! Addresses in the forms of Thanos, and what was last found behind each.
//!
//! `dns+host:port` stands for all addresses of a host, `dnssrv+name` for those of the hosts in its SRV records, and
//! `dnssrvnoa+name` for these hosts by name. A port after the name replaces that of the records.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use hickory_resolver::proto::rr::{RData, RecordType};
use parking_lot::Mutex;

use crate::settings::socket_address;
use crate::{DnsError, Resolver};

/// Maximum number of addresses behind one name.
const ADDRESSES_MAX: usize = 1000;
/// Names at a time, and hosts of each.
const CONCURRENT_LOOKUPS: usize = 8;

/// How an address is resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DnsLookup {
    /// Not resolved; used as it is.
    NoLookup,
    /// All addresses of the name.
    Dns,
    /// SRV records, then the addresses of their names.
    DnsSrv,
    /// SRV records only.
    DnsSrvNoA,
}

/// An address as users write it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// What its prefix says.
    pub lookup: DnsLookup,
    /// `host:port`, or a name with SRV records.
    pub name: String,
}

impl Address {
    /// Splits off the prefix.
    pub fn parse(text: &str) -> Self {
        let prefixes = [
            ("dnssrvnoa+", DnsLookup::DnsSrvNoA),
            ("dnssrv+", DnsLookup::DnsSrv),
            ("dnsdualstack+", DnsLookup::Dns),
            ("dns+", DnsLookup::Dns),
        ];
        let found = prefixes.iter().find_map(|(prefix, lookup)| Some((text.strip_prefix(prefix)?, *lookup)));
        let (name, lookup) = found.unwrap_or((text, DnsLookup::NoLookup));
        Self { lookup, name: name.to_owned() }
    }

    /// Whether DNS gives the port.
    pub fn is_srv(&self) -> bool {
        matches!(self.lookup, DnsLookup::DnsSrv | DnsLookup::DnsSrvNoA)
    }

    fn host_and_port(&self) -> (&str, Option<u16>) {
        let split = self.name.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
        split.map_or((&self.name, None), |(host, port)| (host.trim_matches(['[', ']']), Some(port)))
    }
}

/// What is behind an address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resolved {
    /// Each as `host:port`, sorted.
    pub addresses: Vec<String>,
    /// Why some may be missing or outdated.
    pub problem: Option<DnsError>,
}

/// The last clear answers for one address.
#[derive(Clone, Default)]
struct KnownHosts {
    /// With their ports.
    hosts: Vec<(String, u16)>,
    ips: BTreeMap<String, Vec<IpAddr>>,
}

/// Resolves a list of addresses again and again. Each name and each host keeps its last result while its lookup fails.
#[derive(Default)]
pub struct AddressBook(Mutex<BTreeMap<Address, KnownHosts>>);

impl AddressBook {
    /// The result for each address, in their order. Other addresses are forgotten.
    pub fn resolve(&self, addresses: Vec<Address>) -> BoxFuture<'_, Vec<Resolved>> {
        Box::pin(async move { self.resolve_with(&Resolver::of_system(), addresses).await })
    }

    pub(crate) async fn resolve_with(&self, resolver: &Resolver, addresses: Vec<Address>) -> Vec<Resolved> {
        self.0.lock().retain(|address, _| addresses.contains(address));
        let lookups = Vec::from_iter(addresses.into_iter().map(|address| {
            async move {
                let mut known = self.0.lock().get(&address).cloned().unwrap_or_default();
                let resolved = known.update(resolver, &address).await;
                self.0.lock().insert(address, known);
                resolved
            }
            .boxed()
        }));
        stream::iter(lookups).buffered(CONCURRENT_LOOKUPS).collect().boxed().await
    }
}

impl KnownHosts {
    async fn update(&mut self, resolver: &Resolver, address: &Address) -> Resolved {
        if address.lookup == DnsLookup::NoLookup {
            return Resolved { addresses: vec![address.name.clone()], problem: None };
        }
        let mut problem = self.update_hosts(resolver, address).await.err();
        let mut addresses = Vec::new();
        if address.lookup == DnsLookup::DnsSrvNoA {
            addresses.extend(
                self.hosts.iter().map(|(host, port)| format!("{}:{port}", host.trim_end_matches('.'))),
            );
        } else {
            problem = problem.or(self.update_ips(resolver).await);
            for (host, port) in &self.hosts {
                addresses.extend(self.ips[host].iter().map(|ip| SocketAddr::new(*ip, *port).to_string()));
            }
        }
        addresses.sort_unstable();
        addresses.dedup();
        addresses.truncate(ADDRESSES_MAX);
        Resolved { addresses, problem }
    }

    async fn update_hosts(&mut self, resolver: &Resolver, address: &Address) -> Result<(), DnsError> {
        let (name, port) = address.host_and_port();
        if !address.is_srv() {
            let no_port =
                || DnsError::Invalid { name: address.name.clone(), why: "it needs a port".to_owned() };
            self.hosts = vec![(name.to_owned(), port.ok_or_else(no_port)?)];
            return Ok(());
        }
        let host = |record: &RData| match record {
            // The root says that the service is not offered (RFC 2782).
            RData::SRV(srv) if !srv.target.is_root() => {
                Some((srv.target.to_ascii(), port.unwrap_or(srv.port)))
            }
            _ => None,
        };
        self.hosts = resolver.records(name, RecordType::SRV).await?.iter().filter_map(host).collect();
        self.hosts.sort_unstable();
        self.hosts.truncate(ADDRESSES_MAX);
        if self.hosts.is_empty() { Err(DnsError::NoAddress(name.to_owned())) } else { Ok(()) }
    }

    /// Returns the problem of the first host that has one.
    async fn update_ips(&mut self, resolver: &Resolver) -> Option<DnsError> {
        let last = std::mem::take(&mut self.ips);
        let mut hosts = Vec::from_iter(self.hosts.iter().map(|(host, _)| host));
        hosts.dedup();
        let lookups = Vec::from_iter(
            hosts.iter().map(|host| resolver.host(host, last.get(*host).map_or(&[], Vec::as_slice)).boxed()),
        );
        let found: Vec<_> = stream::iter(lookups).buffered(CONCURRENT_LOOKUPS).collect().boxed().await;
        let problem = found.iter().find_map(|host| host.problem.clone());
        self.ips = hosts.into_iter().cloned().zip(found.into_iter().map(|host| host.ips)).collect();
        problem
    }
}

/// All sockets behind `host:port` or an address with a prefix, those of IPv4 first.
///
/// # Errors
/// Why there is none.
pub async fn socket_addresses(text: &str) -> Result<Vec<SocketAddr>, DnsError> {
    let mut address = Address::parse(text);
    if let (host, Some(port)) = address.host_and_port()
        && let Some(socket) = socket_address(host, port)
    {
        return Ok(vec![socket]);
    }
    address.lookup = if address.is_srv() { DnsLookup::DnsSrv } else { DnsLookup::Dns };
    let Resolved { addresses, problem } =
        KnownHosts::default().update(&Resolver::of_system(), &address).await;
    let sockets = Vec::from_iter(addresses.iter().filter_map(|socket| socket.parse().ok()));
    if sockets.is_empty() { Err(problem.unwrap_or(DnsError::NoAddress(address.name))) } else { Ok(sockets) }
}
