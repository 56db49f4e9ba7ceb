//! A separate network for a test: each node in its own network namespace, and a router between them in this process.
//!
//! Owns the namespaces, one TUN device in each, and the thread that carries packets between the devices. It can lose,
//! delay, duplicate, reorder, filter or silently drop packets, as the test demands (`rules::Link`). No kernel module
//! and no packet filter is needed, and no packet leaves this process, because the addresses exist only inside the
//! namespaces. The test's own thread moves into a namespace too (the observer), so its requests also pass the router.
//!
//! This needs root and `ip`. Namespaces are named after this process and deleted on drop. The next process deletes
//! those of processes that are gone.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

pub mod flood;
pub mod lab;
pub mod machines;
pub mod namespace;
pub mod packet;
pub mod router;
pub mod rules;
pub mod write_checker;

pub use lab::Lab;
pub use machines::{Machines, Network};
pub use namespace::NetNamespace;
pub use router::Router;
pub use rules::{Cut, Link};
pub use write_checker::{QueryCheck, Writer};

/// Maximum number of hosts in one network.
pub const HOSTS_MAX: usize = 32;
/// Largest packet of the devices, in bytes; a link may have a smaller limit.
pub const MTU: u16 = 1500;

/// One machine of the network.
#[derive(Clone)]
pub struct Host {
    /// Number of the host and of its links.
    pub id: usize,
    /// Its network namespace.
    pub space: Arc<NetNamespace>,
}

impl Host {
    /// Its IPv4 address.
    pub fn v4(&self) -> IpAddr {
        v4(self.id)
    }

    /// Its IPv6 address, from the private range.
    pub fn v6(&self) -> IpAddr {
        IpAddr::V6(Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, self.id as u16 + 1))
    }
}

/// IPv4 address of host `id`.
pub fn v4(id: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 77, 0, id as u8 + 1))
}

/// A network; removed on drop. Until then, the thread that created it is in the observer's namespace.
pub struct Net {
    /// The router between the hosts.
    pub router: Arc<Router>,
    observer: Host,
    _home: namespace::OriginalNamespace,
}

impl Net {
    /// Creates a network with only the observer, and moves this thread into it.
    ///
    /// # Panics
    /// Where namespaces are not permitted.
    pub fn start(seed: u64) -> Self {
        namespace::delete_leftovers();
        let home = namespace::OriginalNamespace::here();
        let router = Arc::new(Router::start(seed));
        let observer =
            host(&router, HOSTS_MAX - 1).unwrap_or_else(|why| panic!("this test needs root and ip: {why}"));
        observer.space.enter();
        Self { router, observer, _home: home }
    }

    /// Adds a host.
    ///
    /// # Panics
    /// When it cannot be created.
    pub fn host(&self, id: usize) -> Host {
        assert!(id < HOSTS_MAX - 1, "host {id}");
        host(&self.router, id).unwrap_or_else(|e| panic!("host {id}: {e}"))
    }

    /// The host of the test's own thread.
    pub fn observer(&self) -> &Host {
        &self.observer
    }
}

fn host(router: &Router, id: usize) -> Result<Host, String> {
    let space = NetNamespace::next()?;
    let device = space.run(|| {
        let builder = tun_rs::DeviceBuilder::new().name("net0").mtu(MTU);
        builder.build_sync().map_err(|e| format!("a TUN device: {e}"))
    })?;
    device.set_nonblocking(true).map_err(|e| e.to_string())?;
    let host = Host { id, space: Arc::new(space) };
    host.space.ip(&["link", "set", "lo", "up"])?;
    host.space.ip(&["link", "set", "net0", "up"])?;
    host.space.ip(&["addr", "add", &format!("{}/24", host.v4()), "dev", "net0"])?;
    host.space.ip(&["-6", "addr", "add", &format!("{}/64", host.v6()), "dev", "net0", "nodad"])?;
    router.attach(id, device);
    Ok(host)
}
