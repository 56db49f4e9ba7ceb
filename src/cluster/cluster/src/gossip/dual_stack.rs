//! Sockets that listen on all addresses of a machine, of IPv4 and of IPv6.
//!
//! `0.0.0.0` means every address, as in Prometheus: one socket accepts both families, so a machine with only IPv6 needs
//! no flag. If the machine has no IPv6, or the IPv6 port is in use, only IPv4 is served. Such a socket shows IPv4
//! addresses in the mapped IPv6 form. `mapped_address` and `canonical` convert them, so that other code never sees that
//! form.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};

use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

const BACKLOG: i32 = 1024;

/// Opens a TCP listener on `addr`; for both address families when it is `0.0.0.0`.
///
/// # Errors
/// Those of the operating system for `addr` itself.
pub fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let both = || -> io::Result<TcpListener> {
        let socket = open(SocketType::STREAM, addr.port())?;
        rustix::net::listen(&socket, BACKLOG)?;
        Ok(socket.into())
    };
    if is_any_v4(addr)
        && let Ok(listener) = both()
    {
        return Ok(listener);
    }
    let listener = TcpListener::bind(addr)?;
    // The standard library allows 128 waiting connections. Further clients would try again only after a second.
    rustix::net::listen(&listener, BACKLOG)?;
    Ok(listener)
}

/// Opens a non-blocking UDP socket on `addr`; for both address families when it is `0.0.0.0`.
///
/// # Errors
/// Those of the operating system for `addr` itself.
pub fn bind(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = match is_any_v4(addr).then(|| open(SocketType::DGRAM, addr.port())) {
        Some(Ok(socket)) => socket.into(),
        _ => UdpSocket::bind(addr)?,
    };
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn open(kind: SocketType, port: u16) -> io::Result<std::os::fd::OwnedFd> {
    let socket = rustix::net::socket_with(AddressFamily::INET6, kind, SocketFlags::CLOEXEC, None)?;
    sockopt::set_ipv6_v6only(&socket, false)?;
    if kind == SocketType::STREAM {
        // As the standard library does, so that a restart need not wait for old connections.
        sockopt::set_socket_reuseaddr(&socket, true)?;
    }
    rustix::net::bind(&socket, &SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))?;
    Ok(socket)
}

fn is_any_v4(addr: SocketAddr) -> bool {
    addr.is_ipv4() && addr.ip().is_unspecified()
}

/// The address `to` in the form that a socket bound to `local` needs for sending.
pub fn mapped_address(local: SocketAddr, to: SocketAddr) -> SocketAddr {
    match (local.ip(), to.ip()) {
        (IpAddr::V6(_), IpAddr::V4(ip)) => SocketAddr::from((ip.to_ipv6_mapped(), to.port())),
        _ => to,
    }
}

/// The address in its usual form, without IPv6 mapping.
pub fn canonical(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    const ANY: &str = "0.0.0.0:0";

    #[test]
    fn one_socket_takes_both_kinds() {
        let listener = listen(ANY.parse().unwrap()).unwrap();
        let port = listener.local_addr().unwrap().port();
        let has_v6 = UdpSocket::bind("[::1]:0").is_ok();
        for ip in ["127.0.0.1", "::1"].into_iter().take(if has_v6 { 2 } else { 1 }) {
            let there = SocketAddr::new(ip.parse().unwrap(), port);
            let _caller = TcpStream::connect(there).unwrap();
            assert_eq!(canonical(listener.accept().unwrap().1).ip(), there.ip());
        }
        assert!(listen(SocketAddr::from(([0, 0, 0, 0], port))).is_err(), "a taken port is said to be taken");
        let (here, peer) = (bind(ANY.parse().unwrap()).unwrap(), UdpSocket::bind("127.0.0.1:0").unwrap());
        let to = mapped_address(here.local_addr().unwrap(), peer.local_addr().unwrap());
        here.send_to(b"x", to).unwrap();
        let (_, from) = peer.recv_from(&mut [0; 4]).unwrap();
        assert_eq!(from.port(), here.local_addr().unwrap().port());
        assert_eq!(canonical(to), peer.local_addr().unwrap());
    }
}
