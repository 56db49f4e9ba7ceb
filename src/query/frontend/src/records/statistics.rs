//! What expressions, panels and rule groups have cost since the start of the node. Pure.
//!
//! Bounds: `ENTRIES_MAX` of each, of which the cheaper half is forgotten when there are more, and `CALLERS_MAX` callers
//! for an expression.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::suggestions::suggest;
use crate::caller::Caller;

const ENTRIES_MAX: usize = 4000;
/// Entries of each kind that a node reports.
const REPORTED_MAX: usize = 500;
const CALLERS_MAX: usize = 10;

/// The cost of some queries.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct QueryTotals {
    pub count: u64,
    pub errors: u64,
    /// Without the wait for a slot.
    pub seconds: f64,
    pub max_seconds: f64,
    pub fetched_bytes: u64,
    pub samples: u64,
    /// Points of results that were computed from these samples.
    pub points: u64,
    pub steps: u64,
    pub cached_steps: u64,
    /// How many of the queries were asked by rules.
    pub of_rules: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct StatisticsEntry {
    /// Fingerprint and expression, dashboard and panel, or file and group.
    names: [String; 2],
    totals: QueryTotals,
    callers: BTreeMap<String, u64>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct StatisticsTable(HashMap<String, StatisticsEntry>);

impl StatisticsTable {
    fn add(
        &mut self,
        key: String,
        names: [&str; 2],
        more: &QueryTotals,
        callers: impl IntoIterator<Item = (String, u64)>,
    ) {
        if self.0.len() >= ENTRIES_MAX {
            *self = self.top(ENTRIES_MAX / 2);
        }
        let entry = self
            .0
            .entry(key)
            .or_insert_with(|| StatisticsEntry { names: names.map(str::to_owned), ..Default::default() });
        let sum = &mut entry.totals;
        sum.count += more.count;
        sum.errors += more.errors;
        sum.seconds += more.seconds;
        sum.max_seconds = sum.max_seconds.max(more.max_seconds);
        sum.fetched_bytes += more.fetched_bytes;
        sum.samples += more.samples;
        sum.points += more.points;
        sum.steps += more.steps;
        sum.cached_steps += more.cached_steps;
        sum.of_rules += more.of_rules;
        for (name, count) in callers {
            let has_room = entry.callers.len() < CALLERS_MAX || entry.callers.contains_key(&name);
            *entry.callers.entry(if has_room { name } else { "others".to_owned() }).or_default() += count;
        }
    }

    /// Most expensive first.
    fn sorted(&self) -> impl Iterator<Item = (&String, &StatisticsEntry)> {
        let mut entries: Vec<_> = self.0.iter().collect();
        entries.sort_by(|a, b| b.1.totals.seconds.total_cmp(&a.1.totals.seconds));
        entries.into_iter()
    }

    fn top(&self, limit: usize) -> Self {
        Self(self.sorted().take(limit).map(|(key, entry)| (key.clone(), entry.clone())).collect())
    }

    fn to_json(&self, fields: [&str; 2], limit: usize) -> Value {
        let row = |(_, StatisticsEntry { names, totals, callers }): (_, &StatisticsEntry)| {
            let mut callers: Vec<_> = callers.iter().collect();
            callers.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
            let mut row = json!(totals);
            fields.iter().zip(names).for_each(|(field, name)| row[*field] = json!(name));
            row["cacheShare"] = json!(totals.cached_steps as f64 / totals.steps.max(1) as f64);
            row["callers"] =
                callers.iter().map(|(name, count)| json!({ "name": name, "count": count })).collect();
            row
        };
        self.sorted().take(limit).map(row).collect()
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Statistics {
    queries: StatisticsTable,
    dashboards: StatisticsTable,
    rules: StatisticsTable,
}

impl Statistics {
    pub fn add(&mut self, fingerprint: String, expression: &str, caller: &Caller, totals: &QueryTotals) {
        self.queries.add(fingerprint.clone(), [&fingerprint, expression], totals, [(caller.name(), 1)]);
        let (table, names) = match caller {
            _ if !caller.rule_group.is_empty() => {
                (&mut self.rules, [&*caller.rule_file, &*caller.rule_group])
            }
            _ if !caller.dashboard.is_empty() => (&mut self.dashboards, [&*caller.dashboard, &*caller.panel]),
            _ => return,
        };
        table.add(names.join("\n"), names, totals, [(caller.name(), 1)]);
    }

    /// What this node reports.
    pub fn top(&self) -> Self {
        let [queries, dashboards, rules] =
            [&self.queries, &self.dashboards, &self.rules].map(|t| t.top(REPORTED_MAX));
        Self { queries, dashboards, rules }
    }

    /// Adds the report of another node.
    pub fn merge(&mut self, other: Self) {
        let tables = [&mut self.queries, &mut self.dashboards, &mut self.rules];
        for (table, other) in tables.into_iter().zip([other.queries, other.dashboards, other.rules]) {
            for (key, StatisticsEntry { names: [first, second], totals, callers }) in other.0 {
                table.add(key, [&first, &second], &totals, callers);
            }
        }
    }

    /// `data` of `/api/v1/cluster/query_stats`.
    pub fn to_json(&self, limit: usize) -> Value {
        let candidates = self.queries.sorted().take(REPORTED_MAX);
        let suggestions: Value =
            candidates.filter_map(|(key, e)| suggest(key, &e.names[1], &e.totals)).take(limit).collect();
        json!({
            "queries": self.queries.to_json(["fingerprint", "query"], limit),
            "dashboards": self.dashboards.to_json(["dashboard", "panel"], limit),
            "rules": self.rules.to_json(["ruleFile", "ruleGroup"], limit),
            "suggestions": suggestions,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_cheap_queries_and_callers_do_not_displace_an_expensive_one() {
        let mut all = Statistics::default();
        for n in 0..3 * ENTRIES_MAX {
            let (key, seconds) = if n < 50 { (0, 1.0) } else { (n, 0.001) };
            let caller = Caller { user: n.to_string(), ..Caller::default() };
            all.add(
                key.to_string(),
                "up",
                &caller,
                &QueryTotals { count: 1, seconds, ..QueryTotals::default() },
            );
        }
        assert!(all.queries.0.len() <= ENTRIES_MAX);
        let first = &all.to_json(1)["queries"][0];
        assert_eq!(
            (&first["count"], &first["callers"][0]),
            (&json!(50), &json!({ "name": "others", "count": 40 }))
        );
    }
}
