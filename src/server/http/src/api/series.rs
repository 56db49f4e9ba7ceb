//! `/api/v1/series`: the label sets of matching series.

use actix_web::{HttpResponse, web};
use koios_model::Labels;

use crate::api_state::ApiState;
use crate::codec::caller::RequestCaller;
use crate::codec::json::push_labels;
use crate::codec::params::{Params, invalid};
use crate::codec::query_result::PIECE;
use crate::codec::response::{ApiError, ResponseNotes, push_end, streamed};

/// Answers GET and POST.
///
/// # Errors
/// Those of Prometheus.
pub async fn handle(
    state: web::Data<ApiState>,
    params: Params,
    caller: RequestCaller,
) -> Result<HttpResponse, ApiError> {
    if params.all("match[]").next().is_none() {
        return Err(ApiError::bad_data("no match[] parameter provided".to_owned()));
    }
    let (request, limit) = super::metadata_request(&state, &params, |why| invalid("match[]", &why))?;
    // One more tells whether there are others.
    let (frontend, wanted) =
        (state.frontend.clone(), if limit > 0 { limit.saturating_add(1) } else { usize::MAX });
    let (mut series, gaps) =
        state.run_query(async move { frontend.series(request, wanted, caller.0).await }).await?;
    let mut notes = ResponseNotes::default().with_missing_ranges(&gaps);
    if limit > 0 && series.len() > limit {
        series.truncate(limit);
        notes = notes.with_truncation();
    }
    Ok(streamed(pieces(series, notes)))
}

fn pieces(series: Vec<Labels>, notes: ResponseNotes) -> impl Iterator<Item = Vec<u8>> {
    let (mut series, mut notes) = (series.into_iter().enumerate(), Some(notes));
    let mut text = r#"{"status":"success","data":["#.to_owned();
    std::iter::from_fn(move || {
        for (at, labels) in series.by_ref() {
            text.extend((at > 0).then_some(','));
            push_labels(&mut text, &labels);
            if text.len() >= PIECE {
                let next = String::with_capacity(text.capacity());
                return Some(std::mem::replace(&mut text, next).into_bytes());
            }
        }
        let notes = notes.take()?;
        text.push(']');
        push_end(&mut text, notes);
        Some(std::mem::take(&mut text).into_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::json::push_list;
    use crate::codec::response::success_body;

    #[test]
    fn the_pieces_are_one_response() {
        let notes = || ResponseNotes::default().with_truncation();
        for count in 0..6 {
            let series = vec![Labels::from_pairs([("a", "x".repeat(PIECE / 2).as_str())]); count];
            let mut data = String::new();
            push_list(&mut data, &series, push_labels);
            let got = Vec::from_iter(pieces(series, notes()));
            assert!(got.len() == count / 2 + 1 && got.concat() == success_body(&data, notes()).as_bytes());
        }
    }
}
