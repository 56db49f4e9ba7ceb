//! The calls with which nodes exchange and compare their configurations.

use std::sync::Arc;

use koios_peer_calls::api_calls::Configurations;
use koios_peer_calls::{CallRefusal, PeerCalls, Raw, Report};
use serde::{Deserialize, Serialize};

use super::NodeConfiguration;
use super::differences::ConfigurationSummary;

koios_peer_calls::peer_call! {
    /// The configuration of a node. `content::read_answer` reads the response.
    pub FetchConfiguration = Read("configuration", FetchRequest) -> Raw;
    /// The digests of the parts of a node's configuration, without their content.
    pub ConfigurationState = Read("configuration_state", ()) -> ConfigurationSummary;
}

/// The request of `FetchConfiguration`.
#[derive(Serialize, Deserialize)]
pub struct FetchRequest {
    /// Unique for each request, so that an old response cannot be replayed.
    pub question: String,
    /// The revision that the caller has.
    pub have: String,
}

/// The revision that a node would send in answer to `FetchConfiguration`.
#[derive(Serialize, Deserialize)]
pub struct OfferedRevision(pub String);

impl Report for OfferedRevision {
    const NAME: &'static str = "configuration";
}

pub(super) fn register(calls: &PeerCalls, configuration: &Arc<NodeConfiguration>) {
    let own = configuration.clone();
    calls.register_blocking::<FetchConfiguration>(move |request| {
        let offer = own.state.lock().offer.clone();
        let response = offer.and_then(|offer| offer.answer(&own.ring, &request.question, &request.have));
        Raw::json(&response.ok_or(CallRefusal::NoAnswer)?)
    });
    let own = configuration.clone();
    calls.register_blocking::<ConfigurationState>(move |()| Ok(own.state.lock().summary()));
    let own = configuration.clone();
    calls.register_blocking::<Configurations>(move |()| Raw::json(&own.compared()));
}
