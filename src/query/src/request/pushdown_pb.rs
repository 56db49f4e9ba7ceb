//! Pushdown requests and their rows as protobuf. Messages from a peer are checked.

use koios_promql::{EngineOptions, PushdownPart, PushdownRow, PushdownRows, QueryParams, SumBounds};
use koios_proto::peer as pb;
use koios_tenant::TenantScope;

use crate::request::fragment_pb;
use crate::request::pushdown::{PushdownRequest, PushdownResult};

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
        only_if_smaller: part.only_if_smaller,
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
    if scope.own || scope.whole_bucket || scope.may_split {
        return Err("only blocks can be evaluated".to_owned());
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
    let what = PushdownPart { input, place, partial: r.partial, mean: false };
    let heads = r.heads.into();
    let (tenant, query) =
        split_tenant(&r.query).map_or((None, &*r.query), |(scope, query)| (Some(scope.into()), query));
    Ok(PushdownRequest {
        scope,
        tenant,
        query: query.to_owned(),
        params,
        what,
        only_if_smaller: r.only_if_smaller,
        heads,
    })
}

/// Encodes a row.
pub(crate) fn row_to_pb(row: PushdownRow) -> pb::PushedRow {
    pb::PushedRow {
        key: fragment_pb::labels_to_pb(&row.key),
        labels: fragment_pb::labels_to_pb(&row.labels),
        drop_name: row.drop_name,
        values: row.values.iter().flat_map(|v| v.to_bits().to_le_bytes()).collect(),
    }
}

/// Decodes a row from a peer.
///
/// # Errors
/// What is wrong with it.
pub(crate) fn row_from_pb(row: pb::PushedRow) -> Result<PushdownRow, String> {
    let (words, rest) = row.values.as_chunks::<8>();
    if !rest.is_empty() {
        return Err("half a value".to_owned());
    }
    let values = words.iter().map(|b| f64::from_bits(u64::from_le_bytes(*b))).collect();
    Ok(PushdownRow {
        key: fragment_pb::labels_from_pb(&row.key)?,
        labels: fragment_pb::labels_from_pb(&row.labels)?,
        drop_name: row.drop_name,
        values,
    })
}

/// Encodes the end of a response; returns the rows that are sent before it.
pub(crate) fn end_to_pb(evaluated: PushdownResult) -> (Vec<PushdownRow>, pb::Evaluated) {
    match evaluated {
        Ok(rows) => {
            let (samples_read, samples_queryable) = (rows.samples_read, rows.samples_queryable);
            let (declined, infos) = (String::new(), rows.infos);
            let (sum_size, sum_unit, sum_elements) = (rows.sums.size, rows.sums.unit, rows.sums.elements);
            let end = pb::Evaluated {
                declined,
                infos,
                samples_read,
                samples_queryable,
                sum_size,
                sum_unit,
                sum_elements,
            };
            (rows.rows, end)
        }
        Err(declined) => (Vec::new(), pb::Evaluated { declined, ..pb::Evaluated::default() }),
    }
}

/// The result from a peer's rows and the end of its response.
pub(crate) fn end_from_pb(end: pb::Evaluated, rows: Vec<PushdownRow>) -> PushdownResult {
    let (samples_read, samples_queryable) = (end.samples_read, end.samples_queryable);
    let sums = SumBounds { size: end.sum_size, unit: end.sum_unit, elements: end.sum_elements };
    if end.declined.is_empty() {
        Ok(PushdownRows { rows, infos: end.infos, samples_read, samples_queryable, sums })
    } else {
        Err(end.declined)
    }
}

#[cfg(test)]
mod tests {
    use koios_model::Labels;

    use super::*;
    use crate::testing::scope;

    #[test]
    fn requests_and_rows_survive_the_wire() {
        let part = PushdownRequest {
            tenant: None,
            scope: scope(),
            query: "sum(x)".into(),
            params: QueryParams { lookback_ms: 7, ..QueryParams::range(1, 9, 2) },
            what: PushdownPart { input: 3, place: (1, 5), partial: true, mean: false },
            only_if_smaller: true,
            heads: ["a/7".to_owned()].into(),
        };
        let back = request_from_pb(request_to_pb(&part, pb::Scope::default()), scope()).unwrap();
        assert_eq!(format!("{back:?}"), format!("{part:?}"));
        let labels = |v: &str| Labels::from_pairs([("a", v)]);
        let values = vec![1.5, f64::from_bits(0x7ff4_0000_0000_ab5e), -0.0];
        let row = PushdownRow { key: labels("k"), labels: labels("l"), drop_name: true, values };
        let back = row_from_pb(row_to_pb(row.clone())).unwrap();
        let bits = |r: &PushdownRow| r.values.iter().map(|v| v.to_bits()).collect::<Vec<_>>();
        assert_eq!((&back.key, &back.labels, bits(&back)), (&row.key, &row.labels, bits(&row)));
        let sums = SumBounds { size: 1.5, unit: -52, elements: 7 };
        let infos = vec!["i".into()];
        let sent = PushdownRows { rows: vec![back], infos, samples_read: 4, samples_queryable: 5, sums };
        let (rows, end) = end_to_pb(Ok(sent.clone()));
        let back = end_from_pb(end, rows).unwrap();
        assert_eq!((back.infos, back.sums), (sent.infos, sent.sums));
        let (rows, end) = end_to_pb(Err("no".into()));
        assert_eq!(end_from_pb(end, rows), Err("no".into()));
    }

    #[test]
    fn peers_are_not_trusted() {
        let odd = pb::PushedRow { values: vec![1; 9], ..Default::default() };
        assert!(row_from_pb(odd).is_err());
        assert!(row_from_pb(pb::PushedRow { key: vec!["a".into()], ..Default::default() }).is_err());
        let own = crate::request::fragment::FragmentRequest { own: true, ..scope() };
        assert!(request_from_pb(pb::EvaluateRequest::default(), own).is_err());
        let long = pb::EvaluateRequest { query: "x".repeat(QUERY_BYTES_MAX + 1), ..Default::default() };
        assert!(request_from_pb(long, scope()).is_err());
    }
}
