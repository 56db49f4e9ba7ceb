//! The rule groups that this node knows: from files, from the API, and from objects of the Prometheus operator.
//!
//! The functions that load block while they parse. Readers get a published list and never wait.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use koios_config::{Config, expand_globs};
use koios_documents::Driver;
use koios_model::Clock;
use koios_rules::rule_set::GroupDefaults;
use koios_rules::{Dialect, LoadedGroup, RuleError, RuleSet, RuleText};
use koios_runtime::Tasks;
use koios_telemetry::{Gauge, Registry};
use koios_versions::{Registers, Subject};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::saved_files::SavedFiles;

/// Names of the sources. They are part of the keys of groups, so all versions must have the same.
const FILES: &str = "files";
const STORED: &str = "stored";
const EXTERNAL: &str = "external";

/// The groups of all sources.
#[derive(Default)]
pub struct KnownRules {
    /// Grows with each load.
    pub revision: u64,
    pub groups: Vec<Arc<LoadedGroup>>,
    /// Why files could not be loaded.
    pub errors: Vec<RuleError>,
}

/// The flags that add to the rule files of the configuration.
pub struct RuleFileOptions {
    /// Paths or patterns of further files.
    pub patterns: Vec<PathBuf>,
    /// Replaces `global.evaluation_interval`, milliseconds.
    pub interval_ms: Option<i64>,
}

/// The rule files that were refused at the last load.
#[derive(Debug, thiserror::Error)]
#[error(
    "invalid rule files keep their old groups; all else was loaded:\n{}",
    Vec::from_iter(.0.iter().map(ToString::to_string)).join("\n")
)]
pub struct InvalidRuleFiles(Vec<RuleError>);

/// Loads rule groups, and publishes those of all sources as one list.
pub struct RuleSources {
    options: RuleFileOptions,
    clock: Arc<dyn Clock>,
    defaults: Mutex<GroupDefaults>,
    sets: Mutex<BTreeMap<&'static str, RuleSet>>,
    known: ArcSwap<KnownRules>,
    unmatched: Mutex<Vec<PathBuf>>,
    saved: Mutex<SavedFiles>,
    invalid: Gauge,
    registers: Arc<Driver<Registers>>,
    /// The revisions of the groups and of the registers when the groups got their ranks.
    ranked: Mutex<Option<(u64, u64)>>,
}

fn defaults(options: &RuleFileOptions, config: &Config) -> GroupDefaults {
    let interval_ms =
        options.interval_ms.filter(|ms| *ms > 0).unwrap_or(config.global.evaluation_interval_ms);
    GroupDefaults { interval_ms, offset_ms: config.global.rule_query_offset_ms }
}

impl RuleSources {
    pub(crate) fn new(
        options: RuleFileOptions,
        config: &Config,
        (storage, registers): (&Path, Arc<Driver<Registers>>),
        clock: Arc<dyn Clock>,
        registry: &Registry,
    ) -> Arc<Self> {
        Arc::new(Self {
            clock,
            registers,
            ranked: Mutex::default(),
            defaults: defaults(&options, config).into(),
            options,
            sets: Mutex::default(),
            known: ArcSwap::default(),
            unmatched: Mutex::default(),
            saved: SavedFiles::open(storage).into(),
            invalid: registry
                .gauge("koios_rule_files_invalid", "Number of rule files that could not be loaded."),
        })
    }

    /// The groups as they are now.
    pub fn known(&self) -> Arc<KnownRules> {
        self.known.load_full()
    }

    /// Loads the rule files. `followed` are those of the cluster's configuration, whose paths are of another machine.
    pub(crate) fn load_files(&self, config: &Config, followed: Vec<RuleText>) {
        *self.defaults.lock() = defaults(&self.options, config);
        let configured = if config.file.is_some() { &config.rule_files[..] } else { &[] };
        let mut paths = BTreeSet::new();
        let mut unmatched = Vec::new();
        let mut awaited = Vec::new();
        let mut by_pattern = Vec::new();
        let mut saved = self.saved.lock();
        if saved.is_of_last_process {
            self.sets.lock().entry(FILES).or_default().load(saved.texts().map(Ok));
        }
        for pattern in configured.iter().chain(&self.options.patterns) {
            let mut found = expand_globs(std::slice::from_ref(pattern));
            // Directories match patterns too, such as `..data` in a mounted ConfigMap.
            found.retain(|path| path.try_exists().unwrap_or(true) && !path.is_dir());
            if found.is_empty() {
                // No error, as in Prometheus: charts name files that exist only when they have rules.
                tracing::warn!(file = %pattern.display(), "there is no such rule file");
                unmatched.push(pattern.clone());
            }
            let mut names = Vec::from_iter(found.iter().map(|path| path.display().to_string()));
            if found.is_empty() {
                let absent = saved.awaited(pattern);
                names.extend(absent.iter().map(|error| error.file.clone()));
                awaited.extend(absent);
            }
            by_pattern.push((pattern.to_string_lossy().into_owned(), BTreeSet::from_iter(names)));
            paths.extend(found);
        }
        *self.unmatched.lock() = unmatched;
        let read = paths.iter().map(|path| RuleText::read(path));
        self.load(FILES, followed.into_iter().map(Ok).chain(read).chain(awaited.into_iter().map(Err)));
        let in_force = self.files();
        let of_pattern = |(pattern, names): (String, BTreeSet<String>)| {
            (pattern, in_force.iter().filter(|text| names.contains(&text.file)).cloned().collect())
        };
        saved.save(by_pattern.into_iter().map(of_pattern).collect());
    }

    /// The rule files in force.
    pub(crate) fn files(&self) -> Vec<RuleText> {
        self.sets.lock().get(FILES).map(RuleSet::texts).unwrap_or_default()
    }

    /// The paths and patterns for which the last load found no file.
    pub(crate) fn unmatched(&self) -> Vec<PathBuf> {
        self.unmatched.lock().clone()
    }

    pub(crate) fn check_files(&self) -> Result<(), InvalidRuleFiles> {
        let errors = self.sets.lock().get(FILES).map(|set| set.errors.clone()).unwrap_or_default();
        if errors.is_empty() { Ok(()) } else { Err(InvalidRuleFiles(errors)) }
    }

    pub(crate) fn set_stored(&self, texts: impl IntoIterator<Item = Result<RuleText, RuleError>>) {
        self.load(STORED, texts);
    }

    /// Loads the PrometheusRule objects whenever discovery has read others.
    pub(crate) fn follow_operator(
        self: &Arc<Self>,
        tasks: &Tasks,
        objects: watch::Receiver<BTreeMap<String, String>>,
    ) {
        tasks.supervise("operator-rules", (self.clone(), objects), |(sources, mut objects)| async move {
            // Discovery may have read the saved objects already.
            objects.mark_changed();
            while objects.changed().await.is_ok() {
                let files = objects.borrow_and_update().clone();
                let sources = sources.clone();
                let _ = tokio::task::spawn_blocking(move || sources.set_external(files)).await;
            }
        });
    }

    /// Replaces the rules from objects of the Prometheus operator: YAML by the name that the API shows as file.
    fn set_external(&self, files: BTreeMap<String, String>) {
        let modified_ms = self.clock.now_ms();
        self.load(EXTERNAL, files.into_iter().map(|(file, text)| Ok(RuleText { file, text, modified_ms })));
    }

    fn load(&self, source: &'static str, texts: impl IntoIterator<Item = Result<RuleText, RuleError>>) {
        let mut sets = self.sets.lock();
        let dialect = if source == STORED { Dialect::Mimir } else { Dialect::Prometheus };
        sets.entry(source).or_insert_with(|| RuleSet::new(dialect)).load(texts);
        let before = self.known();
        let defaults = *self.defaults.lock();
        let errors: Vec<_> = sets.values().flat_map(|set| set.errors.clone()).collect();
        for RuleError { file, what } in errors.iter().filter(|e| !before.errors.contains(e)) {
            tracing::error!(file, err = what, "cannot load a rule file; its groups stay as they were");
        }
        self.invalid.set(errors.len() as f64);
        let groups = sets.iter().flat_map(|(source, set)| set.groups(source, defaults)).collect();
        self.known.store(Arc::new(KnownRules {
            revision: before.revision + 1,
            groups: self.with_ranks(groups),
            errors,
        }));
    }

    /// Writes the versions of this node into the registers, and follows the ranks there. Only for a node that is ready, because by
    /// then it has the registers of its peers. `is_followed`: the rule files came from the cluster.
    pub(crate) fn rank_groups(&self, is_followed: bool) {
        // A load that is running has the next call rank its groups.
        let Some(_sets) = self.sets.try_lock() else { return };
        let (known, mut ranked) = (self.known(), self.ranked.lock());
        if ranked.is_none_or(|(revision, _)| revision != known.revision) {
            let digests = known.groups.iter().map(|group| (group.key, group.digest)).collect();
            let by_reload = ranked.is_some() && !is_followed;
            self.registers.change(|all| all.record(Subject::Rules, &digests, by_reload, self.clock.now_ms()));
        }
        let revisions = (known.revision, self.registers.revision());
        if ranked.replace(revisions) != Some(revisions) {
            let groups = self.with_ranks(known.groups.clone());
            if !groups.iter().map(Arc::as_ptr).eq(known.groups.iter().map(Arc::as_ptr)) {
                self.known.store(Arc::new(KnownRules {
                    revision: known.revision + 1,
                    groups,
                    errors: known.errors.clone(),
                }));
            }
        }
    }

    fn with_ranks(&self, mut groups: Vec<Arc<LoadedGroup>>) -> Vec<Arc<LoadedGroup>> {
        let registers = self.registers.read();
        for group in &mut groups {
            let rank = registers.version(Subject::Rules, group.key, group.digest).rank;
            if group.rank != rank {
                Arc::make_mut(group).rank = rank;
            }
        }
        groups
    }
}
