//! What a select asks of `koios_chunk::replicas`, and which labels its series show.
//!
//! Owns the choice of the aggregate and of the resolution by the function around a selector. The rules are those of
//! Thanos' querier: see `docs/internals/decisions/thanos-data.md`.

use std::sync::Arc;

use koios_chunk::Aggregate;
use koios_chunk::replicas::{ChunkAggregate, FIVE_MINUTES, HOUR, ReadOptions};
use koios_model::duration::format_duration;
use koios_model::{Labels, ReplicaSlot};
use koios_promql::{QueryPlan, Select};
use koios_store::{PREFER_RAW, SeriesShard};
use koios_tenant::TenantScope;

use crate::samples::replica_labels::{ReplicaLabels, remove_labels, unmarked};
use crate::samples::site_share::SiteShare;

/// Functions that read the increase of a counter.
const COUNTER: [&str; 6] = ["increase", "rate", "irate", "resets", "xincrease", "xrate"];
/// Of these, the ones whose result must not jump when the replica changes.
const ADJUSTED: [&str; 4] = ["increase", "rate", "irate", "resets"];
/// Functions that need two samples in their range.
const SLOPES: [&str; 9] = [
    "rate",
    "irate",
    "increase",
    "delta",
    "idelta",
    "deriv",
    "predict_linear",
    "holt_winters",
    "double_exponential_smoothing",
];

/// Whether a select counts events between single samples, of which downsampled data keeps nothing.
pub(crate) fn counts_events(select: &Select) -> bool {
    matches!(select.hints.func.as_str(), "resets" | "changes")
}

/// How one select reads series.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SampleReader {
    /// How chunks become samples.
    pub options: ReadOptions,
    /// Labels that distinguish replicas.
    pub replica_labels: ReplicaLabels,
    /// Replicas are not merged; Koios' own slots are shown by the slot label.
    pub keep_replicas: bool,
    /// Only one shard of the series.
    pub shard: Option<SeriesShard>,
    /// Labels stay as they are stored.
    pub plain: bool,
    /// As `Select::counted_by`.
    pub counted_by: Option<Vec<String>>,
    /// The tenants to which the select was restricted.
    pub tenants: Option<Arc<TenantScope>>,
    /// If the select is evaluated for another cluster.
    pub share: Option<Arc<SiteShare>>,
}

impl SampleReader {
    /// With the options for a select of a plan, which prefers this resolution.
    #[must_use]
    pub fn for_select(self, plan: &QueryPlan, select: &Select, lookback_ms: i64, resolution_ms: i64) -> Self {
        let of_function = read_options(&select.hints.func, select.hints.range_ms, lookback_ms);
        let options = ReadOptions { resolution_ms, range: plan.sample_range(), ..of_function };
        Self { options, counted_by: select.counted_by().map(<[String]>::to_vec), ..self }
    }

    /// The names of the labels that `shown_labels` looks at or changes, for series up to this slot.
    pub(crate) fn label_names(&self, slot: ReplicaSlot) -> Vec<String> {
        let mut names =
            self.tenants.as_ref().map_or(Vec::new(), |scope| scope.label_names(slot.is_foreign()));
        names.extend(self.share.iter().flat_map(|share| share.label_names()));
        if self.keep_replicas {
            names.push(self.replica_labels.slot_label.to_string());
        } else if !self.plain {
            names.extend_from_slice(self.replica_labels.of_slot(slot));
        }
        names
    }

    /// The labels that the result shows for a stored series, and its `Replica::labels_hash`. `None` if it is another tenant's.
    pub fn shown_labels(&self, mut labels: Labels, slot: ReplicaSlot) -> Option<(Labels, u32)> {
        if let Some(scope) = &self.tenants {
            labels = scope.visible_labels(&labels, unmarked(slot).is_foreign())?;
        }
        if let Some(share) = &self.share {
            labels = share.shown(&labels)?;
        }
        if self.keep_replicas {
            return Some((self.replica_labels.with_slot(labels, unmarked(slot)), 0));
        }
        let replica =
            if self.plain { 0 } else { remove_labels(&mut labels, self.replica_labels.of_slot(slot)) };
        Some((labels, replica))
    }

    /// Whether a series may be shown like one that differs from it in more than its replica labels.
    pub(crate) fn is_ambiguous(&self, stored: &Labels, slot: ReplicaSlot) -> bool {
        let is_removed = |name: &str| self.replica_labels.of_slot(slot).iter().any(|other| other == name);
        let by_tenant = |scope: &TenantScope| {
            scope.is_unusual(stored, unmarked(slot).is_foreign())
                || scope.shown_label().is_some_and(is_removed)
        };
        self.tenants.as_deref().is_some_and(by_tenant)
            || self.share.iter().flat_map(|share| &share.tenants).any(by_tenant)
            || (self.keep_replicas && stored.get(&self.replica_labels.slot_label).is_some())
    }
}

/// The coarsest resolution that gives a select as many samples in its range as its function needs.
fn coarsest_usable(select: &Select) -> i64 {
    match select.hints.range_ms {
        0 => i64::MAX,
        range if SLOPES.contains(&select.hints.func.as_str()) => range / 2,
        range => range,
    }
}

/// The resolution that a select prefers, if the query allows `max_ms`.
pub fn resolution_of(select: &Select, max_ms: i64) -> i64 {
    let is_slope = SLOPES.contains(&select.hints.func.as_str());
    max_ms.min(if is_slope { coarsest_usable(select) } else { i64::MAX }).max(PREFER_RAW)
}

/// The warning for a select that got samples `found_ms` apart because no finer ones are left. `is_explicit`: the request
/// has named a resolution.
pub(crate) fn resolution_warning(select: &Select, found_ms: i64, is_explicit: bool) -> Option<String> {
    let (found, func) = (format_duration(found_ms), &select.hints.func);
    let cause = format!("for some of the requested time only samples downsampled to {found} are left");
    if counts_events(select) {
        return Some(format!("{cause}. They do not show the {func} of that time, so {func}() is too low"));
    }
    if found_ms <= coarsest_usable(select) {
        return is_explicit.then(|| format!("{cause}, which is coarser than max_source_resolution"));
    }
    let range = format_duration(select.hints.range_ms);
    let needed = format_duration(if SLOPES.contains(&func.as_str()) { 2 * found_ms } else { found_ms });
    let in_function = if func.is_empty() { String::new() } else { format!(" in {func}()") };
    Some(format!("{cause}. The range [{range}]{in_function} is too short for them. Use [{needed}] or more"))
}

/// How far instant selectors look back when samples may be `max_ms` apart.
pub fn lookback_of(lookback_ms: i64, max_ms: i64) -> i64 {
    if max_ms > FIVE_MINUTES.max(lookback_ms) {
        lookback_ms.max(HOUR)
    } else if max_ms > lookback_ms {
        lookback_ms.max(FIVE_MINUTES)
    } else {
        lookback_ms
    }
}

/// The options for a selector with this range (0 for an instant selector) in the function `func`.
pub(crate) fn read_options(func: &str, range_ms: i64, lookback_ms: i64) -> ReadOptions {
    let is = |name: &str| func == name || func.strip_prefix(name).is_some_and(|r| r.starts_with('_'));
    let aggregate = if is("min") {
        ChunkAggregate::Single(Aggregate::Min)
    } else if is("max") {
        ChunkAggregate::Single(Aggregate::Max)
    } else if is("count") {
        ChunkAggregate::Single(Aggregate::Count)
    } else if func.starts_with("sum_") {
        ChunkAggregate::Single(Aggregate::Sum)
    } else if COUNTER.contains(&func) {
        ChunkAggregate::Single(Aggregate::Counter)
    } else {
        ChunkAggregate::Average
    };
    ReadOptions {
        aggregate,
        is_counter: ADJUSTED.contains(&func),
        is_weighted: range_ms > 0 && matches!(func, "count_over_time" | "avg_over_time"),
        lookback_ms: if range_ms == 0 { lookback_ms } else { 0 },
        ..ReadOptions::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_promql::{QueryParams, QueryPlan, parse};

    fn select(query: &str) -> Select {
        let plan = QueryPlan::new(&parse(query).unwrap(), &QueryParams::range(0, 1000, 10)).unwrap();
        plan.selects()[0].clone()
    }

    #[test]
    fn the_function_around_a_selector_chooses_the_aggregate() {
        use Aggregate::{Count, Counter, Max, Min, Sum};
        use ChunkAggregate::{Average, Single};
        for (query, aggregate, is_counter, is_weighted) in [
            ("x", Average, false, false),
            ("sum(x)", Average, false, false),
            ("sum_over_time(x[5m])", Single(Sum), false, false),
            ("count by (a) (x)", Single(Count), false, false),
            ("count_values(\"v\", x)", Single(Count), false, false),
            ("count_over_time(x[5m])", Single(Count), false, true),
            ("count_over_time(x[5m:1m])", Single(Count), false, false),
            ("avg_over_time(x[5m])", Average, false, true),
            ("min(x)", Single(Min), false, false),
            ("max_over_time(x[5m])", Single(Max), false, false),
            ("max(-(x))", Single(Max), false, false),
            ("max(x + 1)", Average, false, false),
            ("max(rate(x[5m]))", Single(Counter), true, false),
            ("max_over_time(x[5m:1m])", Single(Max), false, false),
            ("resets(x[5m])", Single(Counter), true, false),
            ("changes(x[5m])", Average, false, false),
            ("minute(x)", Average, false, false),
        ] {
            let hints = select(query).hints;
            let got = read_options(&hints.func, hints.range_ms, 1);
            let got = (got.aggregate, got.is_counter, got.is_weighted);
            assert_eq!(got, (aggregate, is_counter, is_weighted), "{query}");
        }
    }

    #[test]
    fn rates_use_a_resolution_with_two_samples_in_their_range() {
        let of = |query: &str| resolution_of(&select(query), HOUR);
        assert_eq!((of("rate(x[10m])"), of("max_over_time(x[10m])"), of("x")), (FIVE_MINUTES, HOUR, HOUR));
        assert_eq!((of("deriv(x[1d])"), resolution_of(&select("x"), 0)), (HOUR, PREFER_RAW));
    }

    #[test]
    fn the_lookback_grows_with_the_allowed_resolution() {
        for (lookback, max, want) in [
            (FIVE_MINUTES, 0, FIVE_MINUTES),
            (FIVE_MINUTES, FIVE_MINUTES, FIVE_MINUTES),
            (FIVE_MINUTES, FIVE_MINUTES + 1, HOUR),
            (60_000, 1, 60_000),
            (60_000, 60_001, FIVE_MINUTES),
            (2 * HOUR, HOUR, 2 * HOUR),
        ] {
            assert_eq!(lookback_of(lookback, max), want, "{lookback} {max}");
        }
    }

    #[test]
    fn a_range_that_is_too_short_for_the_resolution_is_named() {
        let of = |query: &str| resolution_warning(&select(query), HOUR, false);
        assert!(
            of("rate(x[1h])").unwrap().ends_with("[1h] in rate() is too short for them. Use [2h] or more")
        );
        assert!(of("max_over_time(x[5m])").unwrap().ends_with("Use [1h] or more"));
        assert_eq!((of("rate(x[2h])"), of("max_over_time(x[1h])"), of("x")), (None, None, None));
        assert!(of("resets(x[7d])").unwrap().ends_with("resets() is too low"));
        assert!(resolution_warning(&select("x"), HOUR, true).unwrap().contains("max_source_resolution"));
    }
}
