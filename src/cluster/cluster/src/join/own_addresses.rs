//! Chooses the address that this node advertises to its peers.
//!
//! Owns the rule (`choose`, pure) and its two inputs from the operating system: the addresses of the machine, and the
//! source address for a given destination (found without sending a packet). An address through which peers are reached
//! comes first; without peers it is the one towards the seeds, then towards the default route, then that of an active
//! interface.
//!
//! Bounds: `ADDRESSES_MAX` addresses of the machine are considered.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use getifaddrs::{InterfaceFlags, getifaddrs};
use koios_model::{Clock, SystemClock};
use parking_lot::Mutex;

/// Maximum number of addresses of the machine that are considered.
pub const ADDRESSES_MAX: usize = 256;
/// Documentation addresses, which no machine has: only the default route leads there.
const OUTSIDE: [&str; 2] = ["192.0.2.1:9", "[2001:db8::1]:9"];

/// The addresses of the machine are read at most this often, nanoseconds.
const READ_INTERVAL_NS: u64 = 1_000_000_000;

/// Knows the addresses of this machine.
pub(crate) struct ThisMachine {
    clock: Arc<dyn Clock>,
    /// With the time at which they were read.
    addresses: Mutex<Option<(Vec<IpAddr>, u64)>>,
}

impl Default for ThisMachine {
    fn default() -> Self {
        Self { clock: SystemClock::shared(), addresses: Mutex::default() }
    }
}

impl ThisMachine {
    pub(crate) fn has(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        if ip.is_loopback() || ip.is_unspecified() {
            return true;
        }
        let (mut addresses, now_ns) = (self.addresses.lock(), self.clock.mono_ns());
        addresses.take_if(|(_, read_ns)| now_ns.saturating_sub(*read_ns) > READ_INTERVAL_NS);
        let read = || getifaddrs().into_iter().flatten().filter_map(|i| i.address.ip_addr()).collect();
        addresses.get_or_insert_with(|| (read(), now_ns)).0.contains(&ip)
    }
}

/// Addresses that `choose` can choose from.
#[derive(Clone, Debug, Default)]
pub struct KnownAddresses {
    /// Addresses of active interfaces, in the order of the interfaces.
    pub local: Vec<IpAddr>,
    /// Source address towards each living peer.
    pub towards_peers: Vec<IpAddr>,
    /// Addresses at which peers connected to this node, one per caller.
    pub called_at: Vec<IpAddr>,
    /// Source address towards each seed.
    pub towards_seeds: Vec<IpAddr>,
    /// Source addresses of the default routes.
    pub outwards: Vec<IpAddr>,
}

impl KnownAddresses {
    /// Collects the addresses from the operating system for these peers and seeds.
    pub fn collect(peers: &[SocketAddr], seeds: &[SocketAddr], called_at: Vec<IpAddr>) -> Self {
        let ways = |to: &[SocketAddr]| to.iter().take(ADDRESSES_MAX).filter_map(|a| source(*a)).collect();
        let outside: Vec<SocketAddr> = OUTSIDE.iter().filter_map(|a| a.parse().ok()).collect();
        Self {
            local: local(),
            towards_peers: ways(peers),
            called_at,
            towards_seeds: ways(seeds),
            outwards: ways(&outside),
        }
    }

    /// The same without public addresses.
    pub fn private(&self) -> Self {
        let inner = |all: &[IpAddr]| all.iter().copied().filter(|ip| is_private(*ip)).collect();
        Self {
            local: inner(&self.local),
            towards_peers: inner(&self.towards_peers),
            called_at: inner(&self.called_at),
            towards_seeds: inner(&self.towards_seeds),
            outwards: inner(&self.outwards),
        }
    }
}

/// The address to advertise. `current` is kept while no other is better. Without any network it is loopback.
pub fn choose(known: &KnownAddresses, current: Option<IpAddr>) -> IpAddr {
    let is_here = |ip: &IpAddr| known.local.contains(ip);
    let current = current.filter(is_here);
    let by_evidence = [&known.towards_peers, &known.called_at, &known.towards_seeds]
        .into_iter()
        .find_map(|seen| most_frequent(seen.iter().copied().filter(|ip| !ip.is_loopback()), current));
    by_evidence
        .or(current)
        .or_else(|| known.outwards.iter().copied().find(|ip| !ip.is_loopback()))
        .or_else(|| known.local.iter().copied().min_by_key(|ip| preference(*ip)))
        .unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

fn most_frequent(seen: impl Iterator<Item = IpAddr>, current: Option<IpAddr>) -> Option<IpAddr> {
    let mut counts: BTreeMap<IpAddr, usize> = BTreeMap::new();
    seen.for_each(|ip| *counts.entry(ip).or_default() += 1);
    let rank =
        |(ip, count): &(IpAddr, usize)| (*count, current == Some(*ip), std::cmp::Reverse(preference(*ip)));
    counts.into_iter().max_by_key(rank).map(|(ip, _)| ip)
}

/// Rank of an address, smaller is better: private before public, link-local last.
fn preference(ip: IpAddr) -> u8 {
    match ip {
        IpAddr::V4(v4) if v4.is_link_local() => 3,
        _ if !is_private(ip) => 2,
        IpAddr::V6(_) => 1,
        IpAddr::V4(_) => 0,
    }
}

/// Whether an address is not on the public internet: loopback, private, link-local or documentation.
pub fn is_private(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_private() || ip.is_link_local() || ip.is_documentation(),
        IpAddr::V6(ip) => {
            let [first, second, ..] = ip.segments();
            let is_documentation = (first, second) == (0x2001, 0xdb8);
            ip.is_loopback() || (first & 0xfe00) == 0xfc00 || (first & 0xffc0) == 0xfe80 || is_documentation
        }
    }
}

/// Addresses of active interfaces, without loopback and without IPv6 addresses that are valid on this machine only.
fn local() -> Vec<IpAddr> {
    let runs = InterfaceFlags::UP | InterfaceFlags::RUNNING;
    let usable = |ip: &IpAddr| match ip {
        IpAddr::V4(_) => true,
        IpAddr::V6(ip) => (ip.segments()[0] & 0xffc0) != 0xfe80,
    };
    let Ok(interfaces) = getifaddrs() else { return Vec::new() };
    let mut found: Vec<(u32, IpAddr)> = interfaces
        .filter(|i| i.flags.contains(runs) && !i.flags.contains(InterfaceFlags::LOOPBACK))
        .filter_map(|i| Some((i.index.unwrap_or(u32::MAX), i.address.ip_addr()?)))
        .filter(|(_, ip)| usable(ip))
        .take(ADDRESSES_MAX)
        .collect();
    found.sort_by_key(|(index, _)| *index);
    found.into_iter().map(|(_, ip)| ip).collect()
}

/// The source address of this machine towards `to`. No packet is sent.
pub fn source(to: SocketAddr) -> Option<IpAddr> {
    let any: SocketAddr = if to.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0u16; 8], 0).into() };
    let socket = UdpSocket::bind(any).ok()?;
    socket.connect(to).ok()?;
    let ip = socket.local_addr().ok()?.ip();
    (!ip.is_unspecified()).then_some(ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ips(texts: &[&str]) -> Vec<IpAddr> {
        texts.iter().map(|t| t.parse().unwrap()).collect()
    }

    fn chosen(known: &KnownAddresses, current: &str) -> String {
        choose(known, current.parse().ok()).to_string()
    }

    #[test]
    fn without_a_way_out_an_interface_gives_the_address() {
        let alone = KnownAddresses {
            local: ips(&["169.254.3.3", "fd00::1", "10.99.0.1"]),
            ..KnownAddresses::default()
        };
        assert_eq!(chosen(&alone, ""), "10.99.0.1");
        assert_eq!(
            chosen(&KnownAddresses { local: ips(&["169.254.3.3"]), ..KnownAddresses::default() }, ""),
            "169.254.3.3"
        );
        assert_eq!(
            chosen(&KnownAddresses { local: ips(&["fd00::1"]), ..KnownAddresses::default() }, ""),
            "fd00::1"
        );
        assert_eq!(chosen(&KnownAddresses::default(), ""), "127.0.0.1");
        assert_eq!(
            chosen(&alone, "127.0.0.1"),
            "10.99.0.1",
            "loopback is left as soon as there is a network"
        );
    }

    #[test]
    fn the_card_through_which_peers_are_reached_wins() {
        let mut known = KnownAddresses {
            local: ips(&["172.16.0.1", "10.99.0.1"]),
            outwards: ips(&["172.16.0.1"]),
            ..KnownAddresses::default()
        };
        assert_eq!(chosen(&known, ""), "172.16.0.1");
        known.called_at = ips(&["10.99.0.1"]);
        assert_eq!(chosen(&known, "172.16.0.1"), "10.99.0.1");
        known.towards_peers = ips(&["127.0.0.1", "10.99.0.1", "172.16.0.1", "10.99.0.1"]);
        assert_eq!(chosen(&known, "172.16.0.1"), "10.99.0.1");
        known.towards_peers = ips(&["10.99.0.1", "172.16.0.1"]);
        assert_eq!(chosen(&known, "172.16.0.1"), "172.16.0.1", "it does not go back and forth");
        known.towards_peers = ips(&["127.0.0.1"]);
        known.called_at = ips(&["127.0.0.1"]);
        assert_eq!(
            chosen(&known, "172.16.0.1"),
            "172.16.0.1",
            "peers on this machine reach any of its addresses"
        );
    }

    #[test]
    fn an_address_that_is_gone_is_left() {
        let moved = KnownAddresses { local: ips(&["10.99.0.7"]), ..KnownAddresses::default() };
        assert_eq!(chosen(&moved, "10.99.0.1"), "10.99.0.7");
        assert_eq!(chosen(&KnownAddresses::default(), "10.99.0.1"), "127.0.0.1");
    }

    #[test]
    fn networks_that_are_not_the_internet_are_private() {
        for private in
            ["10.1.2.3", "192.168.0.1", "127.0.0.1", "::1", "fd77::1", "2001:db8::5", "::ffff:10.0.0.1"]
        {
            assert!(is_private(private.parse().unwrap()), "{private}");
        }
        for public in ["8.8.8.8", "2a00:1450::1", "::ffff:8.8.8.8", "100.64.0.1"] {
            assert!(!is_private(public.parse().unwrap()), "{public}");
        }
        assert_eq!(source("127.0.0.1:9".parse().unwrap()), Some(IpAddr::V4(Ipv4Addr::LOCALHOST)));
        assert!(local().iter().all(|ip| !ip.is_loopback()));
    }
}
