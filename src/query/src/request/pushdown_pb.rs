//! Pushdown requests and the frames of their steps as protobuf. Messages from a peer are checked.
//!
//! Nodes of version 0.1.0 have other steps, and sums that depend on their order. They never set `Scope::own` in a request
//! and refuse one that has it. This version does the opposite, so that each falls back to fetching chunks from the other.

use koios_promql::{EngineOptions, PushdownPart, QueryParams};
use koios_proto::peer as pb;
use koios_tenant::TenantScope;

use crate::request::pushdown::PushdownRequest;

/// Maximum length of a query from a peer, bytes.
const QUERY_BYTES_MAX: usize = 1 << 20;

/// For a tenant, the text of the query begins with this, the tenant, and the default tenant, each followed by a space. An
/// older node would ignore a new field and read all tenants; this it cannot parse, so it declines.
const FOR_TENANT: &str = "!tenant ";

/// The tenant and the PromQL in the text of a request.
fn split_tenant(text: &str) -> Option<(TenantScope, &str)> {
    let mut words = text.strip_prefix(FOR_TENANT)?.splitn(3, ' ');
    Some((TenantScope::new(words.next()?, words.next()?), words.next()?))
}

/// Encodes a request.
pub(crate) fn request_to_pb(part: &PushdownRequest, scope: pb::Scope) -> pb::EvaluateRequest {
    let p = &part.params;
    let prefix = part.tenant.as_ref().map(|scope| format!("{FOR_TENANT}{scope} {} ", scope.default_tenant()));
    pb::EvaluateRequest {
        scope: Some(scope),
        query: prefix.unwrap_or_default() + part.query.as_str(),
        start: p.start_ms,
        end: p.end_ms,
        step: p.step_ms,
        lookback: p.lookback_ms,
        subquery_step: p.default_subquery_step_ms,
        delayed_name_removal: p.options.delayed_name_removal,
        start_timestamps: p.options.start_timestamps,
        type_and_unit_labels: p.options.type_and_unit_labels,
        input: part.what.input as u32,
        line: part.what.place.0,
        column: part.what.place.1,
        partial: part.what.partial,
        only_if_smaller: false,
        heads: part.heads.to_vec(),
    }
}

/// Decodes a request from a peer, whose fragment was decoded already.
///
/// # Errors
/// What is wrong with it.
pub(crate) fn request_from_pb(
    r: pb::EvaluateRequest,
    scope: crate::request::fragment::FragmentRequest,
) -> Result<PushdownRequest, String> {
    if r.query.len() > QUERY_BYTES_MAX {
        return Err(format!("a query of {} bytes, at most {QUERY_BYTES_MAX}", r.query.len()));
    }
    if !scope.own || scope.may_split {
        return Err("this version has another pushdown".to_owned());
    }
    let options = EngineOptions {
        delayed_name_removal: r.delayed_name_removal,
        start_timestamps: r.start_timestamps,
        type_and_unit_labels: r.type_and_unit_labels,
    };
    let params = QueryParams {
        lookback_ms: r.lookback,
        default_subquery_step_ms: r.subquery_step,
        options,
        ..QueryParams::range(r.start, r.end, r.step)
    };
    let (input, place) = (r.input as usize, (r.line, r.column));
    let what = PushdownPart { input, place, partial: r.partial };
    let heads = r.heads.into();
    let (tenant, query) =
        split_tenant(&r.query).map_or((None, &*r.query), |(scope, query)| (Some(scope.into()), query));
    Ok(PushdownRequest { scope, tenant, query: query.to_owned(), params, what, heads })
}

/// A message with a frame of a step, and whether it is the last one of that.
pub(crate) fn request_frame((data, is_last): (Vec<u8>, bool)) -> pb::HeadsRequest {
    pb::HeadsRequest {
        part: None,
        choice: Some(pb::CopyChoice { evaluate: data, send: vec![1; is_last.into()] }),
    }
}

/// The reverse of `request_frame`.
pub(crate) fn request_frame_from_pb(request: pb::HeadsRequest) -> (Vec<u8>, bool) {
    request.choice.map_or((Vec::new(), true), |frame| (frame.evaluate, !frame.send.is_empty()))
}

/// A message with a frame of a reply, and whether it is the last one of that.
pub(crate) fn reply_frame((data, last): (Vec<u8>, bool)) -> pb::HeadsReply {
    pb::HeadsReply {
        copies: Some(pb::SeriesCopies { hashes: data, last, ..Default::default() }),
        ..Default::default()
    }
}

/// The reverse of `reply_frame`.
pub(crate) fn reply_frame_from_pb(reply: pb::HeadsReply) -> (Vec<u8>, bool) {
    reply.copies.map_or((Vec::new(), true), |frame| (frame.hashes, frame.last))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{pushdown_request, scope};

    #[test]
    fn requests_survive_the_wire() {
        let part = pushdown_request();
        let back = request_from_pb(request_to_pb(&part, pb::Scope::default()), part.scope.clone()).unwrap();
        assert_eq!(format!("{back:?}"), format!("{part:?}"));
    }

    #[test]
    fn peers_are_not_trusted_and_the_earlier_version_is_refused() {
        assert!(request_from_pb(pb::EvaluateRequest::default(), scope()).is_err());
        let long = pb::EvaluateRequest { query: "x".repeat(QUERY_BYTES_MAX + 1), ..Default::default() };
        assert!(request_from_pb(long, pushdown_request().scope).is_err());
    }
}
