//! The retentions that a node has had within a grace period, as `cluster/retention.json` has them. Pure.
//!
//! What came before the first one is not known, and counts as keeping everything.

use std::collections::BTreeMap;

use koios_compact::series_changes::RetentionPlan;
use koios_config::{Config, SeriesRetentionConfig};
use koios_model::Labels;
use koios_node_storage::StorageError;
use koios_tenant::TenantRetention;
use serde::{Deserialize, Serialize};

use crate::retention_list::{lacks_downsampling, retention_rules, rules_text};

/// After more changes within a grace period, nothing is removed until it has ended.
const EARLIER_MAX: usize = 16;

/// The stored form of a `RetentionPlan`.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PlanText {
    rules: String,
    local_ms: i64,
    of_blocks: Vec<(String, [i64; 3])>,
    external_labels: BTreeMap<String, String>,
    /// Changes with the limits of tenants, which have retentions too.
    tenant_limits: u64,
}

impl PlanText {
    /// `local_ms` is the retention by time of a node's own bucket, and `None` with a shared one.
    pub fn new(config: &Config, local_ms: Option<i64>) -> Self {
        let compact = &config.koios.compact;
        let of_blocks =
            compact.retention_overrides.iter().cloned().chain([("{}".to_owned(), compact.retention_ms)]);
        let in_force = |entry: &SeriesRetentionConfig| SeriesRetentionConfig {
            retention_ms: if lacks_downsampling(entry, config) {
                [entry.retention_ms[2]; 3]
            } else {
                entry.retention_ms
            },
            ..entry.clone()
        };
        let external =
            config.external_labels().iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
        Self {
            rules: rules_text(&Vec::from_iter(compact.retention_by_series.iter().map(in_force))),
            local_ms: local_ms.unwrap_or(0),
            of_blocks: if compact.enabled || local_ms.is_none() { of_blocks.collect() } else { Vec::new() },
            external_labels: external.collect(),
            tenant_limits: Labels::from_pairs([("limits", config.tenant_limits.concat())]).hash64(),
        }
    }

    pub fn read(&self, tenants: &TenantRetention) -> Result<RetentionPlan, StorageError> {
        let entries =
            koios_config::parse_series_retention(&self.rules, "rules").map_err(StorageError::other)?;
        let of_blocks = self
            .of_blocks
            .iter()
            .map(|(selector, ms)| koios_promql::parse_any_selector(selector).map(|set| (set, *ms)));
        Ok(RetentionPlan {
            rules: retention_rules(&entries)?,
            local_ms: self.local_ms,
            of_blocks: of_blocks.collect::<Result<_, _>>().map_err(StorageError::other)?,
            tenants: if self.of_blocks.is_empty() && entries.is_empty() {
                TenantRetention::default()
            } else {
                // A shorter one must not apply before its grace period has begun.
                tenants.fixed()
            },
            external_labels: Labels::from_pairs(&self.external_labels),
        })
    }
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RetentionHistory {
    present: PlanText,
    /// Each with the time at which it was replaced, milliseconds.
    earlier: Vec<(PlanText, i64)>,
    /// The grace period, milliseconds.
    pub grace_ms: i64,
}

impl RetentionHistory {
    /// The present one first.
    pub fn all(&self) -> impl Iterator<Item = &PlanText> {
        [&self.present].into_iter().chain(self.earlier.iter().map(|(text, _)| text))
    }

    pub fn has_selectors(&self) -> bool {
        self.all().any(|text| !text.rules.is_empty())
    }

    /// The last change whose grace period is running, Unix milliseconds.
    pub fn changed_ms(&self) -> Option<i64> {
        self.earlier.last().map(|(_, at_ms)| *at_ms)
    }

    /// Takes the configured retention, and its grace period if a file has set one.
    pub fn configure(&mut self, configured: &PlanText, grace_ms: i64, is_default: bool, now_ms: i64) {
        if self.present != *configured {
            let replaced = std::mem::replace(&mut self.present, configured.clone());
            self.earlier.push((replaced, now_ms));
        }
        self.earlier.retain(|(text, _)| text != configured);
        if self.earlier.len() > EARLIER_MAX {
            let keeps_all = PlanText { rules: "[]".to_owned(), ..PlanText::default() };
            self.earlier = vec![(keeps_all, now_ms)];
        }
        // A file that has lost the list has lost its grace period too.
        self.grace_ms =
            if is_default && !self.earlier.is_empty() { self.grace_ms.max(grace_ms) } else { grace_ms };
    }

    /// Lets the running grace periods begin at this time.
    pub fn postpone(&mut self, now_ms: i64) {
        self.earlier.iter_mut().for_each(|(_, at_ms)| *at_ms = now_ms.max(*at_ms));
    }

    /// Forgets the retentions whose grace period has ended.
    pub fn advance(&mut self, now_ms: i64) {
        let grace_ms = self.grace_ms;
        self.earlier.retain(|(_, at_ms)| grace_ms > 0 && now_ms.saturating_sub(*at_ms) < grace_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(history: &mut RetentionHistory, rules: &str, grace_ms: i64, now_ms: i64) -> String {
        let text = PlanText { rules: rules.to_owned(), local_ms: 7, ..PlanText::default() };
        history.configure(&text, grace_ms, rules.is_empty(), now_ms);
        history.advance(now_ms);
        Vec::from_iter(history.all().map(|text| format!("{}{}", text.rules, text.local_ms))).join(" ")
    }

    #[test]
    fn each_retention_counts_for_a_grace_period_after_its_end() {
        let history = &mut RetentionHistory::default();
        for (rules, now_ms, kept) in [
            ("a", 1, "a7 0"),
            ("b", 5, "b7 0 a7"),
            ("b", 11, "b7 a7"),
            ("a", 14, "a7 b7"),
            ("", 30, "7 a7"),
            ("", 40, "7"),
        ] {
            assert_eq!(after(history, rules, 10, now_ms), kept, "at {now_ms}");
        }
        (0..EARLIER_MAX).for_each(|n| drop(after(history, &n.to_string(), 10, 50)));
        assert_eq!(after(history, "x", 10, 50), "x7 []0");
    }

    #[test]
    fn a_file_without_the_list_does_not_shorten_its_grace_period() {
        let history = &mut RetentionHistory::default();
        after(history, "a", 70, 0);
        assert_eq!([100, 169, 170].map(|now_ms| after(history, "", 10, now_ms)), ["7 a7", "7 a7", "7"]);
    }
}
