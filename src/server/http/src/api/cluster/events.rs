//! `/api/v1/cluster/events?after=` lists the recent events that this process saw. `overview` has those of the whole cluster.
//! `/api/v1/cluster/events/stream` sends new events as server-sent events.
//!
//! A stream starts after the event number in `Last-Event-ID` or `after`, or else with the next event. A
//! comment every 15 s keeps the connection open. The event log limits the number of streams. Further clients
//! get status 204 and can request the list instead.

use std::time::Duration;

use actix_web::web::Bytes;
use actix_web::{HttpRequest, HttpResponse, web};
use futures::{StreamExt, stream};
use koios_cluster::view::events::ClusterEvent;
use koios_model::timestamp::rfc3339;
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, event_stream, success};

const HEARTBEAT: Duration = Duration::from_secs(15);

/// Answers GET, even if the node is not ready.
///
/// # Errors
/// `bad_data` if `after` is not a number, or for `since`.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let since = after(&params)?.unwrap_or(0);
    let events: Value =
        state.events.events_since(since).iter().map(|e| event(e, &state.node_info.node)).collect();
    let data = json!({ "observer": state.node_info.node, "last": state.events.last_seq(), "events": events });
    Ok(success(&data.to_string(), ResponseNotes::default()))
}

/// Answers GET with a stream, even if the node is not ready.
///
/// # Errors
/// `bad_data` if `after` is not a number, or for `since`.
pub async fn live(
    state: web::Data<ApiState>,
    request: HttpRequest,
    params: Params,
) -> Result<HttpResponse, ApiError> {
    let resumed = request.headers().get("Last-Event-ID").and_then(|v| v.to_str().ok()?.parse().ok());
    let from = resumed.or(after(&params)?).unwrap_or_else(|| state.events.last_seq());
    let Some(reader) = state.events.read_from(from) else { return Ok(HttpResponse::NoContent().finish()) };
    let observer = state.node_info.node.clone();
    let opening = stream::once(async { Ok::<_, actix_web::Error>(Bytes::from("retry: 2000\n: open\n\n")) });
    let events = stream::unfold((reader, observer), |(mut reader, observer)| async move {
        let text = match tokio::time::timeout(HEARTBEAT, reader.next()).await {
            Err(_) => ": keep-alive\n\n".to_owned(),
            Ok(Some(events)) => events.iter().map(|e| frame(e, &observer)).collect(),
            Ok(None) => return None,
        };
        Some((Ok(Bytes::from(text)), (reader, observer)))
    });
    Ok(event_stream().streaming(opening.chain(events)))
}

fn after(params: &Params) -> Result<Option<u64>, ApiError> {
    // If it were ignored, a client that polls would get the same events again and again.
    if params.first("since").is_some() {
        return Err(invalid("since", "there is no such parameter. Write `after`"));
    }
    let Some(text) = params.first("after").filter(|text| !text.is_empty()) else { return Ok(None) };
    text.parse().map(Some).map_err(|_| invalid("after", &format!("{text:?} is not the number of an event")))
}

fn event(e: &ClusterEvent, observer: &str) -> Value {
    json!({
        "seq": e.seq,
        "at": rfc3339(e.at_ms),
        "observer": observer,
        "kind": e.details.kind.as_str(),
        "node": e.details.node,
        "what": e.details.what,
        "why": e.details.why,
    })
}

/// An event as server-sent event. JSON without line breaks fits into one `data` line.
fn frame(e: &ClusterEvent, observer: &str) -> String {
    format!("id: {}\ndata: {}\n\n", e.seq, event(e, observer))
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_cluster::view::events::{EventDetails, EventKind};

    #[test]
    fn a_frame_is_one_line_of_data_whatever_names_hold() {
        let details = EventDetails {
            kind: EventKind::Member,
            node: "a\nb".into(),
            what: "x\n\ny".into(),
            why: String::new(),
        };
        let text = frame(&ClusterEvent { seq: 7, at_ms: 0, details }, "o");
        assert!(text.starts_with("id: 7\ndata: {") && text.ends_with("}\n\n"));
        assert_eq!(text.lines().count(), 3, "{text}");
    }
}
