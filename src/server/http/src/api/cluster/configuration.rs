//! The field `configuration` of `/api/v1/cluster`: the source of this node's configuration, and the nodes
//! with a different one.

use koios_peer_calls::api_calls::Configurations;
use serde_json::Value;

use crate::api_state::ApiState;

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
