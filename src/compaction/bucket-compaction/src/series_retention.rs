//! A node's retention by series: the present one for queries, and with it the earlier ones for compaction.
//!
//! Compaction removes only what no retention of the last grace period keeps, so a change can be taken back. The file
//! `cluster/retention.json` has them. What came before the first one is not known, and counts as keeping everything.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::join::identity::replace_file;
use koios_cluster::state_file;
use koios_compact::retention::RetentionHold;
use koios_compact::series_changes::{RetentionPlan, RetentionRule, SeriesPolicy};
use koios_config::{Config, SeriesRetentionConfig};
use koios_model::{Matcher, Reloadable};
use koios_node_storage::{BlockStorage, StorageError};
use koios_promql::ParseError;
use koios_store::installations::BlockOwner;
use koios_store::{BlockFilter, ExpiredSamples};
use koios_tenant::TenantRetention;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const UPDATE_INTERVAL: Duration = Duration::from_secs(10);
/// After more changes within a grace period, nothing is removed until it has ended.
const EARLIER_MAX: usize = 16;

/// Parses a series selector, also one that matches the empty label set.
///
/// # Errors
/// That of the text as it is.
pub fn parse_any_selector(text: &str) -> Result<Vec<Matcher>, ParseError> {
    const ADDED: &str = "__koios_any__";
    koios_promql::parse_selector(text).or_else(|error| {
        let mut matchers = koios_promql::parse_selector(&text.replacen('{', &format!("{{{ADDED}!=\"\","), 1))
            .or(Err(error))?;
        matchers.retain(|m| m.name != ADDED);
        Ok(matchers)
    })
}

/// Reads the entries of `retention_by_series`.
///
/// # Errors
/// The first invalid selector or tenant.
pub fn retention_rules(entries: &[SeriesRetentionConfig]) -> Result<Vec<RetentionRule>, StorageError> {
    let rule = |entry: &SeriesRetentionConfig| {
        let place = || format!("retention_by_series: {}", entry.selector);
        let matchers = parse_any_selector(&entry.selector).map_err(|e| StorageError::context(place(), e))?;
        entry
            .tenant
            .iter()
            .try_for_each(|name| koios_tenant::names::check(name))
            .map_err(|e| StorageError::context(place(), e))?;
        Ok(RetentionRule { matchers, tenant: entry.tenant.clone(), retention_ms: entry.retention_ms })
    };
    entries.iter().map(rule).collect()
}

/// The entries as a YAML list; empty if there are none.
pub fn rules_text(entries: &[SeriesRetentionConfig]) -> String {
    if entries.is_empty() {
        String::new()
    } else {
        koios_config::to_yaml(&entries.iter().map(SeriesRetentionConfig::to_value).collect())
    }
}

/// The stored form of a `RetentionPlan`.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct PlanText {
    rules: String,
    local_ms: i64,
    of_blocks: Vec<(String, [i64; 3])>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct History {
    present: PlanText,
    /// Each with the time at which it was replaced, milliseconds.
    earlier: Vec<(PlanText, i64)>,
}

impl History {
    fn all(&self) -> impl Iterator<Item = &PlanText> {
        [&self.present].into_iter().chain(self.earlier.iter().map(|(text, _)| text))
    }

    /// Takes the configured retention. Without any selector, nothing is remembered.
    fn advance(&mut self, configured: &PlanText, now_ms: i64, grace_ms: i64) {
        if self.present != *configured {
            let replaced = std::mem::replace(&mut self.present, configured.clone());
            self.earlier.push((replaced, now_ms));
        }
        self.earlier.retain(|(text, at_ms)| text != configured && now_ms.saturating_sub(*at_ms) < grace_ms);
        if self.earlier.len() > EARLIER_MAX {
            let keeps_all = PlanText { rules: "[]".to_owned(), ..PlanText::default() };
            self.earlier = vec![(keeps_all, now_ms)];
        }
        if self.all().all(|text| text.rules.is_empty()) {
            *self = Self::default();
        }
    }
}

#[derive(Default)]
struct RetentionState {
    configured: PlanText,
    grace_ms: i64,
    history: History,
    /// The history that the policy has, and that in the file.
    applied: History,
    saved: History,
}

/// The retention by series of this node.
pub struct SeriesRetention {
    /// What its compaction follows.
    pub policy: SeriesPolicy,
    /// The blocks that it applies to.
    pub applies_to: BlockFilter,
    pub(crate) storage: Arc<BlockStorage>,
    tenants: TenantRetention,
    hold: Reloadable<RetentionHold>,
    file: PathBuf,
    state: Mutex<RetentionState>,
}

impl SeriesRetention {
    /// Reads the file, and applies a configuration as `configure` does.
    pub fn open(
        storage: Arc<BlockStorage>,
        tenants: TenantRetention,
        hold: Reloadable<RetentionHold>,
        config: &Config,
        local_ms: i64,
    ) -> Arc<Self> {
        let file = storage.dir.join("cluster").join("retention.json");
        let saved: History = state_file::read(&file).unwrap_or_default();
        let (own, takes_others) =
            (storage.own_blocks().clone(), storage.own_bucket || config.koios.compact.include_thanos_blocks);
        let retention = Self {
            policy: SeriesPolicy { owns_guards: !storage.own_bucket, ..SeriesPolicy::default() },
            applies_to: Arc::new(move |meta| match own.owner(meta) {
                BlockOwner::Own => takes_others || !meta.is_foreign(),
                BlockOwner::Producer => takes_others,
                BlockOwner::Other => false,
            }),
            state: Mutex::new(RetentionState { history: saved.clone(), saved, ..RetentionState::default() }),
            storage,
            tenants,
            hold,
            file,
        };
        retention.configure(config, local_ms);
        Arc::new(retention)
    }

    /// Takes a new configuration. `local_ms` is the retention by time of a node's own bucket.
    pub fn configure(&self, config: &Config, local_ms: i64) {
        let (compact, is_local, mut state) =
            (&config.koios.compact, self.storage.own_bucket, self.state.lock());
        let of_blocks =
            compact.retention_overrides.iter().cloned().chain([("{}".to_owned(), compact.retention_ms)]);
        state.configured = PlanText {
            rules: rules_text(&compact.retention_by_series),
            local_ms: if is_local { local_ms } else { 0 },
            of_blocks: of_blocks.filter(|_| compact.enabled || !is_local).collect(),
        };
        state.grace_ms = compact.retention_grace_ms;
        self.update(&mut state);
    }

    /// Lets samples expire, and grace periods end, as time passes.
    pub async fn run(self: Arc<Self>) {
        loop {
            koios_runtime::next_tick(UPDATE_INTERVAL).await;
            self.update(&mut self.state.lock());
        }
    }

    fn update(&self, state: &mut RetentionState) {
        let now_ms = self.storage.clock.now_ms();
        state.history.advance(&state.configured, now_ms, self.hold.get().extend(state.grace_ms, now_ms));
        let is_on = state.history != History::default();
        if state.history != state.applied {
            let read = |text| {
                let plan = self.read(text).inspect_err(
                    |why| tracing::error!(err = %why, "invalid retention; all samples are kept"),
                );
                Arc::new(plan.unwrap_or_default())
            };
            self.policy.retention.set(state.history.all().filter(|_| is_on).map(read).collect());
            state.applied = state.history.clone();
            let until = state
                .history
                .earlier
                .last()
                .map(|(_, at_ms)| koios_model::timestamp::rfc3339(at_ms.saturating_add(state.grace_ms)));
            tracing::info!(reversible_until = until, "retention by series applied");
        }
        if state.history != state.saved {
            let saved = replace_file(&self.file, &serde_json::to_string(&state.history).unwrap_or_default());
            if saved.is_ok() {
                state.saved = state.history.clone();
            }
            koios_telemetry::log_state!(
                advice: "make the storage directory writable. Until then, a restart loses this state",
                saved.err(),
                "cannot save the retention by series, will retry"
            );
        }
        let present = self.policy.retention.get().into_iter().next();
        let expired = present.map(|plan| ExpiredSamples::new(plan, now_ms, self.applies_to.clone()));
        self.storage.view().status().expired.set(expired.clone());
        self.storage.block_pool.hide(expired);
    }

    fn read(&self, text: &PlanText) -> Result<RetentionPlan, StorageError> {
        let entries =
            koios_config::parse_series_retention(&text.rules, "rules").map_err(StorageError::other)?;
        let of_blocks =
            text.of_blocks.iter().map(|(selector, ms)| parse_any_selector(selector).map(|set| (set, *ms)));
        Ok(RetentionPlan {
            rules: retention_rules(&entries)?,
            local_ms: text.local_ms,
            of_blocks: of_blocks.collect::<Result<_, _>>().map_err(StorageError::other)?,
            tenants: if text.of_blocks.is_empty() && entries.is_empty() {
                TenantRetention::default()
            } else {
                self.tenants.clone()
            },
        })
    }

    /// The retention with these entries, as YAML, in place of the configured ones.
    ///
    /// # Errors
    /// When they are invalid.
    pub fn planned(&self, rules: Option<&str>) -> Result<RetentionPlan, StorageError> {
        let configured = self.state.lock().configured.clone();
        self.read(&PlanText { rules: rules.unwrap_or(&configured.rules).to_owned(), ..configured })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_retention_counts_for_a_grace_period_after_its_end() {
        let mut history = History::default();
        let mut after = |rules: &str, now_ms| {
            history.advance(
                &PlanText { rules: rules.to_owned(), local_ms: 7, of_blocks: Vec::new() },
                now_ms,
                10,
            );
            Vec::from_iter(history.all().map(|text| format!("{}{}", text.rules, text.local_ms))).join(" ")
        };
        for (rules, now_ms, kept) in [
            ("", 0, "0"),
            ("a", 1, "a7 0"),
            ("b", 5, "b7 0 a7"),
            ("b", 11, "b7 a7"),
            ("a", 14, "a7 b7"),
            ("", 30, "7 a7"),
            ("", 40, "0"),
        ] {
            assert_eq!(after(rules, now_ms), kept, "at {now_ms}");
        }
        (0..EARLIER_MAX).for_each(|n| drop(after(&n.to_string(), 50)));
        assert_eq!(after("", 50), "7 []0");
    }

    #[test]
    fn a_selector_may_match_everything() {
        for (text, count) in [
            ("{}", Some(0)),
            ("{a!=\"b\"}", Some(1)),
            ("up", Some(1)),
            ("", None),
            ("{a=}", None),
            ("{}[1m]", None),
        ] {
            assert_eq!(parse_any_selector(text).ok().map(|set| set.len()), count, "{text}");
        }
    }
}
