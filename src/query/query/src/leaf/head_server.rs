//! The gRPC side of `head_copies`: reads the steps of a call and sends the reply to each.

use std::sync::Arc;

use futures::{Stream, StreamExt, stream};
use koios_model::NoMemory;
use koios_peer_calls::protocol::overloaded_status;
use koios_proto::peer as pb;
use koios_scheduler::request_admission::RequestPermit;
use tonic::{Status, Streaming};
use tracing::Instrument;

use crate::leaf::head_copies::HeldCopies;
use crate::leaf::local_querier::LocalQuerier;
use crate::request::copies::{CopyAnswer, CopyReply, CopyStep};
use crate::request::copies_wire::frames;
use crate::request::pushdown::PushdownRequest;

/// A call between two steps.
struct Call {
    querier: LocalQuerier,
    request: Arc<PushdownRequest>,
    requests: Streaming<pb::HeadsRequest>,
    permit: RequestPermit,
    /// The first step, until it is done.
    first: Option<Vec<u8>>,
    held: Option<HeldCopies>,
}

/// Serves one call, whose first message has the request and the `first` step. The permit is held until a reply is sent,
/// and given up while the coordinator decides on the next step.
pub(crate) fn serve(
    querier: LocalQuerier,
    request: PushdownRequest,
    first: Vec<u8>,
    requests: Streaming<pb::HeadsRequest>,
    permit: RequestPermit,
) -> impl Stream<Item = Result<pb::HeadsReply, Status>> {
    let call = Call { querier, request: Arc::new(request), requests, permit, first: Some(first), held: None };
    // The steps come after the handler has returned.
    let span = tracing::Span::current();
    stream::try_unfold(call, move |call| call.next_reply().instrument(span.clone())).flat_map(|reply| {
        match reply {
            Ok(message) => {
                stream::iter(frames(message).map(|(frame, last)| pb::HeadsReply { frame, last }).map(Ok))
                    .left_stream()
            }
            Err(status) => stream::iter([Err(status)]).right_stream(),
        }
    })
}

impl Call {
    /// `None` when the call is over.
    async fn next_reply(mut self) -> Result<Option<(Vec<u8>, Self)>, Status> {
        let message = match self.first.take() {
            Some(first) => first,
            None if self.held.is_none() => return Ok(None),
            None => {
                let waited = self.permit.pause_during(receive(&mut self.requests, &self.querier)).await;
                let (permit, message) = waited.map_err(|why| overloaded_status(why.to_string()))?;
                self.permit = permit;
                match message? {
                    Some(Ok(message)) => message,
                    Some(Err(e)) => {
                        let reply = CopyReply { answer: CopyAnswer::NoMemory(e), moved: Vec::new() };
                        return Ok(Some((reply.encode(), Self { held: None, ..self })));
                    }
                    None => return Ok(None),
                }
            }
        };
        let step =
            CopyStep::decode(message).ok_or_else(|| Status::invalid_argument("a step is malformed"))?;
        let work = self.querier.answer(&self.request, self.held.take(), step, CopyReply::encode);
        let done = tokio::time::timeout(self.permit.time_left(), work).await;
        let (held, reply) = done.map_err(|_| Status::deadline_exceeded("the time of the request is over"))?;
        self.held = held;
        Ok(Some((reply, self)))
    }
}

/// The next step. `None` if the coordinator needs nothing more.
async fn receive(
    requests: &mut Streaming<pb::HeadsRequest>,
    querier: &LocalQuerier,
) -> Result<Option<Result<Vec<u8>, NoMemory>>, Status> {
    let (mut message, memory) = (Vec::new(), querier.memory.request());
    while let Some(pb::HeadsRequest { frame: data, last: is_last, .. }) = requests.message().await? {
        if let Err(e) = memory.add(data.len() as u64) {
            return Ok(Some(Err(e)));
        }
        message.extend_from_slice(&data);
        if message.len() as u64 > querier.limits.bytes_max {
            return Err(Status::resource_exhausted("a step is larger than koios.query.fragment_max_bytes"));
        }
        if is_last {
            return Ok(Some(Ok(message)));
        }
    }
    Ok(None)
}
