//! The field `configuration` of `/api/v1/cluster`: the source of this node's configuration, and the nodes
//! with a different one. `/api/v1/cluster/config-differences` has the parts that differ.

use std::collections::{BTreeMap, BTreeSet};

use actix_web::{HttpResponse, web};
use koios_peer_calls::api_calls::{ConfigurationParts, Configurations, SECRETS_OF};
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Answers GET with each part that differs, and the nodes of each of its versions.
///
/// # Errors
/// `internal` if the task panicked.
pub async fn differences(state: web::Data<ApiState>) -> Result<HttpResponse, ApiError> {
    let resources = state.api_resources();
    let (nodes, mut warnings) =
        state.on_network(async move { resources.reports::<ConfigurationParts, _>(&(), Ok).await }).await?;
    let view = state.querier.view();
    let absent = view.peers().filter(|peer| !peer.has_left() && !peer.can_answer());
    warnings.extend(absent.map(|m| format!("node {} is not compared: it is {}", m.name, m.shown_state())));
    let difference = |part: &String| {
        let mut versions: BTreeMap<Option<&String>, Vec<&String>> = BTreeMap::new();
        nodes.iter().for_each(|(node, parts)| versions.entry(parts.get(part)).or_default().push(node));
        let mut versions = Vec::from_iter(versions);
        versions.sort_by(|a, b| a.1.cmp(&b.1));
        let version = |((text, nodes), number): (&(Option<&String>, _), usize)| {
            let hidden = text.filter(|_| part.starts_with(SECRETS_OF)).map(|_| format!("secret {number}"));
            json!({ "nodes": nodes, "value": hidden.as_ref().or(*text) })
        };
        (versions.len() > 1).then(
            || json!({ "part": part, "versions": Value::from_iter(versions.iter().zip(1..).map(version)) }),
        )
    };
    let names = BTreeSet::from_iter(nodes.iter().flat_map(|(_, parts)| parts.keys()));
    let data = Value::from_iter(names.into_iter().filter_map(difference));
    Ok(success(&data.to_string(), ResponseNotes::of(warnings)))
}

/// The report of the node: `{"source","from","digest","others":[…],"lines":[…],…}`.
pub fn of(state: &ApiState) -> Value {
    state.own_report::<Configurations>().unwrap_or_default()
}

/// Lines for the page `/cluster`: the source of the configuration, then further messages.
pub fn lines(reported: &Value) -> Vec<String> {
    let from = reported["from"].as_str().map(str::to_owned);
    let further = reported["lines"].as_array().into_iter().flatten().filter_map(|l| l.as_str());
    from.into_iter().chain(further.map(str::to_owned)).collect()
}
