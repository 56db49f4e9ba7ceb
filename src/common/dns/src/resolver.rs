//! Looks up a name in each search domain and at each name server, until one gives a clear answer.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};

use hickory_resolver::proto::op::Query;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use parking_lot::Mutex;

use crate::DnsError;
use crate::exchange::{Answer, ask};
use crate::settings::{ResolverSettings, has_other_sources, in_hosts, read};

/// The settings of the system at one moment. Make one for each round of lookups.
pub struct Resolver {
    settings: ResolverSettings,
    /// The servers that were silent. They are asked last, so that a round waits for each of them only once.
    silent: Mutex<Vec<SocketAddr>>,
}

/// The addresses of a host, as far as they are known.
pub(crate) struct HostAddresses {
    pub ips: Vec<IpAddr>,
    pub problem: Option<DnsError>,
}

impl Resolver {
    /// With the settings of `/etc/resolv.conf`.
    pub fn of_system() -> Self {
        Self::new(ResolverSettings::parse(&read("/etc/resolv.conf")))
    }

    pub(crate) fn new(settings: ResolverSettings) -> Self {
        Self { settings, silent: Mutex::default() }
    }

    /// The records of the first search domain in which the name exists, as in Prometheus. None if it exists nowhere.
    ///
    /// # Errors
    /// No records were found, and for some search domain no server gave a clear answer.
    pub async fn records(&self, name: &str, kind: RecordType) -> Result<Vec<RData>, DnsError> {
        let mut failure = None;
        for full in self.candidates(name)? {
            match self.ask_servers(name, full, kind).await {
                Ok(Some(records)) if !records.is_empty() => return Ok(records),
                Ok(Some(_)) => break,
                Ok(None) => {}
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.map_or(Ok(Vec::new()), Err)
    }

    /// The addresses from `/etc/hosts`, else from DNS, else from other sources of the system. Where there is no clear
    /// answer, those of `last` stay.
    pub(crate) async fn host(&self, name: &str, last: &[IpAddr]) -> HostAddresses {
        let ips = name.parse().map_or_else(|_| in_hosts(&read("/etc/hosts"), name), |ip| vec![ip]);
        if !ips.is_empty() {
            return HostAddresses { ips, problem: None };
        }
        let failure = match self.host_in_dns(name, last).await {
            Ok(found) if !found.ips.is_empty() => return found,
            other => other.err(),
        };
        if has_other_sources(&read("/etc/nsswitch.conf"))
            && let Ok(Ok(found)) =
                tokio::time::timeout(self.settings.timeout, tokio::net::lookup_host((name, 0))).await
        {
            return HostAddresses { ips: found.map(|address| address.ip()).collect(), problem: None };
        }
        let ips = if failure.is_some() { last.to_vec() } else { Vec::new() };
        HostAddresses { ips, problem: Some(failure.unwrap_or_else(|| DnsError::NoAddress(name.to_owned()))) }
    }

    async fn host_in_dns(&self, name: &str, last: &[IpAddr]) -> Result<HostAddresses, DnsError> {
        let (mut found, mut failure) = (HostAddresses { ips: Vec::new(), problem: None }, None);
        for full in self.candidates(name)? {
            let (v4, v6) = futures::join!(
                self.ask_servers(name, full.clone(), RecordType::A),
                self.ask_servers(name, full, RecordType::AAAA)
            );
            let records = [&v4, &v6].into_iter().flatten().flatten().flatten();
            found.ips = records.filter_map(RData::ip_addr).collect();
            if found.ips.is_empty() {
                failure = failure.or(v4.err()).or(v6.err());
                continue;
            }
            // Some servers never answer for IPv6. That is a problem only if the host had such addresses.
            for (error, is_ipv4) in [(v4.err(), true), (v6.err(), false)] {
                let kept = last.iter().filter(|ip| ip.is_ipv4() == is_ipv4);
                if error.is_some() && (is_ipv4 || kept.clone().next().is_some()) {
                    found.ips.extend(kept);
                    found.problem = error;
                }
            }
            return Ok(found);
        }
        failure.map_or(Ok(found), Err)
    }

    /// Leaves out the names that a search domain makes too long.
    fn candidates(&self, name: &str) -> Result<Vec<Name>, DnsError> {
        let invalid = |why: String| DnsError::Invalid { name: name.to_owned(), why };
        Name::from_ascii(name).map_err(|e| invalid(e.to_string()))?;
        Ok(self.settings.candidates(name).iter().filter_map(|full| Name::from_ascii(full).ok()).collect())
    }

    /// The servers are asked in their order, because they may know different zones.
    async fn ask_servers(&self, name: &str, full: Name, kind: RecordType) -> Result<Answer, DnsError> {
        let (query, mut failures) = (Query::query(full, kind), Vec::new());
        let mut servers = self.settings.servers.clone();
        servers.sort_by_cached_key(|server| self.silent.lock().contains(server));
        for server in servers {
            match ask(server, &query, &self.settings).await {
                Ok(answer) => return Ok(answer),
                Err(error) => {
                    let mut silent = self.silent.lock();
                    if error.kind() == ErrorKind::TimedOut && !silent.contains(&server) {
                        silent.push(server);
                    }
                    failures.push(format!("name server {}: {error}", server.ip()));
                }
            }
        }
        // The same failures give the same message, whatever their order.
        failures.sort();
        Err(DnsError::Unanswered { name: name.to_owned(), why: failures.join("; ") })
    }
}
