//! Keeps the load of this node and the events of the cluster, in memory and in the storage directory. Calls no peer.
//!
//! The last events that only this node knows of are a `Report`, so that the others still have them when it is dead. Both
//! files are hints: a disk that does not take them costs only the history before the next start.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_compact::disk_usage::used_and_available_bytes;
use koios_model::atomic_file;
use koios_node_storage::NodeStorage;
use koios_peer_calls::{PeerCalls, Report};
use koios_runtime::free_memory::FreeMemory;
use koios_runtime::until_tick;
use koios_status::overview::events::{Event, EventHistory, EventLevel, HEALTH};
use koios_status::overview::load::{INTERVAL_MS, Load, LoadHistory, Totals};
use koios_status::{HealthLevel, health, with_status_input};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::node_reporter::{NodeReporter, ReportSources};

const LOAD_FILE: &str = "load.json";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of readings of the load between two writes of its file.
const READINGS_PER_SAVE: u64 = 12;
/// Number of events in `LastEvents`.
const LAST_EVENTS: usize = 8;
/// A failure of compaction that repeats itself is an event once in this time, milliseconds.
const REPEAT_MS: i64 = 3_600_000;

#[derive(Serialize, Deserialize)]
struct LastEvents(Vec<Event>);

impl Report for LastEvents {
    const NAME: &'static str = "last_events";
}

fn directory(storage: &NodeStorage) -> PathBuf {
    storage.dir.join("cluster")
}

impl NodeReporter {
    /// Reads the histories of earlier processes, starts to record, and answers the calls of peers.
    pub fn start(sources: ReportSources, calls: &PeerCalls) -> Arc<Self> {
        let directory = directory(&sources.storage);
        let history = Arc::new(EventHistory::open(&directory, sources.runtime.clock.now_ms()));
        let load = LoadHistory::from_json(&std::fs::read(directory.join(LOAD_FILE)).unwrap_or_default());
        let reporter = Arc::new(Self { sources, history, load: Mutex::new(load) });
        let tasks = &reporter.sources.runtime.tasks;
        tasks.supervise("event-recorder", reporter.clone(), record_events);
        tasks.supervise("load-recorder", reporter.clone(), record_load);
        reporter.register(calls);
        reporter
    }
}

/// Runs work that may wait for the disk. Its panic is that of the caller.
pub(super) async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    match tokio::task::spawn_blocking(work).await {
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        result => result.ok(),
    }
}

/// After a restart of this loop it reads everything again, and the history ignores what it has.
async fn record_events(reporter: Arc<NodeReporter>) {
    let ReportSources { runtime, querier, log, is_restarted, .. } = &reporter.sources;
    let (history, reports) = (&reporter.history, querier.coordinator().peers.reports());
    // The reader only ends the pause, so that the last events of a shutdown are written too.
    let (mut reader, mut seq, mut versions) = (log.read_from(0), 0, BTreeMap::new());
    loop {
        let (view, now_ms) = (querier.view(), runtime.clock.now_ms());
        let logged = log.events_since(seq);
        seq = logged.last().map_or(seq, |event| event.seq);
        let mut new =
            Vec::from_iter(logged.iter().filter_map(|event| Event::from_log(event, &view, *is_restarted)));
        new.extend(
            reporter.activity().take_news().into_iter().filter(|event| !is_repeated(&reporter, event)),
        );
        versions.retain(|name, _| view.members.contains_key(name));
        for peer in view.peers() {
            let version = (peer.generation, reports.version::<LastEvents>(peer));
            if versions.get(&peer.name) != Some(&version) {
                versions.insert(peer.name.clone(), version);
                new.extend(reports.get::<LastEvents>(peer).into_iter().flat_map(|last| last.0));
            }
        }
        history.add(new, now_ms);
        if history.has_unsaved() {
            let last = history.newest(LAST_EVENTS, |event| event.observer == view.me && event.is_private());
            reports.publish(Some(&LastEvents(last)));
            let history = history.clone();
            if let Some(Err(why)) = on_thread(move || history.save()).await {
                tracing::debug!(err = %why, "events not saved");
            }
        }
        match &mut reader {
            Some(open) => {
                if matches!(
                    tokio::time::timeout(until_tick(view.paced(CHECK_INTERVAL)), open.next()).await,
                    Ok(None)
                ) {
                    reader = None;
                }
            }
            None => tokio::time::sleep(CHECK_INTERVAL).await,
        }
    }
}

/// Whether the last event of a compaction group is the same failure, not long ago.
fn is_repeated(reporter: &NodeReporter, event: &Event) -> bool {
    let last = || reporter.history.newest(1, |other| other.group == event.group).pop();
    let is_same =
        |last: Event| (&last.what, &last.why) == (&event.what, &event.why) && event.at - last.at < REPEAT_MS;
    event.level == EventLevel::Problem && last().is_some_and(is_same)
}

async fn record_load(reporter: Arc<NodeReporter>) {
    let memory = Arc::new(FreeMemory::detect(0));
    let (mut readings, mut health) = (0, HealthWatch::new(&reporter));
    loop {
        readings += 1;
        let (shared, memory) = (reporter.clone(), memory.clone());
        on_thread(move || read_load(&shared, &memory, readings % READINGS_PER_SAVE == 0)).await;
        health.update(&reporter);
        // Rates need two readings.
        let pause =
            if readings < 3 { CHECK_INTERVAL } else { Duration::from_millis(INTERVAL_MS.unsigned_abs()) };
        tokio::time::sleep(pause).await;
    }
}

fn read_load(reporter: &NodeReporter, memory: &FreeMemory, saves: bool) {
    let ReportSources { runtime, storage, queries, latencies, targets, rules, .. } = &reporter.sources;
    let (head, disk) = (storage.heads.stats(), used_and_available_bytes(&storage.dir).ok());
    let (begun, running) = queries.query_counts();
    let load = Load {
        series: head.as_ref().map(|head| head.series as f64),
        targets: Some(targets.active() as f64),
        rule_groups: Some(rules.group_count() as f64),
        running_queries: Some(running),
        cores: std::thread::available_parallelism().ok().map(|cores| cores.get() as f64),
        memory_bytes: koios_telemetry::resident_bytes(),
        memory_limit_bytes: memory.limit().map(|bytes| bytes as f64),
        disk_used_bytes: disk.map(|(used, _)| used as f64),
        disk_cache_bytes: Some(storage.block_pool.cached_bytes() as f64),
        disk_bytes: disk.map(|(used, available)| used as f64 + available as f64),
        ..Load::default()
    };
    let totals = Totals {
        mono_ns: runtime.clock.mono_ns(),
        samples: head.map(|head| head.samples_appended as f64),
        queries: Some(begun),
        cpu_seconds: koios_telemetry::cpu_seconds(),
        requests: latencies.each_ref().map(|seconds| [seconds.count() as f64, seconds.sum() * 1000.0]),
    };
    let mut history = reporter.load.lock();
    history.record(runtime.clock.now_ms(), load, totals);
    let json = saves.then(|| history.to_json());
    drop(history);
    if let Some(Err(why)) =
        json.map(|json| atomic_file::write_unsynced(&directory(storage).join(LOAD_FILE), &json))
    {
        tracing::debug!(err = %why, "load not saved");
    }
}

/// Makes an event of each change of the cluster's health that has lasted for one interval.
struct HealthWatch {
    /// The text of the last event.
    told: String,
    /// The level at the last check, and since when it holds.
    seen: (HealthLevel, i64),
}

fn health_text(level: HealthLevel) -> String {
    format!("the cluster is {}", level.as_str())
}

impl HealthWatch {
    fn new(reporter: &NodeReporter) -> Self {
        let last = reporter.history.newest(1, |event| event.kind == HEALTH).pop();
        let told = last.map_or(health_text(HealthLevel::Healthy), |event| event.what);
        Self { told, seen: (HealthLevel::Healthy, i64::MAX) }
    }

    fn update(&mut self, reporter: &NodeReporter) {
        let ReportSources { runtime, querier, storage, .. } = &reporter.sources;
        let now_ms = runtime.clock.now_ms();
        if !querier.view().local_member().is_some_and(|me| me.is_ready()) {
            return;
        }
        let health = with_status_input(querier, now_ms, health::health);
        self.seen =
            (health.level, if health.level == self.seen.0 { self.seen.1.min(now_ms) } else { now_ms });
        let what = health_text(health.level);
        if now_ms - self.seen.1 >= INTERVAL_MS && what != self.told {
            self.told.clone_from(&what);
            let worst = health.issues.into_iter().next().filter(|_| health.level != HealthLevel::Healthy);
            let event = Event {
                at: now_ms,
                observer: storage.node.clone(),
                kind: HEALTH.to_owned(),
                level: if worst.is_some() { EventLevel::Problem } else { EventLevel::Notice },
                what,
                why: worst.map(|issue| issue.cause).unwrap_or_default(),
                ..Event::default()
            };
            reporter.history.add([event], now_ms);
        }
    }
}
