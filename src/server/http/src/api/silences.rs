//! Silences for the alerts page. `/api/v1/alertmanagers/recipients` says which labels an alert has at which
//! Alertmanager, and `/api/v1/alertmanagers/silenced` which alerts are silenced.
//! `/api/v1/admin/silences` creates a silence; it is an admin route because it uses the node's credentials.

use std::collections::BTreeMap;

use actix_web::{HttpResponse, web};
use koios_model::Labels;
use koios_notifier::{Recipients, Silence};
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, success};
use crate::tenants::compute;

const DURATION_MAX_MS: i64 = 10 * 365 * 86_400_000;

fn recipients_of(state: &ApiState, params: &Params) -> Result<Vec<Recipients>, ApiError> {
    let labels = params.label_set()?;
    Ok(state
        .pages
        .notifier
        .recipients(&Labels::from_pairs(labels.iter().map(|(n, v)| (n.as_str(), v.as_str())))))
}

/// Answers GET and POST.
///
/// # Errors
/// `bad_data` if `labels` is not a JSON object of strings.
pub async fn recipients(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let mut data = Vec::new();
    for set in recipients_of(&state, &params)? {
        let labels: Value = set.labels.iter().collect();
        data.extend(set.urls.iter().map(|url| json!({ "url": url, "labels": labels })));
    }
    Ok(success(&Value::from(data).to_string(), ResponseNotes::default()))
}

/// Answers GET with the alerts that are silenced wherever they are sent. A warning names Alertmanagers that do not answer.
///
/// # Errors
/// Those of `/api/v1/alerts`.
pub async fn silenced(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let ((alerts, _), notifier) =
        (super::rules::fetch_alerts(&state, &params).await?, state.pages.notifier.clone());
    let alerts = compute(move || {
        Vec::from_iter(
            alerts.into_iter().map(|alert| (alert.labels.clone(), notifier.recipients(&alert.labels))),
        )
    });
    let alerts = alerts.await?;
    let ask = async move {
        let sets =
            BTreeMap::from_iter(alerts.iter().flat_map(|(_, sets)| sets).map(|set| (set.urls.clone(), set)));
        let answers =
            futures::future::join_all(Vec::from_iter(sets.values().map(|set| set.active_silences()))).await;
        let silences = BTreeMap::from_iter(sets.into_keys().zip(answers));
        (alerts, silences)
    };
    let (alerts, silences) = state.on_network(ask).await?;
    let warnings = silences.values().filter_map(|answer| Some(answer.as_ref().err()?.to_string())).collect();
    let data = compute(move || {
        let silence_at =
            |set: &Recipients| silences[&set.urls].iter().flatten().find(|one| one.matches(&set.labels));
        let entry = |(labels, sets): &(Labels, Vec<Recipients>)| {
            let first = *sets.iter().map(silence_at).collect::<Option<Vec<_>>>()?.first()?;
            Some(
                json!({ "labels": labels, "url": first.url, "silenceID": first.id, "endsAt": first.ends_at }),
            )
        };
        Value::from_iter(alerts.iter().filter_map(entry)).to_string()
    });
    Ok(success(&data.await?, ResponseNotes::of(warnings)))
}

/// Answers POST. If only some sets of Alertmanagers take the silence, warnings name the others.
///
/// # Errors
/// `bad_data` for a missing parameter; `unavailable` if admin routes are off or no Alertmanager takes the silence.
pub async fn create(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    if !state.admin {
        return Err(ApiError::unavailable("admin APIs disabled".to_owned()));
    }
    let duration_ms = params.duration("duration")?.filter(|ms| (1..=DURATION_MAX_MS).contains(ms));
    let duration_ms =
        duration_ms.ok_or_else(|| invalid("duration", "give one such as 2h, of at most 10y"))?;
    let starts_at_ms = state.clock.now_ms();
    let silence = Silence {
        ignored_labels: params.all("ignore[]").map(str::to_owned).collect(),
        starts_at_ms,
        ends_at_ms: starts_at_ms + duration_ms,
        created_by: params.required("createdBy")?.to_owned(),
        comment: params.required("comment")?.to_owned(),
    };
    let sets = recipients_of(&state, &params)?;
    if sets.is_empty() {
        return Err(ApiError::bad_data(
            "no Alertmanager gets this alert; see `alerting` in the configuration".into(),
        ));
    }
    let all = async move { futures::future::join_all(sets.iter().map(|set| set.silence(&silence))).await };
    let (mut created, mut notes) = (Vec::new(), ResponseNotes::default());
    for outcome in state.on_network(all).await? {
        match outcome {
            Ok((url, id)) => created.push(json!({ "url": url, "silenceID": id })),
            Err(why) => notes.warnings.push(why.to_string()),
        }
    }
    if created.is_empty() {
        return Err(ApiError::unavailable(notes.warnings.join("; ")));
    }
    Ok(success(&Value::from(created).to_string(), notes))
}
