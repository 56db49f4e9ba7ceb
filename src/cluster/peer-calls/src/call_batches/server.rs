//! Answers the calls of one stream, each as soon as it is done.
//!
//! The handlers run in the task of the stream, so they end with it. Responses that are ready together are one message.

use std::collections::HashMap;
use std::task::{Context, Poll};

use futures::future::{AbortHandle, BoxFuture, abortable};
use futures::stream::{self, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use koios_proto::peer as pb;
use tonic::{Status, Streaming};

use super::{CALLS_MAX, CallStreams};
use crate::registry::PeerCalls;
use crate::server::Replies;

/// Responses in one message.
const RESPONSES_MAX: usize = 32;

struct ServedStream {
    calls: PeerCalls,
    /// `None` when the caller has sent its last batch.
    batches: Option<Streaming<pb::CallBatch>>,
    running: FuturesUnordered<BoxFuture<'static, (u64, Option<Vec<u8>>)>>,
    aborts: HashMap<u64, AbortHandle>,
}

/// The responses to `batches`.
pub(crate) fn serve(calls: PeerCalls, batches: Streaming<pb::CallBatch>) -> Replies<pb::CallBatch> {
    let (running, aborts) = Default::default();
    let mut served = ServedStream { calls, batches: Some(batches), running, aborts };
    stream::poll_fn(move |cx| served.poll_reply(cx)).boxed()
}

impl ServedStream {
    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<pb::CallBatch, Status>>> {
        let mut reply = pb::CallBatch::default();
        while reply.dropped.is_empty()
            && let Some(batches) = &mut self.batches
            && let Poll::Ready(batch) = batches.poll_next_unpin(cx)
        {
            match batch.transpose()? {
                Some(batch) => self.start(batch, &mut reply.dropped),
                None => self.batches = None,
            }
        }
        while reply.calls.len() < RESPONSES_MAX
            && let Poll::Ready(Some((id, body))) = self.running.poll_next_unpin(cx)
        {
            self.aborts.remove(&id);
            match body {
                Some(body) => reply.calls.push(pb::BatchedCall { id, name: String::new(), body }),
                None => reply.dropped.push(id),
            }
        }
        if !reply.calls.is_empty() || !reply.dropped.is_empty() {
            Poll::Ready(Some(Ok(reply)))
        } else if self.batches.is_none() && self.running.is_empty() {
            Poll::Ready(None)
        } else {
            Poll::Pending
        }
    }

    /// Starts the calls of a batch. Those for which there is no room are added to `dropped`.
    fn start(&mut self, batch: pb::CallBatch, dropped: &mut Vec<u64>) {
        batch.dropped.iter().filter_map(|id| self.aborts.get(id)).for_each(AbortHandle::abort);
        for pb::BatchedCall { id, name, body } in batch.calls {
            if self.running.len() >= CALLS_MAX {
                dropped.push(id);
                continue;
            }
            let calls = self.calls.clone();
            let (answer, abort) = abortable(async move { calls.answer(&name, body).await.ok() });
            let is_small = |body: &Vec<u8>| body.len() <= CallStreams::RESPONSE_BYTES_MAX;
            self.running.push(answer.map(move |body| (id, body.ok().flatten().filter(is_small))).boxed());
            self.aborts.insert(id, abort);
        }
    }
}
