//! `/api/v1/cluster/coverage?hours=&columns=`: for which time ranges data is complete, has only one copy or
//! may be missing, with the reasons.

use actix_web::{HttpResponse, web};
use koios_model::timestamp::rfc3339;
use koios_status::coverage::{COLUMNS_MAX, compute};
use serde_json::{Value, json};

use super::{HOUR_MS, HOURS};
use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Maximum time range, hours (ten years).
const HOURS_MAX: i64 = 10 * 366 * 24;
const COLUMNS: i64 = 96;

/// Answers GET.
///
/// # Errors
/// `bad_data` if a number is out of range.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let hours = number(&params, "hours", HOURS, HOURS_MAX)?;
    let columns = number(&params, "columns", COLUMNS, COLUMNS_MAX as i64)?;
    let c = koios_status::with_status_input(&state.querier, state.clock.now_ms(), |f| {
        compute(f, hours * HOUR_MS, columns as usize)
    });
    let column = |c: &koios_status::CoverageInterval| json!({ "from": c.from, "until": c.until, "cover": c.cover.as_str() });
    let data = json!({
        "observer": state.node_info.node,
        "hours": hours,
        "timeline": c.columns.iter().map(|c| c.cover.glyph()).collect::<String>(),
        "columns": c.columns.iter().map(column).collect::<Value>(),
        "problems": c.weak.iter().map(|w| json!({
            "from": rfc3339(w.from),
            "until": rfc3339(w.until),
            "cover": w.cover.as_str(),
            "cause": w.cause,
        })).collect::<Value>(),
    });
    Ok(success(&data.to_string(), ResponseNotes::default()))
}

/// Reads a parameter that is a whole number from 1 to `most`.
///
/// # Errors
/// `bad_data` for anything else.
pub fn number(params: &Params, name: &str, default: i64, most: i64) -> Result<i64, ApiError> {
    let Some(text) = params.first(name).filter(|t| !t.is_empty()) else { return Ok(default) };
    let read = text.parse::<i64>().ok().filter(|n| (1..=most).contains(n));
    read.ok_or_else(|| invalid(name, &format!("{text:?} is not a whole number from 1 to {most}")))
}
