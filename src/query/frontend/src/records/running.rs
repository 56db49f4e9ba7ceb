//! The queries that wait or run on this node, in memory and in the file `queries.active`.
//!
//! The file is a JSON list as in Prometheus. A thread of its own writes it, so that a disk that hangs delays no query. It
//! has the queries that are older than `PAUSE`, so that a small one wakes no thread, and is at most as much behind. It is not
//! synced: it is for a process that dies, not for a machine.

use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use koios_model::Clock;
use koios_query::QueryTrace;
use koios_runtime::Tasks;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};

use super::{SHOWN_MAX, shortened};
use crate::caller::Caller;
use crate::peers::StopOutcome;

/// Time between two writes of the file.
const PAUSE: Duration = Duration::from_millis(20);
/// The age from which a rule is in the file. Hundreds of small ones begin together and wait for each other.
const RULE_AGE: Duration = Duration::from_millis(200);
/// Most queries that a node lists, and that it writes to the file. The oldest come first.
const LISTED_MAX: usize = 1000;
const WRITTEN_MAX: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum QueryKind {
    Instant,
    Range,
    Labels,
    Series,
    Rule,
    Backtest,
}

pub(crate) struct RunningQuery {
    id: u64,
    pub kind: QueryKind,
    pub text: String,
    /// Start, end and step, milliseconds.
    pub times: (i64, i64, i64),
    pub caller: Caller,
    pub started_ms: i64,
    pub started_ns: u64,
    pub trace: QueryTrace,
    pub is_waiting: AtomicBool,
    is_in_file: AtomicBool,
    pub stop: Notify,
}

pub(crate) struct RunningQueries {
    queries: Mutex<BTreeMap<u64, Arc<RunningQuery>>>,
    /// Begins at a random number, so that ids differ between nodes and processes.
    next_id: AtomicU64,
    changed: watch::Sender<()>,
}

/// Logs the queries in the file. What follows the list is the rest of a longer one.
fn log_unfinished(path: &Path) {
    let bytes = std::fs::read(path).unwrap_or_default();
    let list = serde_json::Deserializer::from_slice(&bytes).into_iter::<Vec<Value>>().next();
    if let Some(queries) = list.and_then(Result::ok).filter(|queries| !queries.is_empty()).map(Value::Array) {
        tracing::warn!(%queries, "these queries did not finish in the last run of this node");
    }
}

/// Writes the file after each change, for as long as the list exists.
async fn keep_written(running: Weak<RunningQueries>, file: Arc<File>, mut changes: watch::Receiver<()>) {
    while let Some(text) = running.upgrade().map(|running| running.file_text()) {
        let _ = file.write_all_at(text.as_bytes(), 0).and_then(|()| file.set_len(text.len() as u64));
        tokio::time::sleep(PAUSE).await;
        let _ = changes.changed().await;
    }
}

impl RunningQueries {
    pub fn start(path: PathBuf, tasks: &Tasks) -> Arc<Self> {
        log_unfinished(&path);
        let (changed, changes) = watch::channel(());
        let next_id = AtomicU64::new(RandomState::new().hash_one(0) >> 1);
        let running = Arc::new(Self { queries: Mutex::default(), next_id, changed });
        // A new file, because a Prometheus may have the old one mapped.
        let _ = std::fs::remove_file(&path);
        let start = |file| {
            let state = (Arc::downgrade(&running), Arc::new(file), changes);
            tasks.supervise_on_thread("active-queries", state, |(running, file, changes)| {
                keep_written(running, file, changes)
            })
        };
        if let Err(e) = File::create(&path).and_then(start) {
            tracing::warn!(file = %path.display(), err = %e, "running queries are not written to the file");
        }
        running
    }

    fn oldest(&self, most: usize) -> Vec<Arc<RunningQuery>> {
        self.queries.lock().values().take(most).cloned().collect()
    }

    fn file_text(&self) -> String {
        let entry = |q: Arc<RunningQuery>| json!({ "query": shortened(&q.text, 1000), "timestamp_sec": q.started_ms / 1000, "caller": q.caller.name() });
        let queries = self.oldest(WRITTEN_MAX).into_iter().filter(|q| q.is_in_file.load(Ordering::Relaxed));
        Value::from_iter(queries.map(entry)).to_string()
    }

    pub fn add(
        &self,
        kind: QueryKind,
        text: &str,
        times: (i64, i64, i64),
        caller: Caller,
        clock: &dyn Clock,
    ) -> Arc<RunningQuery> {
        let query = Arc::new(RunningQuery {
            id: self.next_id.fetch_add(1, Ordering::Relaxed),
            kind,
            text: text.to_owned(),
            times,
            caller,
            started_ms: clock.now_ms(),
            started_ns: clock.mono_ns(),
            trace: QueryTrace::default(),
            is_waiting: matches!(kind, QueryKind::Instant | QueryKind::Range).into(),
            is_in_file: false.into(),
            stop: Notify::new(),
        });
        self.queries.lock().insert(query.id, query.clone());
        query
    }

    /// Waits until somebody stops the query, and has it written to the file if it takes long enough.
    pub async fn watch(&self, query: &RunningQuery) {
        let age = if query.kind == QueryKind::Rule { RULE_AGE } else { PAUSE };
        if tokio::time::timeout(age, query.stop.notified()).await.is_err() {
            query.is_in_file.store(true, Ordering::Relaxed);
            self.changed.send_replace(());
            query.stop.notified().await;
        }
    }

    pub fn remove(&self, query: &RunningQuery) {
        self.queries.lock().remove(&query.id);
        if query.is_in_file.load(Ordering::Relaxed) {
            self.changed.send_replace(());
        }
    }

    pub fn stop(&self, id: &str, even_rules: bool) -> StopOutcome {
        match u64::from_str_radix(id, 16).ok().and_then(|id| self.queries.lock().get(&id).cloned()) {
            None => StopOutcome::NotFound,
            Some(query) if query.kind == QueryKind::Rule && !even_rules => StopOutcome::IsRule,
            Some(query) => {
                query.stop.notify_one();
                StopOutcome::Stopped
            }
        }
    }

    /// The entries of `/api/v1/cluster/queries`.
    pub fn list(&self, node: &str, now_ns: u64) -> Vec<Value> {
        let seconds = |ms: i64| ms as f64 / 1000.0;
        let entry = |q: Arc<RunningQuery>| {
            json!({
                "id": format!("{:016x}", q.id),
                "node": node,
                "kind": q.kind,
                "query": shortened(&q.text, SHOWN_MAX),
                "start": seconds(q.times.0),
                "end": seconds(q.times.1),
                "step": seconds(q.times.2),
                "state": if q.is_waiting.load(Ordering::Relaxed) { "waiting" } else { "running" },
                "startedAt": seconds(q.started_ms),
                "seconds": now_ns.saturating_sub(q.started_ns) as f64 / 1e9,
                "fetchedBytes": q.trace.fetched_bytes(),
                "caller": q.caller,
            })
        };
        self.oldest(LISTED_MAX).into_iter().map(entry).collect()
    }
}
