//! Pushdown requests as protobuf. Messages from a peer are checked.

use koios_promql::{EngineOptions, PushdownParts, QueryParams};
use koios_proto::peer as pb;
use koios_store::SeriesShard;
use koios_tenant::TenantScope;

use crate::request::pushdown::PushdownRequest;
use crate::samples::replica_labels::ReplicaLabels;
use crate::samples::sample_reader::SampleReader;
use crate::samples::site_share::SiteShare;

/// Maximum length of a query from a peer, bytes.
const QUERY_BYTES_MAX: usize = 1 << 20;

/// Encodes a request.
pub(crate) fn request_to_pb(part: &PushdownRequest, scope: pb::Scope) -> pb::EvaluateRequest {
    let p = &part.params;
    let (tenant, replicas) = (part.reader.tenants.as_deref(), &part.reader.replica_labels);
    let shard = |SeriesShard { index, count, by, labels }| pb::SeriesShard { index, count, by, labels };
    pb::EvaluateRequest {
        scope: Some(scope),
        query: part.query.clone(),
        start: p.start_ms,
        end: p.end_ms,
        step: p.step_ms,
        lookback: p.lookback_ms,
        subquery_step: p.default_subquery_step_ms,
        delayed_name_removal: p.options.delayed_name_removal,
        start_timestamps: p.options.start_timestamps,
        type_and_unit_labels: p.options.type_and_unit_labels,
        input: part.what.input as u32,
        line: part.what.location.0,
        column: part.what.location.1,
        partial: part.what.partial,
        heads: part.heads.to_vec(),
        tenants: tenant.map(ToString::to_string).unwrap_or_default(),
        default_tenant: tenant.map(|scope| scope.default_tenant().to_owned()).unwrap_or_default(),
        tenant_label: tenant.and_then(TenantScope::shown_label).unwrap_or_default().to_owned(),
        replica_labels: replicas.names.to_vec(),
        replica_labels_named: replicas.is_named,
        slot_label: replicas.slot_label.to_string(),
        keep_replicas: part.reader.keep_replicas,
        shard: part.reader.shard.clone().map(shard),
        share: part.reader.share.as_deref().map(SiteShare::encode).unwrap_or_default(),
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
        return Err("a pushdown includes the head, and is not split".to_owned());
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
    let (input, location) = (r.input as usize, (r.line, r.column));
    let what = PushdownParts { input, location, partial: r.partial, ..PushdownParts::default() };
    let heads = r.heads.into();
    let tenants = || TenantScope::from_peer(&r.tenants, &r.default_tenant, &r.tenant_label).into();
    let (names, slot_label) = (r.replica_labels.into(), r.slot_label.into());
    let share = (!r.share.is_empty()).then(|| SiteShare::decode(&r.share).ok_or("its share is malformed"));
    let reader = SampleReader {
        tenants: (!r.default_tenant.is_empty()).then(tenants),
        replica_labels: ReplicaLabels { names, is_named: r.replica_labels_named, slot_label },
        keep_replicas: r.keep_replicas,
        share: share.transpose()?.map(Into::into),
        shard: r.shard.map(|pb::SeriesShard { index, count, by, labels }| SeriesShard {
            index,
            count,
            by,
            labels,
        }),
        ..SampleReader::default()
    };
    Ok(PushdownRequest { scope, reader, query: r.query, params, what, heads, taken: Default::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{pushdown_request, scope};

    #[test]
    fn requests_survive_the_wire() {
        let reader = SampleReader {
            tenants: Some(TenantScope::from_peer("a|c", "b", "__tenant_id__").into()),
            replica_labels: ReplicaLabels {
                names: ["r".into()].into(),
                is_named: true,
                slot_label: "s".into(),
            },
            keep_replicas: true,
            shard: Some(SeriesShard { index: 1, count: 2, by: true, labels: vec!["l".into()] }),
            ..SampleReader::default()
        };
        let part = PushdownRequest { reader, ..pushdown_request() };
        let back = request_from_pb(request_to_pb(&part, pb::Scope::default()), part.scope.clone()).unwrap();
        assert_eq!(format!("{back:?}"), format!("{part:?}"));
    }

    #[test]
    fn peers_are_not_trusted() {
        assert!(request_from_pb(pb::EvaluateRequest::default(), scope()).is_err());
        let long = pb::EvaluateRequest { query: "x".repeat(QUERY_BYTES_MAX + 1), ..Default::default() };
        assert!(request_from_pb(long, pushdown_request().scope).is_err());
    }
}
