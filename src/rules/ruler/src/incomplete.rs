//! Whether a rule takes a result that may lack data, and which of its series are unknown then.
//!
//! A lost site costs only its own series. Where a rule mixes sites, it goes on without the lost one if that can raise no alert by
//! itself, and keeps all that it had before.

use koios_frontend::FrontendResponse;
use koios_model::Labels;
use koios_query::coordinator::prepared_query::PreparedQuery;
use koios_query::request::missing_range::{MissingRange, Remedy};
use koios_query::{Querier, QueryError};
use koios_rules::{PartialStrategy, RuleAnswer, RuleQuery};

/// Returns an answer without samples.
pub(crate) fn accept(
    querier: &Querier,
    query: RuleQuery<'_>,
    prepared: &PreparedQuery,
    response: &FrontendResponse,
) -> Result<RuleAnswer, QueryError> {
    // The cluster has the present itself, whatever a server with its history may have of it.
    let is_past = |gap: &MissingRange| gap.remedy == Remedy::CheckHistory || gap.is_brief && query.has_alerts;
    let until = |gap: &MissingRange| if is_past(gap) { i64::MIN } else { gap.until };
    let read_ms = prepared.plan.selects().iter().map(|select| select.max_time_ms).max();
    let newest_ms = read_ms.unwrap_or(i64::MAX).min(query.t_ms);
    let mut gaps = Vec::from_iter(&response.response.gaps);
    gaps.sort_by_key(|gap| until(gap));
    let mut answer = RuleAnswer { warning: gaps.last().map(|gap| gap.to_warning()), ..RuleAnswer::default() };
    // What a cluster records of its own series must not end when it gets an endpoint.
    let goes_on = || {
        if query.is_alert {
            !prepared.expr.reacts_to_missing_series()
        } else {
            response.trace.has_own_series()
        }
    };
    for gap in gaps.into_iter().rev() {
        let lacks_present = !PartialStrategy::default().evaluates(until(gap), newest_ms);
        let sets = match querier.affected_series(prepared, gap) {
            Some(sets) if lacks_present => sets,
            _ if query.partial.evaluates(until(gap), newest_ms) => continue,
            _ if querier.is_of_other_site(gap) && goes_on() => vec![Labels::empty()],
            _ => return Err(QueryError::Incomplete(vec![gap.clone()])),
        };
        answer.unknown.extend(sets);
        answer.lost_sites.extend(gap.holders.iter().cloned());
    }
    Ok(answer)
}
