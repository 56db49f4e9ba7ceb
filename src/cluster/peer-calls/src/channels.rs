//! Connections to peers.
//!
//! Owns one connection for each peer and purpose, so that a failure of one does not affect another purpose, and the
//! time at which bytes last came from a peer over any of them. If nothing came for `PING_AFTER` while a call waits,
//! an HTTP/2 ping is sent; without any bytes within `PING_TIMEOUT` the connection is closed. This limits silence,
//! not the length of a response. Limits: 1 s to connect, messages of 16 MiB, 4,096 peers.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::cancelled_calls::may_cancel;
use crate::peer_connector::{ByteStream, Dialer, PeerConnector};
use koios_model::Clock;
use koios_proto::peer::peer_client::PeerClient;
use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::protocol::MESSAGE_BYTES_MAX;
use crate::tagged_stream::{StreamTag, TaggedStream};

const CONNECT: Duration = Duration::from_secs(1);
const PING_AFTER: Duration = Duration::from_secs(2);
/// On a slow link a ping waits behind data that is being sent.
const PING_TIMEOUT: Duration = Duration::from_secs(8);
/// The connection for typed calls is closed after this time without one, nanoseconds. Most peers get one rarely.
const CONTROL_IDLE_NS: u64 = 30_000_000_000;
pub(crate) const PEERS_MAX: usize = 4096;

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelPurpose {
    /// Fragments of queries.
    Queries,
    /// Copies of pushed samples and of scrapes.
    Writes,
    /// Typed calls.
    Control,
    /// Health calls.
    Health,
}

/// Connections to one peer.
#[derive(Default)]
struct PeerConnections {
    channels: [Option<Channel>; 4],
    /// `PeerConnector::revision` of the channels.
    revision: u64,
    /// When the last typed call began, monotonic nanoseconds.
    control_used_ns: u64,
    /// When bytes came last, monotonic nanoseconds.
    heard_ns: Arc<AtomicU64>,
}

/// Connections to all peers.
pub(crate) struct PeerChannels {
    clock: Arc<dyn Clock>,
    pub connector: Option<Arc<dyn PeerConnector>>,
    peers: Mutex<HashMap<SocketAddr, PeerConnections>>,
}

impl PeerChannels {
    /// Without open connections.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, connector: None, peers: Mutex::default() }
    }

    /// A client for a purpose. The connection is opened by the first call.
    pub fn client(&self, addr: SocketAddr, purpose: ChannelPurpose) -> PeerClient<Channel> {
        let mut peers = self.peers.lock();
        if peers.len() >= PEERS_MAX && !peers.contains_key(&addr) {
            peers.clear();
        }
        let peer = peers.entry(addr).or_default();
        let revision = self.connector.as_ref().map_or(0, |connector| connector.revision());
        if std::mem::replace(&mut peer.revision, revision) != revision {
            // Running calls keep their connections until they end.
            peer.channels = Default::default();
        }
        if purpose == ChannelPurpose::Control {
            peer.control_used_ns = self.clock.mono_ns();
        }
        let heard = &peer.heard_ns;
        let channel = peer.channels[purpose as usize].get_or_insert_with(|| self.open(addr, heard.clone()));
        PeerClient::new(channel.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Closes a connection: the next call for `purpose` opens a new one.
    pub fn renew(&self, addr: SocketAddr, purpose: ChannelPurpose) {
        if let Some(peer) = self.peers.lock().get_mut(&addr) {
            peer.channels[purpose as usize] = None;
        }
    }

    /// Closes the idle connections for typed calls. Running calls keep theirs until they end.
    pub fn close_idle(&self) {
        let now_ns = self.clock.mono_ns();
        for peer in self.peers.lock().values_mut() {
            if now_ns.saturating_sub(peer.control_used_ns) >= CONTROL_IDLE_NS {
                peer.channels[ChannelPurpose::Control as usize] = None;
            }
        }
    }

    /// Closes all connections to a peer. On an old one TCP would retry only after a pause as long as the silence so
    /// far.
    pub fn renew_all(&self, addr: SocketAddr) {
        self.peers.lock().remove(&addr);
    }

    /// Closes the connections to all peers. Running calls keep theirs until they end.
    pub fn clear(&self) {
        self.peers.lock().clear();
    }

    /// Whether any bytes came from a peer since a time in monotonic nanoseconds.
    pub fn received_since(&self, addr: SocketAddr, since_ns: u64) -> bool {
        self.peers.lock().get(&addr).is_some_and(|p| p.heard_ns.load(Ordering::Relaxed) > since_ns)
    }

    fn open(&self, address: SocketAddr, heard_ns: Arc<AtomicU64>) -> Channel {
        let uri = Uri::builder().scheme("http").authority(address.to_string()).path_and_query("/").build();
        let endpoint = may_cancel(Endpoint::from(uri.expect("BUG: a socket address is an authority")))
            .http2_keep_alive_interval(PING_AFTER)
            .keep_alive_timeout(PING_TIMEOUT);
        let clock = self.clock.clone();
        let track = move |stream| -> Box<dyn ByteStream> {
            Box::new(TaggedStream {
                stream,
                tag: LastHeard { clock: clock.clone(), heard_ns: heard_ns.clone() },
            })
        };
        Dialer { address, timeout: CONNECT, wrap: Arc::new(track) }.channel(&endpoint, self.connector.clone())
    }
}

/// Records when bytes came on a connection.
struct LastHeard {
    clock: Arc<dyn Clock>,
    heard_ns: Arc<AtomicU64>,
}

impl StreamTag for LastHeard {
    fn count(&self, received: usize, _sent: usize) {
        if received > 0 {
            self.heard_ns.store(self.clock.mono_ns(), Ordering::Relaxed);
        }
    }
}
