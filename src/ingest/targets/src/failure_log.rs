//! `scrape_failure_log_file`: one line of JSON for each failed scrape, with the fields of Prometheus.
//!
//! The file is opened for each line, so it can be rotated without a reload. A slow disk does not delay scrapes: at most
//! `WAITING_MAX` lines of a job wait, and further ones are dropped.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;

use koios_model::timestamp::rfc3339;
use koios_runtime::Tasks;
use koios_scrape::Target;
use serde_json::json;
use tokio::sync::{Mutex, mpsc};

const WAITING_MAX: usize = 4096;

/// The log of one job. Its task ends when it is dropped.
pub struct FailureLog(mpsc::Sender<String>);

impl FailureLog {
    /// Creates the file if it is missing.
    pub fn open(path: PathBuf, tasks: &Tasks) -> Self {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        let receiver = Arc::new(Mutex::new(receiver));
        tasks.supervise("scrape-failure-log", path, move |path| write_lines(path, receiver.clone()));
        Self(sender)
    }

    /// Queues the line of a failed scrape.
    pub fn record(&self, now_ms: i64, target: &Target, error: &str) {
        let line = json!({
            "time": rfc3339(now_ms),
            "level": "ERROR",
            "msg": error,
            "job_name": target.job,
            "target": target.url.to_string(),
        });
        let _ = self.0.try_send(format!("{line}\n"));
    }
}

async fn write_lines(path: PathBuf, receiver: Arc<Mutex<mpsc::Receiver<String>>>) {
    let mut receiver = receiver.lock().await;
    let mut lines = Vec::<String>::new();
    loop {
        let file = path.clone();
        let text = std::mem::take(&mut lines).concat();
        let append = move || File::options().create(true).append(true).open(file)?.write_all(text.as_bytes());
        let Ok(written) = tokio::task::spawn_blocking(append).await else { return };
        koios_telemetry::log_state!(
            written.err(),
            "cannot write scrape_failure_log_file",
            file = path.display()
        );
        if receiver.recv_many(&mut lines, WAITING_MAX).await == 0 {
            return;
        }
    }
}
