//! What the queries of rules learn about missing data.
//!
//! A recording rule without data leaves a gap. For the rules that read its metric, that gap is missing data too: otherwise an
//! alert would end five minutes later. So nodes tell each other which recording rules have no result. Each passes on all that
//! it knows, because a group may move, or its node restart, before the rule has a result again.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use koios_cluster::gossip::gossip_keys::SKEW_MS;
use koios_model::{ErrorCode, HasErrorCode, Labels, METRIC_NAME, MatchType};
use koios_peer_calls::Report;
use koios_promql::{Evidence, Select, Shortfall};
use koios_query::request::missing_range::{MissingRange, Remedy};
use koios_query::{PreparedQuery, Querier, QueryError, QueryResponse};
use koios_rules::backend::to_vector;
use koios_rules::status::GroupStatus;
use koios_rules::{PartialStrategy, RuleAnswer, RuleFailure, RuleQuery};
use koios_tenant::names::split_name;
use serde::{Deserialize, Serialize};

use crate::node_rules::NodeRules;

/// Longest chain of recording rules along which a gap is passed on. It ends the gap of rules that read each other.
const HOPS_MAX: u8 = 8;
/// Time for another node to continue a group, besides two intervals. Milliseconds.
const TAKEOVER_MS: i64 = 30_000;

/// A metric whose recording rule has lacked data lately.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UnrecordedMetric {
    /// The key of the group, and the position in it.
    rule: (u64, usize),
    /// The latest time that was evaluated, Unix milliseconds.
    evaluated_ms: i64,
    /// Whether that one had a result again.
    is_recorded: bool,
    tenant: Option<String>,
    name: String,
    /// As `RuleAnswer::unknown`.
    unknown: Vec<Labels>,
    /// As `RuleAnswer::hops`.
    hops: u8,
    /// When this is outdated, even if its node never reports again. Unix milliseconds.
    expires_ms: i64,
}

/// Those that a node knows of.
#[derive(Serialize, Deserialize)]
pub(crate) struct UnrecordedReport(Vec<UnrecordedMetric>);

koios_peer_calls::peer_call! {
    /// The report of a node, for one that has just started and must not evaluate without it.
    pub(crate) FetchUnrecorded = Read("unrecorded_metrics", ()) -> UnrecordedReport;
}

impl Report for UnrecordedReport {
    const NAME: &'static str = "unrecorded_metrics";
}

/// Those of all nodes, by name.
#[derive(Clone, Default)]
pub struct UnrecordedMetrics(Arc<ArcSwap<BTreeMap<String, Vec<UnrecordedMetric>>>>);

impl NodeRules {
    /// Merges what this node and its peers know of unrecorded metrics, and publishes it.
    pub(crate) fn exchange_unrecorded(&self, fetched: Vec<UnrecordedReport>) {
        let (reports, view, now_ms) = (self.peers.reports(), self.gossip.view(), self.clock.now_ms());
        let of_peers = view.peers().filter_map(|peer| reports.get::<UnrecordedReport>(peer));
        let all = [self.unrecorded.report()].into_iter().chain(of_peers).chain(fetched);
        let mut known = Vec::from_iter(all.flat_map(|report| report.0));
        // What was noted before a clock was set back would outlast all later results.
        known.retain(|metric| metric.evaluated_ms <= now_ms + SKEW_MS);
        known.sort_by_key(|metric| (metric.evaluated_ms, metric.is_recorded, metric.expires_ms));
        let mut by_rule = BTreeMap::from_iter(known.into_iter().map(|metric| (metric.rule, metric)));
        for group in self.running.load().values() {
            add_outcomes(&group.status.borrow(), &mut by_rule, now_ms);
        }
        by_rule.retain(|_, metric| now_ms < metric.expires_ms);
        let report = UnrecordedReport(by_rule.into_values().collect());
        reports.publish((!report.0.is_empty()).then_some(&report));
        let mut all = BTreeMap::<_, Vec<_>>::new();
        report.0.into_iter().for_each(|metric| all.entry(metric.name.clone()).or_default().push(metric));
        self.unrecorded.0.store(Arc::new(all));
    }
}

/// Brings the entries of the rules of a group up to date.
fn add_outcomes(status: &GroupStatus, by_rule: &mut BTreeMap<(u64, usize), UnrecordedMetric>, now_ms: i64) {
    let (group, lasts_ms) = (&status.loaded.group, 2 * status.loaded.interval_ms + TAKEOVER_MS);
    for (at, (rule, state)) in
        group.rules.iter().zip(&status.rules).enumerate().filter(|(_, (r, _))| !r.alert)
    {
        let key = (status.loaded.key, at);
        let Some(outcome) = &state.outcome else {
            // Each new owner waits for the data again, and a group may move several times in a row.
            if let Some(known) = by_rule.get_mut(&key).filter(|known| !known.is_recorded) {
                known.expires_ms = known.expires_ms.max(now_ms + lasts_ms);
            }
            continue;
        };
        // Another failure, as of a node that shuts down, says nothing about the data.
        if !outcome.has_result && outcome.unknown.is_empty() {
            continue;
        }
        let evaluated_ms = outcome.sample_ms;
        let mut expires_ms = outcome.started_ms + (status.seconds * 1e3) as i64 + lasts_ms;
        if let Some(known) = by_rule.get_mut(&key).filter(|known| !known.is_recorded) {
            // It lasts while the group catches up, and so does the entry that replaces it.
            expires_ms = expires_ms.max(known.expires_ms);
            known.expires_ms = expires_ms;
            if outcome.unknown.is_empty() && known.evaluated_ms <= evaluated_ms {
                (known.is_recorded, known.evaluated_ms) = (true, evaluated_ms);
            }
        }
        let is_newer = |known: &UnrecordedMetric| known.evaluated_ms < evaluated_ms;
        if !outcome.unknown.is_empty() && by_rule.get(&key).is_none_or(is_newer) {
            let kept = |set: &Labels| set.filtered(|name| !rule.labels.contains_key(name));
            let metric = UnrecordedMetric {
                rule: key,
                evaluated_ms,
                is_recorded: false,
                tenant: split_name(&group.file).0.map(str::to_owned),
                name: rule.name.clone(),
                unknown: outcome.unknown.iter().map(kept).collect(),
                hops: outcome.hops,
                expires_ms,
            };
            by_rule.insert(key, metric);
        }
    }
}

impl UnrecordedMetrics {
    pub(crate) fn report(&self) -> UnrecordedReport {
        UnrecordedReport(self.0.load().values().flatten().cloned().collect())
    }

    /// Adds to the query of a rule the gaps of the metrics that it reads. Returns the least number of hops to their cause.
    pub(crate) fn add_gaps(&self, query: &mut PreparedQuery, tenant: Option<&str>) -> u8 {
        let (all, mut hops) = (self.0.load(), HOPS_MAX);
        for select @ Select { min_time_ms, max_time_ms, .. } in query.plan.selects() {
            let names = || select.matchers.iter().filter(|m| m.name == METRIC_NAME);
            let candidates = match names().find(|m| m.kind == MatchType::Equal) {
                Some(m) => Vec::from_iter(all.get(&m.value)),
                None => all.values().collect(),
            };
            let is_lacking = |m: &&UnrecordedMetric| {
                m.hops < HOPS_MAX && (!m.is_recorded || *max_time_ms < m.evaluated_ms)
            };
            for metric in candidates.into_iter().flatten().filter(is_lacking) {
                if metric.tenant.as_deref() == tenant && names().all(|m| m.matches(&metric.name)) {
                    hops = hops.min(metric.hops + 1);
                    let gap = MissingRange {
                        from: *min_time_ms,
                        until: *max_time_ms,
                        holders: vec![format!("the rule that records {}", metric.name)],
                        reason: "lacks data".to_owned(),
                        remedy: Remedy::CheckRule,
                        label_sets: metric.unknown.clone(),
                        ..MissingRange::default()
                    };
                    query.known_gaps.push((select.id, gap));
                }
            }
        }
        hops
    }
}

pub(crate) fn to_failure(e: QueryError) -> RuleFailure {
    match (&e, e.code()) {
        (QueryError::Incomplete(gaps), _) => {
            RuleFailure::incomplete(&gaps.first().map(MissingRange::to_warning).unwrap_or_default())
        }
        (_, ErrorCode::Unavailable | ErrorCode::Timeout) => RuleFailure::Unavailable(e.to_string()),
        _ => RuleFailure::Invalid(e.to_string()),
    }
}

/// The answer for a rule. If the unknown rows of an alert were left out, also a query for those of them that the present data
/// proves. `hops` is that of `add_gaps`.
pub(crate) fn to_answer(
    querier: &Querier,
    query: RuleQuery<'_>,
    mut prepared: PreparedQuery,
    mut response: QueryResponse,
    hops: u8,
) -> Result<(RuleAnswer, Option<String>), RuleFailure> {
    let mut answer =
        RuleAnswer { samples_used: Some(response.output.stats.samples_queryable), ..RuleAnswer::default() };
    let mut evidence = Evidence::Operands(Vec::new());
    if let Some(last) = response.gaps.iter().max_by_key(|gap| gap.until) {
        answer.warning = Some(last.to_warning());
        if response.gaps.iter().all(|gap| gap.remedy == Remedy::CheckRule) {
            // An error would lose the number of hops.
            (answer.hops, prepared.request.partial) =
                (hops, prepared.request.partial.filter(|partial| *partial));
        }
        let mut shortfalls = vec![Shortfall::Nothing; prepared.plan.selects().len()];
        response.unknown.iter().for_each(|part| shortfalls[part.select] = part.shortfall);
        if query.is_alert && query.partial != PartialStrategy::Warn {
            evidence = prepared.plan.evidence(&shortfalls);
        }
        // With `warn` any result counts, but that says nothing about a site of which it has nothing.
        let is_kept = |labels: &Labels| query.partial != PartialStrategy::Warn || !labels.is_empty();
        answer.unknown = response.unknown.iter().map(|part| part.labels.clone()).filter(is_kept).collect();
        answer.unknown.sort();
        answer.unknown.dedup();
        let is_present = |gap: &MissingRange| gap.until >= prepared.plan.sample_range().1;
        let causes =
            response.gaps.iter().flat_map(|g| g.holders.iter().map(|name| (name.clone(), is_present(g))));
        answer.causes = causes.collect();
    }
    querier.decide_rule(&prepared, &mut response, evidence == Evidence::All).map_err(to_failure)?;
    answer.samples = to_vector(response.output.value)?;
    let proven = match evidence {
        // A line break ends a comment.
        Evidence::Operands(all) => {
            Vec::from_iter(all.into_iter().map(|at| format!("({}\n)", &query.expr[at])))
        }
        Evidence::All => Vec::new(),
    };
    Ok((answer, (!proven.is_empty()).then(|| proven.join(" or "))))
}

#[cfg(test)]
mod tests {
    use koios_rules::read_rules;
    use koios_rules::rule_set::{GroupDefaults, LoadedGroup};
    use koios_rules::status::RuleOutcome;

    use super::*;

    /// The group on a node whose last evaluation was at this time, with or without a result and its data.
    fn status(last: Option<(i64, bool, bool)>) -> GroupStatus {
        let group = read_rules("f", "groups: [{name: g, rules: [{record: a, expr: b}]}]").unwrap().remove(0);
        let defaults = GroupDefaults { interval_ms: 1000, offset_ms: 0 };
        let mut status = GroupStatus::new(Arc::new(LoadedGroup::new(Arc::new(group), defaults)));
        status.rules[0].outcome = last.map(|(t_ms, has_result, lacks_data)| RuleOutcome {
            started_ms: t_ms,
            sample_ms: t_ms,
            seconds: 0.0,
            samples: 0,
            has_result,
            error: None,
            warning: None,
            unknown: Vec::from_iter(lacks_data.then(Labels::empty)),
            hops: 0,
        });
        status
    }

    #[test]
    fn a_gap_lasts_while_new_owners_wait_and_only_a_result_ends_it() {
        let mut by_rule = BTreeMap::new();
        let mut after = |last, now_ms| {
            add_outcomes(&status(last), &mut by_rule, now_ms);
            Vec::from_iter(by_rule.values().map(|metric| (metric.is_recorded, metric.expires_ms)))
        };
        assert_eq!(after(None, 0), []);
        assert_eq!(after(Some((0, false, true)), 0), [(false, 32_000)]);
        assert_eq!(after(Some((1000, false, false)), 1000), [(false, 32_000)]);
        assert_eq!(after(None, 30_000), [(false, 62_000)]);
        assert_eq!(after(Some((50_000, true, false)), 50_000), [(true, 82_000)]);
        assert_eq!(after(None, 60_000), [(true, 82_000)]);
    }
}
