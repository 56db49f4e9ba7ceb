//! Chitchat's transport with encryption.
//!
//! One forged datagram can end chitchat's own UDP task, so chitchat never listens on a real network. The crate does not
//! export its codec. Therefore a private pair of its own sockets on loopback converts messages to bytes and back, and
//! the bytes travel in encrypted frames (`gossip_frame`). Everything that fails authentication is counted and dropped
//! before the crate sees it.
//!
//! Invariant: `recv` may be cancelled at any await, and is cancelled in every round. The message that is being
//! converted is stored in the socket, together with its deadline. A codec that lost a message is replaced, because its
//! late output would be taken for the result of the next message.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use chitchat::ChitchatEnvelope;
use chitchat::transport::{RecvOutcome, SendOutcome, Socket, Transport, UdpSocket as CodecSocket};
use koios_model::Clock;
use parking_lot::Mutex;
use tokio::net::UdpSocket;

use crate::gossip::gossip_frame::{FRAME_BYTES_MAX, FrameReassembler, FrameRejected, seal};
use crate::gossip::gossip_socket::GossipSocket;
use crate::gossip::key_ring::KeyRing;

/// Time limit of the codec for one message.
const CODEC_TIMEOUT: Duration = Duration::from_millis(250);
/// After this many dropped datagrams the task yields to other tasks of its thread.
const FAIR: u32 = 128;
const LOOPBACK: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
const DATAGRAM_BYTES_MAX: usize = 65_536;

/// Counters of sent, received and dropped frames.
#[derive(Debug, Default)]
pub struct TransportStats {
    /// Frames sent.
    pub sent: AtomicU64,
    /// Bytes of sent frames, including encryption overhead.
    pub sent_bytes: AtomicU64,
    /// Frames decrypted.
    pub received: AtomicU64,
    /// Datagrams dropped before they reached chitchat.
    pub rejected: AtomicU64,
    /// Addresses of nodes that gossip to this one from another cluster with the same name.
    strangers: Mutex<BTreeSet<SocketAddr>>,
    filter: Mutex<AddressFilter>,
}

/// With whom a node gossips, of those that have its keys.
#[derive(Debug, Default)]
pub struct AddressFilter {
    /// `None` for all.
    pub only: Option<BTreeSet<SocketAddr>>,
    /// Not with these.
    pub except: BTreeSet<SocketAddr>,
}

/// Maximum number of such addresses.
const STRANGERS_MAX: usize = 16;

impl TransportStats {
    /// Takes the addresses from which another cluster with this one's name has gossiped since the last call.
    pub fn take_strangers(&self) -> BTreeSet<SocketAddr> {
        std::mem::take(&mut *self.strangers.lock())
    }

    /// Drops the frames to and from other addresses from now on.
    pub fn set_filter(&self, filter: AddressFilter) {
        *self.filter.lock() = filter;
    }

    fn admits(&self, address: SocketAddr) -> bool {
        let (filter, address) =
            (self.filter.lock(), SocketAddr::new(address.ip().to_canonical(), address.port()));
        !filter.except.contains(&address) && filter.only.as_ref().is_none_or(|only| only.contains(&address))
    }

    fn note_stranger(&self, from: SocketAddr) {
        let mut strangers = self.strangers.lock();
        if strangers.len() < STRANGERS_MAX {
            strangers.insert(from);
        }
    }
}

/// Decides whether a frame to this receiver is lost. Simulates packet loss and partitions in tests.
pub type PacketDropRule = Arc<dyn Fn(SocketAddr) -> bool + Send + Sync>;

/// Opens encrypted sockets for chitchat.
pub struct SealedTransport {
    ring: Arc<KeyRing>,
    clock: Arc<dyn Clock>,
    stats: Arc<TransportStats>,
    packet_drop: Option<PacketDropRule>,
}

impl SealedTransport {
    /// A transport that encrypts with the keys of `ring`.
    pub fn new(ring: Arc<KeyRing>, clock: Arc<dyn Clock>, stats: Arc<TransportStats>) -> Self {
        Self { ring, clock, stats, packet_drop: None }
    }

    /// The same transport with simulated packet loss.
    pub fn with_packet_drop(self, packet_drop: Option<PacketDropRule>) -> Self {
        Self { packet_drop, ..self }
    }
}

#[async_trait]
impl Transport for SealedTransport {
    async fn open(&self, listen_addr: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let outer = GossipSocket::bind(listen_addr).await?;
        let (codec, bridge) = codec().await?;
        Ok(Box::new(SealedSocket {
            ring: self.ring.clone(),
            clock: self.clock.clone(),
            stats: self.stats.clone(),
            packet_drop: self.packet_drop.clone(),
            bridge_addr: bridge.local_addr()?,
            outer,
            codec,
            bridge,
            reassembler: FrameReassembler::default(),
            next_id: 0,
            dropped: 0,
            encoded: vec![0; DATAGRAM_BYTES_MAX],
            pending: None,
        }))
    }
}

/// Chitchat's codec socket and the local socket that talks to it.
async fn codec() -> anyhow::Result<(CodecSocket, UdpSocket)> {
    let codec = CodecSocket::open(LOOPBACK).await?;
    let bridge = UdpSocket::bind(LOOPBACK).await?;
    bridge.connect(codec.local_addr()?).await?;
    Ok((codec, bridge))
}

struct SealedSocket {
    ring: Arc<KeyRing>,
    clock: Arc<dyn Clock>,
    stats: Arc<TransportStats>,
    packet_drop: Option<PacketDropRule>,
    outer: GossipSocket,
    codec: CodecSocket,
    bridge: UdpSocket,
    bridge_addr: SocketAddr,
    reassembler: FrameReassembler,
    next_id: u64,
    /// Datagrams dropped so far; decides when to yield.
    dropped: u32,
    /// Output of the codec for the current message.
    encoded: Vec<u8>,
    pending: Option<CodecMessage>,
}

/// A received message while the codec converts it.
struct CodecMessage {
    from: SocketAddr,
    message: Vec<u8>,
    handed_over: bool,
    until_ns: u64,
}

impl SealedSocket {
    fn admits(&self, peer: SocketAddr) -> bool {
        self.ring.admits(peer.ip()) && self.stats.admits(peer)
    }

    /// Replaces the codec. With the old one, every later message could be attributed to the wrong peer.
    async fn renew_codec(&mut self) -> anyhow::Result<()> {
        self.pending = None;
        let (codec, bridge) = codec().await?;
        self.bridge_addr = bridge.local_addr()?;
        (self.codec, self.bridge) = (codec, bridge);
        Ok(())
    }

    /// Waits for a complete, authenticated message. Reads datagrams without yielding until there are none.
    async fn next_message(&mut self) -> anyhow::Result<CodecMessage> {
        let mut buf = [0u8; FRAME_BYTES_MAX + 1];
        loop {
            let (len, from) = match self.outer.try_recv(&mut buf) {
                Ok(ok) => ok,
                Err(e) if e.kind() == std::io::ErrorKind::WouldBlock => {
                    self.outer.readable(self.clock.mono_ns()).await?;
                    continue;
                }
                Err(e) if transient(&e) => continue,
                Err(e) => return Err(e.into()),
            };
            let (now_ms, mono_ns) = (self.clock.now_ms(), self.clock.mono_ns());
            let accepted = if self.admits(from) {
                self.reassembler.accept(&self.ring, from, &buf[..len], now_ms, mono_ns)
            } else {
                Err(FrameRejected::NotAFrame)
            };
            koios_model::failpoint::panic_point("gossip receive");
            match accepted {
                Ok(whole) => {
                    self.stats.received.fetch_add(1, Ordering::Relaxed);
                    let Some(message) = whole else { continue };
                    let until_ns = self.clock.mono_ns() + CODEC_TIMEOUT.as_nanos() as u64;
                    return Ok(CodecMessage { from, message, handed_over: false, until_ns });
                }
                Err(why) => {
                    if why == FrameRejected::OtherCluster {
                        self.stats.note_stranger(from);
                    }
                    self.stats.rejected.fetch_add(1, Ordering::Relaxed);
                    self.outer.note_dropped(mono_ns);
                    self.dropped = self.dropped.wrapping_add(1);
                    if self.dropped.is_multiple_of(FAIR) {
                        tokio::task::yield_now().await;
                    }
                }
            }
        }
    }
}

fn transient(e: &std::io::Error) -> bool {
    use std::io::ErrorKind;
    matches!(
        e.kind(),
        ErrorKind::ConnectionRefused
            | ErrorKind::ConnectionReset
            | ErrorKind::OutOfMemory
            | ErrorKind::Interrupted
    )
}

#[async_trait]
impl Socket for SealedSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        Ok(self.outer.address())
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> anyhow::Result<SendOutcome> {
        self.codec.send(self.bridge_addr, envelope).await?;
        let Ok(encoded) = tokio::time::timeout(CODEC_TIMEOUT, self.bridge.recv(&mut self.encoded)).await
        else {
            return Ok(SendOutcome { num_bytes_sent: 0 });
        };
        let len = encoded?;
        self.next_id += 1;
        let mut num_bytes_sent = 0;
        for frame in
            seal(&self.ring, &self.encoded[..len], self.next_id, self.clock.now_ms()).unwrap_or_default()
        {
            if !self.admits(to) || self.packet_drop.as_ref().is_some_and(|loses| loses(to)) {
                continue;
            }
            // A peer that is gone answers with ICMP errors; gossip tolerates lost datagrams.
            if self.outer.send_to(&frame, to).await.is_ok() {
                num_bytes_sent += frame.len();
                self.stats.sent.fetch_add(1, Ordering::Relaxed);
                self.stats.sent_bytes.fetch_add(frame.len() as u64, Ordering::Relaxed);
            }
        }
        Ok(SendOutcome { num_bytes_sent })
    }

    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        loop {
            if self.pending.is_none() {
                self.pending = Some(self.next_message().await?);
            }
            let Some(pending) = &mut self.pending else { continue };
            if !pending.handed_over {
                self.bridge.send(&pending.message).await?;
                pending.handed_over = true;
            }
            let left = Duration::from_nanos(pending.until_ns.saturating_sub(self.clock.mono_ns()));
            match tokio::time::timeout(left, self.codec.recv()).await {
                Ok(Ok(outcome)) if outcome.from_addr == self.bridge_addr => {
                    let Some(CodecMessage { from, message, .. }) = self.pending.take() else { continue };
                    let num_bytes_received = message.len();
                    return Ok(RecvOutcome {
                        from_addr: from,
                        num_bytes_received,
                        envelope: outcome.envelope,
                    });
                }
                // Another local process wrote to the codec's port. Ignore datagrams that are not from our own socket.
                Ok(Ok(_)) => {
                    self.stats.rejected.fetch_add(1, Ordering::Relaxed);
                }
                Ok(Err(e)) => return Err(e),
                Err(_) => self.renew_codec().await?,
            }
        }
    }
}
