//! Sends small calls to peers, together with those that the same task makes at the same time.
//!
//! The stream to a peer stays open only while calls follow each other closely, because an open stream costs pings. After
//! a pause it ends with its first batch, which then costs as much as one usual call.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use koios_cluster::Member;
use koios_model::Clock;
use koios_proto::peer as pb;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tonic::Status;

use super::{CALLS_MAX, REQUEST_BYTES_MAX};
use crate::call::{Body, PeerCall};
use crate::channels::{ChannelPurpose, PEERS_MAX};
use crate::clients::{CallError, PeerClients};

/// A stream without calls for this long is closed.
const IDLE: Duration = Duration::from_millis(500);
/// An older stream takes no more calls, because credentials are checked only when a stream begins.
const AGE_MAX: Duration = Duration::from_secs(5);
/// Longer than any call: these have their own timeouts.
const STREAM_TIMEOUT: Duration = Duration::from_secs(3600);

/// The streams of small calls to all peers.
pub struct CallStreams {
    peers: Arc<PeerClients>,
    clock: Arc<dyn Clock>,
    net: Handle,
    /// The newest stream by address and generation of the peer.
    streams: Mutex<HashMap<(SocketAddr, u64), SharedStream>>,
}

type SharedStream = Arc<Mutex<CallStream>>;

#[derive(Default)]
struct CallStream {
    /// What is not sent yet.
    queued: pb::CallBatch,
    waiting: HashMap<u64, oneshot::Sender<Vec<u8>>>,
    last_id: u64,
    /// Times of the first and the last call, monotonic nanoseconds.
    opened_ns: u64,
    used_ns: u64,
    stays_open: bool,
    is_started: bool,
    /// It takes no more calls.
    is_closed: bool,
    /// Wakes the task that sends.
    sender: Option<Waker>,
}

impl CallStream {
    fn wake(&mut self) {
        if let Some(sender) = self.sender.take() {
            sender.wake();
        }
    }

    fn close(&mut self) {
        self.is_closed = true;
        self.wake();
    }

    fn poll_batch(&mut self, cx: &Context<'_>) -> Poll<Option<pb::CallBatch>> {
        if !self.queued.calls.is_empty() || !self.queued.dropped.is_empty() {
            self.is_closed |= !self.stays_open;
            return Poll::Ready(Some(std::mem::take(&mut self.queued)));
        }
        self.sender = Some(cx.waker().clone());
        if self.is_closed { Poll::Ready(None) } else { Poll::Pending }
    }

    fn deliver(&mut self, batch: pb::CallBatch) {
        for call in batch.calls {
            if let Some(caller) = self.waiting.remove(&call.id) {
                let _ = caller.send(call.body);
            }
        }
        for id in batch.dropped {
            self.waiting.remove(&id);
        }
    }

    /// Closes the stream if it is idle. Returns whether it was closed before and nobody waits for it.
    fn expire(&mut self, now_ns: u64) -> bool {
        let is_over = self.is_closed && self.waiting.is_empty();
        if self.waiting.is_empty() && Duration::from_nanos(now_ns.saturating_sub(self.used_ns)) >= IDLE {
            self.close();
        }
        is_over
    }
}

/// A call on a stream. Dropping it before the response ends the work of the peer.
struct PendingCall {
    stream: SharedStream,
    id: u64,
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        let mut stream = self.stream.lock();
        if stream.waiting.remove(&self.id).is_none() {
            return;
        }
        match stream.queued.calls.iter().position(|call| call.id == self.id) {
            Some(at) => drop(stream.queued.calls.remove(at)),
            None => {
                stream.queued.dropped.push(self.id);
                stream.wake();
            }
        }
    }
}

/// Ends the calls of a stream when its task ends, in whatever way.
struct EndOnDrop(SharedStream);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        let mut stream = self.0.lock();
        stream.close();
        stream.waiting.clear();
        stream.queued = pb::CallBatch::default();
    }
}

impl CallStreams {
    /// Largest response, bytes.
    pub const RESPONSE_BYTES_MAX: usize = 256 << 10;

    /// Without open streams. Their responses are read on `net`.
    pub fn new(peers: Arc<PeerClients>, clock: Arc<dyn Clock>, net: Handle) -> Self {
        Self { peers, clock, net, streams: Mutex::default() }
    }

    /// The runtime for calls that belong to no request.
    pub fn net(&self) -> &Handle {
        &self.net
    }

    /// Calls the handler of `C` on `node`. `None` means that the call has to be sent in the usual way; the handler may
    /// have run nevertheless.
    ///
    /// # Errors
    /// When the time is over, or the node cannot be reached.
    pub async fn call<C: PeerCall>(
        &self,
        node: &Member,
        request: &C::Request,
        timeout: Duration,
    ) -> Result<Option<C::Response>, CallError> {
        // Only a call of its own has a header for the trace.
        if koios_telemetry::requests::is_traced() {
            return Ok(None);
        }
        let work = async {
            let body = request.encode().ok().filter(|body| body.len() <= REQUEST_BYTES_MAX)?;
            let (call, response) = self.enqueue(node, C::NAME, body)?;
            // The other calls of this task join the batch meanwhile.
            tokio::task::yield_now().await;
            self.flush(node, &call.stream);
            <C::Response as Body>::decode(response.await.ok()?).ok()
        };
        self.peers.send_once(node, timeout, async { Ok(work.await) }).await
    }

    fn enqueue(
        &self,
        node: &Member,
        name: &str,
        body: Vec<u8>,
    ) -> Option<(PendingCall, oneshot::Receiver<Vec<u8>>)> {
        let (key, now_ns) = ((node.record.rpc, node.generation), self.clock.mono_ns());
        let since = |ns: u64| Duration::from_nanos(now_ns.saturating_sub(ns));
        let new = |stays_open| {
            Arc::new(Mutex::new(CallStream { opened_ns: now_ns, stays_open, ..CallStream::default() }))
        };
        let mut streams = self.streams.lock();
        if streams.len() >= PEERS_MAX && !streams.contains_key(&key) {
            streams.clear();
        }
        let newest = streams.entry(key).or_insert_with(|| new(false));
        loop {
            let shared = newest.clone();
            let mut stream = shared.lock();
            if stream.waiting.len() >= CALLS_MAX {
                return None;
            }
            if stream.is_closed || since(stream.opened_ns) > AGE_MAX {
                stream.close();
                *newest = new(since(stream.used_ns) < IDLE);
                continue;
            }
            let (id, (caller, response)) = (stream.last_id + 1, oneshot::channel());
            (stream.last_id, stream.used_ns) = (id, now_ns);
            // The first batch is counted when the stream is opened.
            let begins_batch = stream.is_started && stream.queued.calls.is_empty();
            self.peers.query_requests.fetch_add(u64::from(begins_batch), Ordering::Relaxed);
            stream.queued.calls.push(pb::BatchedCall { id, name: name.to_owned(), body });
            stream.waiting.insert(id, caller);
            return Some((PendingCall { stream: shared.clone(), id }, response));
        }
    }

    /// Has the queued calls sent. The first time, that starts the task of the stream, which ends when it is unused.
    fn flush(&self, node: &Member, shared: &SharedStream) {
        {
            let mut stream = shared.lock();
            if std::mem::replace(&mut stream.is_started, true) {
                if !stream.queued.calls.is_empty() {
                    stream.wake();
                }
                return;
            }
        }
        let (ending, queue, clock) = (EndOnDrop(shared.clone()), shared.clone(), self.clock.clone());
        let batches = futures::stream::poll_fn(move |cx| queue.lock().poll_batch(cx));
        let mut request = self.peers.sign(batches, STREAM_TIMEOUT);
        // The stream belongs to no single request.
        request.metadata_mut().remove(koios_telemetry::requests::REQUEST_ID_HEADER);
        let mut client = self.peers.client(node, ChannelPurpose::Queries);
        self.net.spawn(async move {
            let ending = ending;
            let read = async {
                let mut replies = client.call_batches(request).await?.into_inner();
                while let Some(batch) = replies.message().await? {
                    ending.0.lock().deliver(batch);
                }
                Ok::<_, Status>(())
            };
            let unused = async {
                let mut is_over = false;
                while !is_over {
                    tokio::time::sleep(IDLE).await;
                    is_over = ending.0.lock().expire(clock.mono_ns());
                }
            };
            tokio::select! {
                _ = read => {}
                () = unused => {}
            }
        });
    }
}
