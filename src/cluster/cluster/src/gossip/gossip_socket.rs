//! The UDP socket for encrypted gossip datagrams. It keeps working during a flood of foreign datagrams.
//!
//! Normally the async runtime watches the socket and wakes a thread for every datagram, which costs several times as
//! much as dropping one. So during a flood the socket is taken out of the runtime and polled every two milliseconds.
//! Then at most `TAKEN_PER_MS` datagrams are read, however many arrive. The operating system drops the rest at no cost,
//! and gossip, which tolerates losing half of its datagrams, continues. Owns the choice between the two modes. The
//! caller decides which datagrams are dropped, and why.
//!
//! Invariant: `readable` may be cancelled at its await without losing the socket.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::UdpSocket;

use crate::gossip::dual_stack;
use crate::gossip::dual_stack::{canonical, mapped_address};

/// This many dropped datagrams within `WINDOW_NS` count as a flood: a thousand per second.
const FLOOD: u32 = 100;
const WINDOW_NS: u64 = 100_000_000;
/// A flood is over when there was none for this long, nanoseconds.
const CALM_NS: u64 = 1_000_000_000;
/// Time between polls during a flood. The socket buffer holds the datagrams of some milliseconds; the operating system
/// drops the rest.
const PAUSE: Duration = Duration::from_millis(2);
/// Datagrams read per millisecond during a flood: what a tenth of a slow core can process.
const TAKEN_PER_MS: u64 = 25;
/// Maximum number of datagrams read per poll.
const TAKEN_MAX: u64 = 500;
/// Requested size of the receive buffer, in bytes. The operating system grants at most its own limit, which is often
/// lower.
const BUFFER_BYTES: usize = 1 << 20;

enum SocketMode {
    /// The async runtime reports when a datagram has arrived.
    Watched(UdpSocket),
    /// The socket is polled.
    Polled(std::net::UdpSocket),
    /// Switching between the modes failed, and the socket is closed.
    Lost,
}

/// A gossip socket in one of the two modes.
pub struct GossipSocket {
    mode: SocketMode,
    address: SocketAddr,
    window_ns: u64,
    dropped: u32,
    flooded_ns: u64,
    /// Time of the last poll in this flood, and how many more datagrams may be read now.
    looked_ns: u64,
    left: u64,
}

impl GossipSocket {
    /// Binds the socket.
    ///
    /// # Errors
    /// Those of the operating system.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = UdpSocket::from_std(dual_stack::bind(address)?)?;
        let address = socket.local_addr()?;
        if let Err(error) = rustix::net::sockopt::set_socket_recv_buffer_size(&socket, BUFFER_BYTES) {
            tracing::debug!(err = %error, "could not enlarge the receive buffer of the gossip socket");
        }
        Ok(Self {
            mode: SocketMode::Watched(socket),
            address,
            window_ns: 0,
            dropped: 0,
            flooded_ns: 0,
            looked_ns: 0,
            left: 0,
        })
    }

    /// The address that the socket is bound to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Receives a datagram if one has arrived.
    ///
    /// # Errors
    /// `WouldBlock` when there is none; then wait for `readable`.
    pub fn try_recv(&mut self, buf: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        let (len, from) = match &self.mode {
            SocketMode::Watched(socket) => socket.try_recv_from(buf),
            SocketMode::Polled(_) if self.left == 0 => Err(io::ErrorKind::WouldBlock.into()),
            SocketMode::Polled(socket) => {
                self.left -= 1;
                socket.recv_from(buf)
            }
            SocketMode::Lost => Err(lost()),
        }?;
        Ok((len, canonical(from)))
    }

    /// Records that a datagram was dropped at monotonic `now_ns`.
    pub fn note_dropped(&mut self, now_ns: u64) {
        if now_ns.saturating_sub(self.window_ns) > WINDOW_NS {
            (self.window_ns, self.dropped) = (now_ns, 0);
        }
        self.dropped = self.dropped.saturating_add(1);
        if self.dropped >= FLOOD {
            self.flooded_ns = now_ns;
        }
    }

    /// Waits until a datagram may have arrived.
    ///
    /// # Errors
    /// Those of the operating system. After an error the socket is unusable.
    pub async fn readable(&mut self, now_ns: u64) -> io::Result<()> {
        let is_flooded = self.flooded_ns > 0 && now_ns.saturating_sub(self.flooded_ns) < CALM_NS;
        self.mode = match (std::mem::replace(&mut self.mode, SocketMode::Lost), is_flooded) {
            (SocketMode::Watched(socket), true) => SocketMode::Polled(socket.into_std()?),
            (SocketMode::Polled(socket), false) => SocketMode::Watched(UdpSocket::from_std(socket)?),
            (same, _) => same,
        };
        match &self.mode {
            SocketMode::Watched(socket) => socket.readable().await,
            SocketMode::Polled(_) => {
                tokio::time::sleep(PAUSE).await;
                let elapsed_ms = now_ns.saturating_sub(self.looked_ns) / 1_000_000;
                (self.looked_ns, self.left) =
                    (now_ns, elapsed_ms.max(1).saturating_mul(TAKEN_PER_MS).min(TAKEN_MAX));
                Ok(())
            }
            SocketMode::Lost => Err(lost()),
        }
    }

    /// Sends a datagram.
    ///
    /// # Errors
    /// Those of the operating system; `WouldBlock` when the send buffer is full during a flood.
    pub async fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<usize> {
        let to = mapped_address(self.address, to);
        match &self.mode {
            SocketMode::Watched(socket) => socket.send_to(datagram, to).await,
            SocketMode::Polled(socket) => socket.send_to(datagram, to),
            SocketMode::Lost => Err(lost()),
        }
    }

    #[cfg(test)]
    fn is_polled(&self) -> bool {
        matches!(self.mode, SocketMode::Polled(_))
    }
}

fn lost() -> io::Error {
    io::Error::new(io::ErrorKind::NotConnected, "the gossip socket was lost in a flood")
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[tokio::test]
    async fn it_is_polled_in_a_flood_and_watched_after_it_and_takes_everything() {
        let mut outer = GossipSocket::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let peer = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (mut buf, here) = ([0u8; 8], outer.address());
        let mut now_ns = 5_000 * MS;
        for round in 0..3u8 {
            assert!(outer.try_recv(&mut buf).is_err_and(|e| e.kind() == io::ErrorKind::WouldBlock));
            peer.send_to(&[round], here).await.unwrap();
            let got = tokio::time::timeout(Duration::from_secs(10), async {
                loop {
                    outer.readable(now_ns).await.unwrap();
                    if let Ok((n, from)) = outer.try_recv(&mut buf) {
                        return (buf[..n].to_vec(), from);
                    }
                }
            });
            assert_eq!(got.await.unwrap(), (vec![round], peer.local_addr().unwrap()));
            assert_eq!(outer.is_polled(), round == 1, "round {round}");
            outer.send_to(&[round], peer.local_addr().unwrap()).await.unwrap();
            let (n, from) = peer.recv_from(&mut buf).await.unwrap();
            assert_eq!((&buf[..n], from), (&[round][..], here));
            match round {
                0 => (0..FLOOD).for_each(|_| outer.note_dropped(now_ns)),
                _ => now_ns += 2_000 * MS,
            }
        }
        // Occasional drops are no flood.
        for i in 0..2 * u64::from(FLOOD) {
            outer.note_dropped(now_ns + i * 2 * MS);
        }
        peer.send_to(b"x", here).await.unwrap();
        outer.readable(now_ns + 400 * MS).await.unwrap();
        assert!(!outer.is_polled());
    }
}
