//! A node's retention by time: the present one for all that ask what is kept, and with it the earlier ones for compaction.
//!
//! Under a retention by series, compaction removes only what no retention of the last grace period keeps. Whole blocks go at
//! once, and `RemovedBlocks` keeps them for that time.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::join::identity::replace_file;
use koios_cluster::{Problem, state_file};
use koios_compact::retention::RetentionHold;
use koios_compact::series_changes::{DownsampledSources, RetentionPlan, SeriesPolicy};
use koios_config::Config;
use koios_config::cluster_settings::{CLUSTER_SETTINGS, RETENTION};
use koios_model::Reloadable;
use koios_model::timestamp::rfc3339;
use koios_node_storage::removed_blocks::GracePeriod;
use koios_node_storage::{BlockStorage, StorageError};
use koios_store::installations::BlockOwner;
use koios_store::{BlockFilter, ExpiredSamples};
use koios_tenant::TenantRetention;
use parking_lot::Mutex;

use crate::retention_history::{PlanText, RetentionHistory};
use crate::retention_list::{entry_warnings, retention_rules};

/// How often a change of the blocks or of the agreement is looked for, and how often time is taken into account.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const UPDATE_CHECKS: u32 = 10;
const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;

#[derive(Default)]
struct RetentionState {
    config: Config,
    local_ms: i64,
    history: RetentionHistory,
    /// The history that the policy has, and that in the file.
    applied: RetentionHistory,
    saved: RetentionHistory,
    problems: Vec<Problem>,
}

/// The retention by time of this node.
pub struct SeriesRetention {
    /// What its compaction follows.
    pub policy: SeriesPolicy,
    /// The blocks that it applies to.
    pub applies_to: BlockFilter,
    /// What the other nodes agree to.
    pub hold: Reloadable<RetentionHold>,
    pub(crate) storage: Arc<BlockStorage>,
    present: Reloadable<Arc<RetentionPlan>>,
    tenants: TenantRetention,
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
        let saved: RetentionHistory = state_file::read(&file).unwrap_or_default();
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
            present: Reloadable::default(),
            storage,
            tenants,
            hold,
            file,
        };
        retention.configure(config, local_ms);
        Arc::new(retention)
    }

    /// The retention in force.
    pub fn plan(&self) -> Arc<RetentionPlan> {
        self.present.get()
    }

    /// Whether no series of a block is kept, neither now nor by a retention that may still be returned to.
    pub fn has_ended_for(&self, meta: &koios_block::BlockMeta) -> bool {
        let mut plans = self.policy.retention.get().into_iter().chain([self.plan()]);
        plans.all(|plan| plan.keeps_nothing_of(meta, self.now_ms()))
    }

    /// What `/cluster` says of the retention by series.
    pub fn problems(&self) -> Vec<Problem> {
        self.state.lock().problems.clone()
    }

    /// Takes a new configuration. `local_ms` is the retention by time of a node's own bucket.
    pub fn configure(&self, config: &Config, local_ms: i64) {
        let mut state = self.state.lock();
        let compact = &config.koios.compact;
        let is_default = compact.retention_by_series.is_empty()
            && compact.retention_grace_ms == Config::default().koios.compact.retention_grace_ms;
        let now_ms = self.storage.clock.now_ms();
        state.history.configure(&self.text(config, local_ms), compact.retention_grace_ms, is_default, now_ms);
        (state.config, state.local_ms) = (config.clone(), local_ms);
        self.update(&mut state);
    }

    /// Lets samples expire, and grace periods end, as time passes.
    pub async fn run(self: Arc<Self>) {
        let mut seen = None;
        for check in (0..UPDATE_CHECKS).cycle() {
            koios_runtime::next_tick(CHECK_INTERVAL).await;
            let now = Some((self.hold.get().is_disputed, self.storage.view().digest()));
            if std::mem::replace(&mut seen, now) != now || check == 0 {
                self.update(&mut self.state.lock());
            }
        }
    }

    fn text(&self, config: &Config, local_ms: i64) -> PlanText {
        PlanText::new(config, self.storage.own_bucket.then_some(local_ms))
    }

    /// The time from which queries count ages. Until the nodes have agreed on one, it is that of the clock.
    fn now_ms(&self) -> i64 {
        let now_ms = self.storage.clock.now_ms();
        Some(self.hold.get().limit_time(now_ms)).filter(|ms| *ms > i64::MIN).unwrap_or(now_ms)
    }

    fn update(&self, state: &mut RetentionState) {
        let hold = self.hold.get();
        let now_ms = self.storage.clock.now_ms();
        if hold.is_disputed {
            state.history.postpone(now_ms - now_ms % MINUTE_MS);
        }
        state.history.advance(hold.limit_time(now_ms));
        let history = &state.history;
        self.storage
            .removed
            .grace
            .set(GracePeriod { length_ms: history.grace_ms, retention_changed_ms: history.changed_ms() });
        if !history.all().eq(state.applied.all()) {
            let read = |text: &PlanText| {
                let plan = text.read(&self.tenants).inspect_err(
                    |why| tracing::error!(err = %why, "invalid retention; all samples are kept"),
                );
                Arc::new(plan.unwrap_or_default())
            };
            let plans = Vec::from_iter(history.all().map(read));
            self.present.set(plans[0].clone());
            self.policy.retention.set(if history.has_selectors() { plans } else { Vec::new() });
            if history.has_selectors() {
                let until = history.changed_ms().map(|at_ms| rfc3339(at_ms.saturating_add(history.grace_ms)));
                tracing::info!(reversible_until = until, "retention by series applied");
            }
            state.applied = history.clone();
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
        // Another node may keep what this one would hide, and answers are made of the blocks of both.
        self.hide(state.history.has_selectors() && !hold.is_disputed, &state.config);
        let of_entries = entry_warnings(&state.config)
            .into_iter()
            .map(|cause| Problem::note(&cause, "correct the list".to_owned()));
        state.problems = of_entries.chain(self.grace_note(&state.history)).collect();
    }

    fn hide(&self, is_on: bool, config: &Config) {
        let view = self.storage.view();
        let expired = is_on.then(|| {
            let sound = view.active_blocks().filter(|meta| !view.damaged_blocks().contains_key(&meta.ulid));
            let downsamples = config.koios.compact.enabled && config.koios.compact.downsampling;
            let downsampled = downsamples.then(|| DownsampledSources::of(sound.map(|meta| &**meta)));
            ExpiredSamples::new(self.plan(), self.now_ms(), self.applies_to.clone(), downsampled)
        });
        view.status().expired.set(expired.clone());
        self.storage.block_pool.hide(expired);
    }

    /// Says what the end of the grace period will remove. All nodes word it alike, so that `/cluster` shows it once.
    fn grace_note(&self, history: &RetentionHistory) -> Option<Problem> {
        let plans = self.policy.retention.get();
        let view = self.storage.view();
        let now_ms = self.now_ms();
        history.changed_ms()?;
        let (present, earlier) = plans.split_first()?;
        let blocks = view.active_blocks().filter(|meta| (self.applies_to)(meta));
        let losing =
            blocks.filter(|meta| earlier.iter().any(|plan| plan.keeps_more_than(present, meta, now_ms)));
        let oldest_ms = losing.map(|meta| meta.min_time).min()?;
        let end_ms = history.changed_ms()?.saturating_add(history.grace_ms);
        let cause = format!(
            "the retention has changed and keeps less. From {} on, it removes samples back to {} for good",
            rfc3339(end_ms - end_ms % HOUR_MS),
            rfc3339(oldest_ms - oldest_ms.rem_euclid(24 * HOUR_MS))
        );
        let advice = "`koios cluster retention-preview` shows who reads them. To keep them, put the earlier retention back";
        Some(Problem::note(&cause, advice.to_owned()))
    }

    /// The retention with other values for some settings of the cluster, and with these entries as YAML in place of the
    /// configured ones. Also returns the warnings about its entries.
    ///
    /// # Errors
    /// When they are invalid.
    pub fn planned(
        &self,
        rules: Option<&str>,
        settings: &serde_json::Map<String, serde_json::Value>,
    ) -> Result<(RetentionPlan, Vec<String>), StorageError> {
        let (mut config, mut local_ms) = {
            let state = self.state.lock();
            (state.config.clone(), state.local_ms)
        };
        for (name, value) in settings {
            if !CLUSTER_SETTINGS.iter().any(|setting| setting.name == name && setting.set(&mut config, value))
            {
                return Err(format!("`{name}` is no setting of the cluster, or its value is invalid").into());
            }
            if name == RETENTION {
                local_ms = config.storage.tsdb.retention_time_ms.unwrap_or(0);
            }
        }
        if let Some(rules) = rules {
            let entries =
                koios_config::parse_series_retention(rules, "rules").map_err(StorageError::other)?;
            retention_rules(&entries)?;
            config.koios.compact.retention_by_series = entries;
        }
        Ok((self.text(&config, local_ms).read(&self.tenants)?, entry_warnings(&config)))
    }
}
