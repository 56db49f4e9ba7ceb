//! `/api/v1/notifications`: that the node starts or stops, or that its last reload failed.
//! `/api/v1/notifications/live` sends the same and each change as server-sent events.

use std::convert::Infallible;
use std::time::Duration;

use actix_web::web::Bytes;
use actix_web::{HttpResponse, web};
use koios_model::timestamp::rfc3339;
use serde_json::{Value, json};

use crate::api_state::{ApiState, Readiness};
use crate::codec::response::{ResponseNotes, event_stream, success};

/// The text of the cluster event from which the time of a failed reload is taken.
pub const RELOAD_FAILED_EVENT: &str = "configuration reload failed; the old configuration stays active";
const STOPPING: &str = "Koios is shutting down and handing over its work.";
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const CHECKS_PER_HEARTBEAT: usize = 60;

/// Text, and since when it holds in Unix milliseconds.
type Notification = (&'static str, i64);

fn active(state: &ApiState) -> Vec<Notification> {
    let mut all = match state.readiness() {
        Readiness::Starting => {
            vec![("Koios is starting and replaying the write-ahead log (WAL).", state.node_info.start_ms)]
        }
        Readiness::Ready => Vec::new(),
        Readiness::Stopping => vec![(STOPPING, state.clock.now_ms())],
    };
    let runtime = state.node.runtime();
    if !runtime.reload_ok {
        let events = state.events.events_since(0);
        let failure = events.iter().rfind(|event| event.details.what == RELOAD_FAILED_EVENT);
        all.push((
            "Configuration reload has failed.",
            failure.map_or(runtime.config_time_ms, |event| event.at_ms),
        ));
    }
    all
}

fn to_json((text, since_ms): Notification, active: bool) -> Value {
    json!({ "text": text, "date": rfc3339(since_ms), "active": active })
}

/// Answers GET, even if the node is not ready.
pub async fn handle(state: web::Data<ApiState>) -> HttpResponse {
    let data: Value = active(&state).into_iter().map(|one| to_json(one, true)).collect();
    success(&data.to_string(), ResponseNotes::default())
}

/// Answers GET with a stream, or with status 204 if there are too many; clients then poll.
pub async fn live(state: web::Data<ApiState>) -> HttpResponse {
    let Ok(permit) = state.pages.subscribers.clone().try_acquire_owned() else {
        return HttpResponse::NoContent().finish();
    };
    event_stream().streaming(futures::stream::unfold(
        (state, Vec::new(), permit),
        |(state, mut sent, permit)| async move {
            let text = next_events(&state, &mut sent).await?;
            Some((Ok::<_, Infallible>(Bytes::from(text)), (state, sent, permit)))
        },
    ))
}

/// `None` ends the stream, so that it does not delay a shutdown.
async fn next_events(state: &ApiState, sent: &mut Vec<Notification>) -> Option<String> {
    let has = |list: &[Notification], text: &str| list.iter().any(|one| one.0 == text);
    if has(sent, STOPPING) {
        return None;
    }
    for _ in 0..CHECKS_PER_HEARTBEAT {
        let current = active(state);
        let ended = sent
            .iter()
            .filter(|one| !has(&current, one.0))
            .map(|one| to_json((one.0, state.clock.now_ms()), false));
        let begun = current.iter().filter(|one| !has(sent, one.0)).map(|one| to_json(*one, true));
        let events: String = ended.chain(begun).map(|event| format!("data: {event}\n\n")).collect();
        if !events.is_empty() {
            *sent = current;
            return Some(events);
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    // Without an empty line, which some clients take for an event without data.
    Some(": keep-alive\n".to_owned())
}
