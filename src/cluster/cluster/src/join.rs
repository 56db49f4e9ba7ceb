//! Resolves the seeds of `--join` and checks which addresses fit.
//!
//! Owns resolving seeds and the handshakes with them. It never waits silently: each attempt ends with a response or a
//! `JoinProblem`.

pub mod advertised_addresses;
pub mod clock_verdict;
pub mod clocks;
pub mod cluster_id;
pub mod disk_position;
pub mod duplicate_name;
pub mod founding;
pub mod handshake;
pub mod identity;
mod joiner;
mod local_membership;
pub mod own_addresses;
pub mod peer_book;
mod peer_checks;
pub mod peer_versions;
pub mod received_calls;
mod seed_calls;
mod url_seed;

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use koios_dns::Address;

use crate::error::{ClusterError, JoinProblem};
use crate::gossip::key_ring::KeyRing;
use crate::join::handshake::{Caller, HandshakeResponse};
use crate::join::own_addresses::is_private;

pub use joiner::{JoinResult, Joiner};
pub use local_membership::LocalMembership;

/// Port of a seed that is given without one.
pub const DEFAULT_PORT: u16 = 7946;

/// Maximum number of addresses of one seed that are contacted.
pub const ADDRESSES_MAX: usize = 32;
/// Time limit for resolving a name. It lets two name servers be silent before the third one answers.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(7);

/// Result of the handshake with one address of a seed.
pub type SeedResponse = (SocketAddr, Result<HandshakeResponse, JoinProblem>);

/// How a node is told to find its peers.
#[derive(Clone, Debug)]
pub struct Contacts {
    /// The seeds of `--join`.
    pub seeds: Vec<String>,
    /// The gRPC addresses of `--cluster.static-peer`.
    pub static_peers: Vec<String>,
}

impl Contacts {
    /// Whether no other node is named.
    pub fn is_empty(&self) -> bool {
        self.seeds.is_empty() && self.static_peers.is_empty()
    }

    /// Whether the node has static peers and no seeds.
    pub fn are_only_static(&self) -> bool {
        self.seeds.is_empty() && !self.static_peers.is_empty()
    }
}

/// Resolves a seed and contacts all of its addresses: a name may lead to every node, including this one.
///
/// # Errors
/// `JoinProblem::Resolve` when it has no address.
pub async fn call(seed: &str, caller: &Caller, keys: &KeyRing) -> Result<Vec<SeedResponse>, JoinProblem> {
    let addresses = resolve(&with_port(seed))
        .await
        .map_err(|e| JoinProblem::Resolve { seed: seed.to_owned(), detail: e.to_string() })?;
    let calls = addresses
        .into_iter()
        .map(|addr| async move { (addr, handshake::handshake(addr, seed, caller, keys).await) });
    Ok(join_all(calls).await)
}

/// Why a seed or static peer has no address.
#[derive(Debug, thiserror::Error)]
pub enum ResolveError {
    /// It is a URL that does not lead to a cluster port.
    #[error("{0}")]
    Url(String),
    /// The resolver is too slow.
    #[error("no answer within {:?}", RESOLVE_TIMEOUT)]
    Timeout,
    /// The resolver has no address for it.
    #[error(transparent)]
    Dns(#[from] koios_dns::DnsError),
}

/// The addresses of a seed or static peer: at least one, and at most `ADDRESSES_MAX`.
///
/// # Errors
/// Why there is none.
pub async fn resolve(name: &str) -> Result<Vec<SocketAddr>, ResolveError> {
    let name = &url_seed::cluster_address(name).await.map_err(ResolveError::Url)?;
    let found = tokio::time::timeout(RESOLVE_TIMEOUT, koios_dns::socket_addresses(name)).await;
    Ok(found.map_err(|_| ResolveError::Timeout)??.into_iter().take(ADDRESSES_MAX).collect())
}

/// Whether a seed is an IP address, which cannot resolve to further nodes later.
pub fn is_address(seed: &str) -> bool {
    with_port(seed).parse::<SocketAddr>().is_ok()
}

/// Whether a seed that does not resolve means the machine `hostname`: by its own name, or as the first of a numbered
/// set (`koios-0` of `koios`), whose common name does not resolve before one of them is ready.
pub fn names_host(seed: &str, hostname: &str, in_kubernetes: bool) -> bool {
    let first = |name: &str| name.split(['.', ':']).next().unwrap_or("").to_ascii_lowercase();
    let (seed, host) = (first(&Address::parse(seed).name), first(hostname));
    let is_first = host.strip_suffix("-0").is_some_and(|set| in_kubernetes || seed.starts_with(set));
    let is_other = seed.rsplit_once('-').is_some_and(|(_, n)| n.parse::<u32>().is_ok());
    !seed.is_empty() && (seed == host || (is_first && !is_other))
}

/// Adds the default port to a seed that has none, unless SRV records or the node behind a URL give it.
pub fn with_port(seed: &str) -> String {
    let has_port = match seed.rfind(':') {
        Some(i) => {
            !seed[i + 1..].is_empty()
                && seed[i + 1..].bytes().all(|b| b.is_ascii_digit())
                && (!seed[..i].contains(':') || seed[..i].ends_with(']'))
        }
        None => false,
    };
    if has_port || url_seed::is_url(seed) || Address::parse(seed).is_srv() {
        return seed.to_owned();
    }
    if seed.contains(':') && !seed.starts_with('[') {
        return format!("[{seed}]:{DEFAULT_PORT}");
    }
    format!("{seed}:{DEFAULT_PORT}")
}

/// Says how further nodes join the one that has these keys and this cluster address.
pub fn command(keys: &KeyRing, address: SocketAddr) -> String {
    if keys.is_random() {
        "others can join once it has --cluster.secret-file".to_owned()
    } else if keys.knows_secret() {
        format!("start others with: koios --cluster.secret-file=FILE --join {address}")
    } else if keys.is_open() {
        format!("start others with: koios --cluster.insecure --join {address}")
    } else {
        format!("start others on this machine with: koios --join {address}")
    }
}

/// Checks before gossip starts that this node can work with its peers on other machines, so that it does not run beside
/// its cluster. `saved` are the cluster addresses in its peer book, which may be
/// outdated. `is_on_loopback`: a port that no flag names listens on loopback.
///
/// # Errors
/// The first peer that it cannot work with.
pub async fn check_machines(
    caller: &Caller,
    keys: &KeyRing,
    [seeds, static_peers, saved]: [&[SocketAddr]; 3],
    is_on_loopback: bool,
) -> Result<(), JoinProblem> {
    let is_elsewhere = |at: &&SocketAddr| !keys.is_this_machine(at.ip());
    if let Some(&addr) = seeds.iter().chain(static_peers).find(is_elsewhere).filter(|_| is_on_loopback) {
        return Err(JoinProblem::OnlyLoopback { addr });
    }
    // A seed is called even so, because it is to log the refusal too.
    if let Some(&addr) = static_peers.iter().find(|at| !keys.admits(at.ip())) {
        return Err(JoinProblem::OtherMachine { addr });
    }
    let doubted = saved.iter().filter(is_elsewhere).filter(|at| is_on_loopback || !keys.admits(at.ip()));
    let calls = doubted.map(async |&addr| match handshake::handshake(addr, "", caller, keys).await {
        Ok(_) => Err(JoinProblem::OnlyLoopback { addr }),
        Err(problem @ (JoinProblem::OtherMachine { .. } | JoinProblem::SecretMissing { .. })) => Err(problem),
        Err(_) => Ok(()),
    });
    join_all(calls).await.into_iter().collect()
}

/// Checks that gossip without a secret uses only loopback and private addresses.
///
/// # Errors
/// `ClusterError::PublicWithoutSecret`.
pub fn check_exposure(addr: SocketAddr, keys: &KeyRing) -> Result<(), ClusterError> {
    if is_private(addr.ip()) || keys.has_secret() {
        Ok(())
    } else {
        Err(ClusterError::PublicWithoutSecret { addr })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_added_once() {
        for (seed, want) in [
            ("host", "host:7946"),
            ("host:1", "host:1"),
            ("10.0.0.1", "10.0.0.1:7946"),
            ("::1", "[::1]:7946"),
            ("[::1]", "[::1]:7946"),
            ("[::1]:5", "[::1]:5"),
            ("dns+host", "dns+host:7946"),
            ("dnssrv+_cluster._tcp.host", "dnssrv+_cluster._tcp.host"),
        ] {
            assert_eq!(with_port(seed), want);
        }
    }

    #[test]
    fn public_addresses_need_a_secret() {
        let none = KeyRing::new("c", &[]);
        let some = KeyRing::new("c", &["0123456789abcdef".into()]);
        assert!(check_exposure("10.1.2.3:1".parse().unwrap(), &none).is_ok());
        assert!(check_exposure("8.8.8.8:1".parse().unwrap(), &none).is_err());
        assert!(check_exposure("8.8.8.8:1".parse().unwrap(), &some).is_ok());
    }

    #[test]
    fn a_name_that_leads_nowhere_yet_may_mean_this_machine() {
        for (seed, host, means) in [
            ("koios-0.koios:7946", "koios-0", true),
            ("koios-1.koios", "koios-0", false),
            ("koios-1.koios", "koios-1.example.org", true),
            ("koios-headless.monitoring", "koios-0", true),
            ("koios", "koios-1", false),
            ("no-such-host.invalid", "web-0", false),
            ("10.0.0.1", "koios-0", false),
        ] {
            assert_eq!(names_host(seed, host, false), means, "{seed} on {host}");
        }
        assert!(names_host("monitoring", "koios-0", true) && !names_host("monitoring", "koios-1", true));
        assert!(is_address("10.0.0.1") && is_address("::1") && !is_address("koios"));
    }

    #[tokio::test]
    async fn a_name_that_does_not_resolve_is_a_resolve_problem() {
        let e =
            call("no-such-host.invalid", &Caller::new("me", 1), &KeyRing::new("c", &[])).await.unwrap_err();
        assert!(
            matches!(e, JoinProblem::Resolve { .. }) && e.to_string().contains("Check the spelling"),
            "{e}"
        );
    }
}
