//! Opens all listeners before anything else starts, so that a port in use is reported first.

use std::net::{SocketAddr, TcpListener};

use koios_cluster::gossip::dual_stack;

use crate::settings::cli::RunArgs;

/// The TCP listeners of a node.
pub struct Listeners {
    /// Each with whether it takes only pushed samples.
    pub web: Vec<(TcpListener, bool)>,
    pub grpc: TcpListener,
    pub handshake: TcpListener,
}

impl Listeners {
    /// Opens all addresses.
    ///
    /// # Errors
    /// The flag, the cause and how to fix it.
    pub fn open(args: &RunArgs) -> Result<Self, String> {
        Ok(Self {
            web: open_web(args)?,
            grpc: bind("grpc.listen-address", args.grpc_listen())?,
            handshake: bind("cluster.listen-address", args.cluster_listen())?,
        })
    }
}

/// Opens the addresses of `Listeners::web`.
pub fn open_web(args: &RunArgs) -> Result<Vec<(TcpListener, bool)>, String> {
    let web = args.web_listen.iter().map(|addr| Ok((bind("web.listen-address", *addr)?, false)));
    let writes = args.receive.write_listen.map(|addr| Ok((bind("remote-write.address", addr)?, true)));
    web.chain(writes).collect()
}

/// Opens the address that a flag sets. `0.0.0.0` means all addresses of the machine, including IPv6.
///
/// # Errors
/// The flag, the cause and how to fix it.
fn bind(flag: &str, addr: SocketAddr) -> Result<TcpListener, String> {
    let listener = dual_stack::listen(addr).map_err(|e| {
        let fix = match e.kind() {
            std::io::ErrorKind::AddrInUse => "stop the process that uses the port, or choose another",
            std::io::ErrorKind::PermissionDenied => "ports below 1024 need privileges; choose another",
            _ => "give an address of this machine",
        };
        format!("cannot listen on --{flag}={addr} ({e}). To fix it: {fix} with --{flag}")
    })?;
    listener.set_nonblocking(true).map_err(|e| format!("cannot listen on --{flag}={addr}: {e}"))?;
    Ok(listener)
}
