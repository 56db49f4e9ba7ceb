//! `/api/v1/cluster/overview`: all that `/cluster` shows. It has the fields of `/api/v1/cluster`, for each node what that
//! has reported, and the fields of `koios_status::overview::Overview`.

use actix_web::{HttpRequest, HttpResponse, web};
use koios_model::ErrorCode;
use koios_status::StatusInput;
use koios_status::overview::events::{EventFilter, EventLevel, KINDS, TRANSFER_MAX};
use koios_status::overview::timeline::TimelineRequest;
use koios_status::overview::{Overview, OverviewRequest};
use serde::Serialize;
use serde_json::Value;

use super::coverage::number;
use super::{describe, with_own_state};
use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, success};
use crate::route_prefix::RoutePrefix;

/// Default number of events.
const EVENTS: i64 = 20;
/// Times and the length of the axis are limited to this many milliseconds, which is the year 2200.
const TIME_MAX: i64 = 230 * 365 * 86_400_000;

/// Answers GET, even if the node is not ready. A node that does not report is listed with the reason.
///
/// # Errors
/// `bad_data` for an invalid parameter; `not_found` if there is no such node.
pub async fn handle(
    state: web::Data<ApiState>,
    params: Params,
    request: HttpRequest,
) -> Result<HttpResponse, ApiError> {
    let (own, prefix) = (state.clone(), request.app_data::<RoutePrefix>().map(ToString::to_string));
    let json = with_overview(&state, read_request(&params)?, move |status, overview| {
        let mut data = with_own_state(&own, describe(status));
        if let Some(nodes) = data["nodes"].as_array_mut() {
            nodes.retain_mut(|node| {
                let details = node["name"].as_str().and_then(|name| overview.nodes.get(name));
                details.inspect(|details| add_fields(node, details)).is_some()
            });
        }
        add_fields(&mut data, overview);
        data["routePrefix"] = prefix.unwrap_or_default().trim_end_matches('/').into();
        data.to_string()
    });
    Ok(success(&json.await?, ResponseNotes::default()))
}

fn add_fields(to: &mut Value, from: &impl Serialize) {
    if let (Some(to), Ok(Value::Object(fields))) = (to.as_object_mut(), serde_json::to_value(from)) {
        to.extend(fields);
    }
}

/// Gets the reports of all nodes, and renders the overview on another thread.
///
/// # Errors
/// `not_found` if the request names a node that is no member.
pub async fn with_overview(
    state: &web::Data<ApiState>,
    request: OverviewRequest,
    render: impl FnOnce(&StatusInput<'_>, &Overview) -> String + Send + 'static,
) -> Result<String, ApiError> {
    if let Some(name) = request.node.as_ref().filter(|name| !state.querier.view().members.contains_key(*name))
    {
        let message = format!("the cluster has no node {name:?}; /cluster lists all nodes");
        return Err(ApiError { code: ErrorCode::NotFound, message });
    }
    // The round goes on if this client disconnects, because others wait for it too.
    let reports = state.net.spawn(state.node_reports.clone().reports()).await.unwrap_or_default();
    let state = state.clone();
    crate::tenants::compute(move || {
        koios_status::with_status_input(&state.querier, state.clock.now_ms(), |status| {
            let sites = koios_status::sites::SiteStatus::all(&state.querier.coordinator().endpoints);
            render(
                status,
                &Overview { sites, ..Overview::new(status, &reports, &state.node_reports.history, &request) },
            )
        })
    })
    .await
}

/// Reads the parameters that the page, the text and the JSON have in common.
///
/// # Errors
/// `bad_data` with the name of the parameter.
pub fn read_request(params: &Params) -> Result<OverviewRequest, ApiError> {
    let text = |name: &str| params.first(name).map(str::trim).filter(|text| !text.is_empty());
    let time = |name: &str| match text(name).map(|_| params.time(name, None)).transpose()? {
        Some(time) if !(0..=TIME_MAX).contains(&time) => {
            Err(invalid(name, "it is not between 1970 and 2199"))
        }
        time => Ok(time),
    };
    let range_ms = params.duration("range")?;
    if range_ms.is_some_and(|ms| !(1000..=TIME_MAX).contains(&ms)) {
        return Err(invalid("range", "it is not between 1s and 230y"));
    }
    let kinds = Vec::from_iter(
        text("kind").into_iter().flat_map(|list| list.split(',')).map(|k| k.trim().to_lowercase()),
    );
    if let Some(kind) = kinds.iter().find(|kind| !KINDS.contains(&kind.as_str())) {
        return Err(invalid("kind", &format!("{kind:?} is none of {}", KINDS.join(", "))));
    }
    let level = match text("level").map(str::to_lowercase).as_deref() {
        None | Some("routine") => EventLevel::Routine,
        Some("notice") => EventLevel::Notice,
        Some("problem") => EventLevel::Problem,
        Some(other) => {
            return Err(invalid("level", &format!("{other:?} is none of routine, notice, problem")));
        }
    };
    Ok(OverviewRequest {
        node: text("node").map(str::to_owned),
        timeline: TimelineRequest { range_ms, end: time("end")?, time: time("time")? },
        events: EventFilter {
            kinds,
            level,
            about: text("about").map(str::to_owned),
            words: text("words").unwrap_or_default().split_whitespace().map(str::to_lowercase).collect(),
            until: None,
            limit: number(params, "limit", EVENTS, TRANSFER_MAX as i64)? as usize,
        },
    })
}
