//! `global.query_log_file`: a line of JSON for each query, with the fields of Prometheus.
//!
//! A thread writes the lines, so that a slow file delays no query. Lines beyond `WAITING_MAX` are counted as failures.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use koios_model::timestamp::rfc3339;
use koios_runtime::Tasks;
use koios_telemetry::Counter;
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::mpsc::{Sender, channel};

use super::QueryWork;
use super::running::{QueryKind, RunningQuery};

const WAITING_MAX: usize = 4096;

pub(crate) struct QueryLog {
    tasks: Tasks,
    lines: Mutex<Option<Sender<String>>>,
    pub failures: Counter,
}

impl QueryLog {
    pub fn new(tasks: Tasks) -> Self {
        Self { tasks, lines: Mutex::default(), failures: Counter::default() }
    }

    /// Closes the file, and opens this one. A log that cannot be written costs only itself.
    pub fn open(&self, path: Option<&Path>) {
        let start = |path: &Path| {
            let file = File::options().create(true).append(true).open(path)?;
            let (sender, lines) = channel::<String>(WAITING_MAX);
            let state = (Arc::new(tokio::sync::Mutex::new((file, lines))), self.failures.clone());
            let started = self.tasks.supervise_on_thread("query-log", state, |(log, failures)| async move {
                let (file, lines) = &mut *log.lock().await;
                while let Some(line) = lines.recv().await {
                    failures.inc_by(file.write_all(line.as_bytes()).is_err().into());
                }
            });
            started.map(|()| sender)
        };
        let opened = path.and_then(|path| {
            let fix = "queries are not logged; correct global.query_log_file and reload";
            start(path).inspect_err(|e| tracing::error!(file = %path.display(), err = %e, "{fix}")).ok()
        });
        *self.lines.lock() = opened;
    }

    pub fn is_open(&self) -> bool {
        self.lines.lock().is_some()
    }

    pub fn write(&self, line: impl FnOnce() -> String) {
        let lines = self.lines.lock().clone();
        if lines.is_some_and(|lines| lines.try_send(line()).is_err()) {
            self.failures.inc();
        }
    }
}

pub(super) fn line(query: &RunningQuery, work: &QueryWork, error: Option<&str>, total_ns: u64) -> String {
    let (QueryWork { timings, stats, .. }, caller, (start, end, step)) = (work, &query.caller, query.times);
    let (seconds, time) =
        (|ns: u64| ns as f64 / 1e9, rfc3339(query.started_ms + (total_ns / 1_000_000) as i64));
    let mut line = json!({
        // Prometheus 3 writes `time`, and Prometheus 2 wrote `ts`.
        "time": time,
        "ts": time,
        "level": "INFO",
        "msg": "promql query logged",
        "params": { "end": rfc3339(end), "query": query.text, "start": rfc3339(start), "step": step / 1000 },
        "stats": {
            "timings": {
                "evalTotalTime": seconds(total_ns.saturating_sub(timings.queue_ns)),
                "resultSortTime": 0,
                "queryPreparationTime": seconds(timings.fetch_ns),
                "innerEvalTime": seconds(timings.eval_ns),
                "execQueueTime": seconds(timings.queue_ns),
                "execTotalTime": seconds(total_ns),
            },
            "samples": {
                "totalQueryableSamples": stats.samples_queryable,
                "samplesRead": stats.samples_read,
                "peakSamples": stats.samples_peak,
            },
        },
        "spanID": "0000000000000000",
    });
    match query.kind {
        QueryKind::Rule => line["ruleGroup"] = json!({ "file": caller.rule_file, "name": caller.rule_group }),
        _ => {
            line["httpRequest"] =
                json!({ "clientIP": caller.client, "method": caller.method, "path": caller.path })
        }
    }
    if let Some(error) = error {
        line["error"] = error.into();
    }
    format!("{line}\n")
}
