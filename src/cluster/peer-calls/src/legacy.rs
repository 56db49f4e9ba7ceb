//! Calls in the form of version 0.1.0, which has the methods `Report` and `Act` instead of `Call`.
//!
//! This file and both methods can go with the first version that need not share a cluster with 0.1.0.
//!
//! The JSON of each request and response is the same in both forms; only the wrapping differs. A call in `REPORTS` has
//! the kind `Read` (`frontend`: `Query`). A call in `ACTIONS` has the kind `Action` and the response `()`. Calls that are
//! added later do not belong here.

use koios_proto::peer as pb;
use koios_proto::peer::peer_client::PeerClient;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::call::{CallRefusal, first_line_len};
use crate::clients::PeerClients;
use crate::registry::PeerCalls;

/// The request of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Arguments {
    /// `()`, or a request that the old form leaves out.
    None,
    /// A serde type.
    Json,
    /// A `WithData`.
    WithData,
}

/// Sent as `Report` with the kind `name` or `name {…}`.
const REPORTS: &[(&str, Arguments)] = &[
    ("health", Arguments::None),
    ("frontend", Arguments::Json),
    // Membership and departure.
    ("members", Arguments::None),
    ("record", Arguments::None),
    ("lost", Arguments::Json),
    ("vote", Arguments::Json),
    ("copy", Arguments::Json),
    ("holdings", Arguments::Json),
    ("deletions", Arguments::Json),
    ("deletion_check", Arguments::Json),
    // Service discovery.
    ("source", Arguments::Json),
    ("kubernetes", Arguments::Json),
    ("known_targets", Arguments::Json),
    // Rules, configuration, tenants, blocks and a node's own metrics.
    ("rule_groups", Arguments::Json),
    ("rule_status", Arguments::Json),
    ("configuration", Arguments::Json),
    ("configuration_state", Arguments::None),
    ("tenant_samples", Arguments::None),
    ("loaded", Arguments::Json),
    ("metrics", Arguments::None),
    // Declared in `api_calls`.
    ("targets", Arguments::None),
    ("slots", Arguments::None),
    ("known", Arguments::Json),
    ("relabel_steps", Arguments::Json),
    ("job_settings", Arguments::Json),
    ("target_metadata", Arguments::Json),
    ("metadata", Arguments::Json),
    ("exemplars", Arguments::Json),
    ("tsdb", Arguments::Json),
    ("alertmanagers", Arguments::None),
    ("configurations", Arguments::None),
    ("security", Arguments::None),
    ("jobs", Arguments::None),
];

/// Sent as `Act` with the body `{"name":…}`. The request of the call is the value in that object. Data follows after a
/// line break.
const ACTIONS: &[(&str, Arguments)] = &[
    ("copy_part", Arguments::WithData),
    ("copy_end", Arguments::Json),
    ("copy_alone", Arguments::Json),
    ("settle_writes", Arguments::None),
    ("delete", Arguments::Json),
    ("reload_tombstones", Arguments::None),
    ("stored_rules", Arguments::Json),
    ("covered", Arguments::Json),
    ("offered", Arguments::Json),
    ("taken", Arguments::Json),
    // Declared in `api_calls`.
    ("clean_tombstones", Arguments::None),
];

/// `()` as JSON.
const NOTHING: &[u8] = b"null";

/// A call in its old form.
#[derive(Debug, PartialEq, Eq)]
enum OldRequest {
    Report(String),
    Act(Vec<u8>),
}

fn find(table: &[(&'static str, Arguments)], name: &[u8]) -> Option<(&'static str, Arguments)> {
    table.iter().find(|(known, _)| known.as_bytes() == name).copied()
}

/// The old form of a call, if it has one.
fn to_old(name: &str, body: &[u8]) -> Option<OldRequest> {
    if let Some((_, arguments)) = find(REPORTS, name.as_bytes()) {
        return Some(OldRequest::Report(match arguments {
            Arguments::None => name.to_owned(),
            _ => format!("{name} {}", std::str::from_utf8(body).ok()?),
        }));
    }
    let (json, data) = match find(ACTIONS, name.as_bytes())?.1 {
        Arguments::None => (&b"{}"[..], &b""[..]),
        _ => body.split_at(first_line_len(body)),
    };
    Some(OldRequest::Act([b"{\"", name.as_bytes(), b"\":", json, b"}", data].concat()))
}

/// The name and the request of the call that a report stands for.
fn from_report(kind: &str) -> Option<(&'static str, Vec<u8>)> {
    let (word, json) = kind.split_once(' ').map_or((kind, None), |(word, json)| (word, Some(json)));
    match (find(REPORTS, word.as_bytes())?, json) {
        ((name, Arguments::None), None) => Some((name, NOTHING.to_vec())),
        ((name, Arguments::Json), Some(json)) => Some((name, json.into())),
        _ => None,
    }
}

/// The name and the request of the call that an action stands for. Nodes write no spaces around the one key.
fn from_act(body: &[u8]) -> Option<(&'static str, Vec<u8>)> {
    let (line, data) = body.split_at(first_line_len(body));
    let entry = line.strip_prefix(b"{\"")?.strip_suffix(b"}")?;
    let (key, value) = entry.split_at(entry.iter().position(|byte| *byte == b'"')?);
    let (name, arguments) = find(ACTIONS, key)?;
    let json = value.strip_prefix(b"\":")?;
    let request = match arguments {
        Arguments::None => NOTHING.to_vec(),
        Arguments::Json => json.to_vec(),
        Arguments::WithData => [json, data].concat(),
    };
    Some((name, request))
}

/// Serves `Report`. A request that cannot be read gets no report.
pub(crate) async fn serve_report(calls: &PeerCalls, kind: &str) -> Result<pb::ReportReply, Status> {
    let response = match from_report(kind) {
        Some((name, body)) => calls.answer(name, body).await,
        None => Err(CallRefusal::NoAnswer),
    };
    match response {
        Ok(body) => Ok(pb::ReportReply { body }),
        Err(CallRefusal::Invalid(_)) => Err(CallRefusal::NoAnswer.into_status(kind)),
        Err(refusal) => Err(refusal.into_status(kind)),
    }
}

/// Serves `Act` on the node called `node`.
pub(crate) async fn serve_act(calls: &PeerCalls, node: &str, body: &[u8]) -> Result<pb::ActReply, Status> {
    let response = match from_act(body) {
        Some((name, request)) => calls.answer(name, request).await,
        None => Err(CallRefusal::NoAnswer),
    };
    response.map(|_| pb::ActReply {}).map_err(|refusal| match refusal {
        CallRefusal::NoAnswer => Status::failed_precondition(format!(
            "node {node} runs another version that does not support this request: {}",
            String::from_utf8_lossy(&body[..first_line_len(body)])
        )),
        CallRefusal::Unavailable(why) => Status::unavailable(why),
        refusal => Status::failed_precondition(refusal.to_string()),
    })
}

/// Whether a status means that the peer lacks the method.
pub(crate) fn lacks_method(status: &Status) -> bool {
    status.code() == Code::Unimplemented && crate::clients::is_from_peer(status)
}

/// Sends a call in its old form, and returns the response in the new one.
pub(crate) async fn send(
    peers: &PeerClients,
    mut client: PeerClient<Channel>,
    call: &pb::CallRequest,
    timeout: std::time::Duration,
) -> Result<Vec<u8>, Status> {
    match to_old(&call.name, &call.body) {
        Some(OldRequest::Report(kind)) => {
            Ok(client.report(peers.sign(pb::ReportRequest { kind }, timeout)).await?.into_inner().body)
        }
        Some(OldRequest::Act(body)) => {
            client.act(peers.sign(pb::ActRequest { body }, timeout)).await.map(|_| NOTHING.to_vec())
        }
        None => Err(CallRefusal::NoAnswer.into_status(&call.name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_comes_back_from_its_old_form() {
        let mut names = std::collections::BTreeSet::new();
        for &(name, arguments) in REPORTS.iter().chain(ACTIONS) {
            assert!(names.insert(name), "{name} is listed twice");
            let body: &[u8] = match arguments {
                Arguments::None => NOTHING,
                Arguments::Json => br#"{"a b":["}\n",0.10000000000000002]}"#,
                Arguments::WithData => b"{\"a\":1}\n\xff\n}",
            };
            let back = match to_old(name, body).unwrap() {
                OldRequest::Report(kind) => from_report(&kind),
                OldRequest::Act(body) => from_act(&body),
            };
            assert_eq!(back, Some((name, body.to_vec())));
        }
    }

    #[test]
    fn old_forms_are_those_of_the_released_version() {
        let report = |kind: &str| Some(OldRequest::Report(kind.to_owned()));
        let act = |body: &str| Some(OldRequest::Act(body.into()));
        assert_eq!(to_old("targets", NOTHING), report("targets"));
        assert_eq!(to_old("tsdb", br#"{"limit":3}"#), report(r#"tsdb {"limit":3}"#));
        assert_eq!(to_old("clean_tombstones", NOTHING), act(r#"{"clean_tombstones":{}}"#));
        assert_eq!(to_old("covered", br#"{"job":"j"}"#), act(r#"{"covered":{"job":"j"}}"#));
        assert_eq!(to_old("copy_part", b"{}\ndata"), act("{\"copy_part\":{}}\ndata"));
        assert_eq!(from_act(b"{\"copy_end\":{}}\n"), Some(("copy_end", b"{}".to_vec())));
    }

    #[test]
    fn anything_else_is_no_call() {
        assert_eq!(to_old("added_later", NOTHING), None);
        for kind in ["", "x", "tsdb", "targets {}", "delete {}"] {
            assert_eq!(from_report(kind), None, "{kind}");
        }
        for body in ["", "{}", "{\"}", r#"{"delete"}"#, r#"{"vote":{}}"#] {
            assert_eq!(from_act(body.as_bytes()), None, "{body}");
        }
    }
}
