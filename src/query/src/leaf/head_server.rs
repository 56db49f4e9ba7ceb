//! The gRPC side of `head_copies`: sends the copies that the head has, then the rows and chunks that the coordinator
//! chose.

use futures::{Stream, StreamExt, stream};
use koios_proto::peer as pb;
use tonic::{Status, Streaming};

use crate::leaf::head_copies::HeldSeries;
use crate::leaf::local_querier::LocalQuerier;
use crate::leaf::query_server::{row_batches, series_batches};
use crate::request::copies_pb::copies_to_pb;
use crate::request::pushdown::{CopyBits, CopyChoice, PushdownRequest};
use crate::request::status::status;
use koios_peer::protocol::overloaded_status;
use koios_scheduler::request_admission::RequestPermit;

type Replies = Vec<Result<pb::HeadsReply, Status>>;

/// Serves one call; its first message was read already. The permit is given up while the coordinator chooses.
pub(crate) async fn serve(
    local_querier: LocalQuerier,
    part: PushdownRequest,
    mut requests: Streaming<pb::HeadsRequest>,
    permit: RequestPermit,
) -> Result<impl Stream<Item = Result<pb::HeadsReply, Status>>, Status> {
    let held = local_querier.find_copies(&part).await.map_err(|e| status(&e))?;
    let copies = match &held {
        Ok(held) => copies_to_pb(&held.copies),
        Err(why) => vec![pb::SeriesCopies { declined: why.clone(), ..Default::default() }],
    };
    let copies = copies.into_iter().map(|c| Ok(pb::HeadsReply { copies: Some(c), ..Default::default() }));
    let answer = async move {
        let Ok(held) = held else { return (Vec::new(), None) };
        let (permit, message) = match permit.pause_during(requests.message()).await {
            Ok(resumed) => resumed,
            Err(why) => return (vec![Err(overloaded_status(why.to_string()))], None),
        };
        let choice = match message {
            Ok(Some(pb::HeadsRequest { choice: Some(c), .. })) => c,
            Ok(_) => return (Vec::new(), None),
            Err(e) => return (vec![Err(e)], None),
        };
        let choice = CopyChoice { evaluate: CopyBits(choice.evaluate), send: CopyBits(choice.send) };
        match tokio::time::timeout(permit.time_left(), chosen(&local_querier, &part, held, choice)).await {
            Ok(replies) => (replies, Some(permit)),
            Err(_) => (vec![Err(Status::deadline_exceeded("the time of the request is over"))], None),
        }
    };
    // The permit is held until everything is sent.
    let answer = stream::once(answer).flat_map(|(replies, permit)| {
        stream::iter(replies).map(move |reply| {
            let _held = &permit;
            reply
        })
    });
    Ok(stream::iter(copies).chain(answer))
}

/// The rows and chunks of the chosen copies.
async fn chosen(
    local_querier: &LocalQuerier,
    part: &PushdownRequest,
    held: HeldSeries,
    choice: CopyChoice,
) -> Replies {
    match local_querier.answer(part, held, choice).await {
        Ok((evaluated, series)) => {
            let series = series_batches(series).map(|series| pb::HeadsReply { series, ..Default::default() });
            let rows = row_batches(evaluated).map(|r| pb::HeadsReply {
                rows: r.rows,
                end: r.end,
                ..Default::default()
            });
            series.chain(rows).map(Ok).collect()
        }
        Err(e) => vec![Err(status(&e))],
    }
}
