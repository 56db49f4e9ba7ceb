//! Reads the files with the limits of tenants, and reads them again when they change.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{NodeProblems, Problem};
use koios_model::decode_text;
use koios_runtime::{Tasks, next_tick};
use koios_tenant::{LimitTable, Tenancy};

use crate::state::NodeConfiguration;

const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The content of each file of limits, or why it cannot be read.
type LimitTexts = Vec<Result<String, String>>;

/// A file of limits that cannot be read or is invalid.
#[derive(Debug, thiserror::Error)]
#[error("--tenants.limits-file={}: {why}", file.display())]
pub struct LimitFileError {
    file: PathBuf,
    why: String,
}

/// The files of `--tenants.limits-file`.
#[derive(Clone)]
pub struct LimitFiles {
    /// The paths, in the order of the flags.
    pub paths: Vec<PathBuf>,
    /// Tells a tenant that has reached a limit how to request more.
    pub help: String,
}

impl LimitFiles {
    /// The texts of the files.
    pub fn read(&self) -> Result<Vec<String>, LimitFileError> {
        let texts = self.paths.iter().zip(self.texts());
        texts.map(|(file, text)| text.map_err(|why| LimitFileError { file: file.clone(), why })).collect()
    }

    /// The limits in the texts of these files, or in those of the cluster if there are no files.
    pub fn table(&self, texts: &[String]) -> Result<Arc<LimitTable>, LimitFileError> {
        self.parse(&texts.iter().cloned().map(Ok).collect())
    }

    /// Starts to apply changes of the files to `tenancy`, and to pass them on to nodes without files.
    pub fn follow(
        self,
        tasks: &Tasks,
        tenancy: Arc<Tenancy>,
        configuration: Arc<NodeConfiguration>,
        problems: Arc<NodeProblems>,
    ) {
        if !self.paths.is_empty() {
            tasks.supervise("tenant-limits", self, move |files| {
                files.watch(tenancy.clone(), configuration.clone(), problems.clone())
            });
        }
    }

    fn texts(&self) -> LimitTexts {
        let read = |file| {
            let bytes = std::fs::read(file).map_err(|e| format!("{e}. Check the path"))?;
            decode_text(bytes).map_err(|e| e.to_string())
        };
        self.paths.iter().map(read).collect()
    }

    fn parse(&self, texts: &LimitTexts) -> Result<Arc<LimitTable>, LimitFileError> {
        let mut table = LimitTable::new(&self.help);
        let of_cluster = PathBuf::from("(of another node)");
        for (file, text) in self.paths.iter().chain(std::iter::repeat(&of_cluster)).zip(texts) {
            let ignored = text.clone().and_then(|text| table.add_yaml(&text).map_err(|e| e.to_string()));
            let ignored = ignored.map_err(|why| LimitFileError { file: file.clone(), why })?;
            if !ignored.is_empty() {
                let keys = Vec::from_iter(ignored).join(",");
                tracing::warn!(file = %file.display(), keys, "these keys in the limits of tenants have no effect");
            }
        }
        Ok(Arc::new(table))
    }

    /// Applies the files when two reads agree: half a file could give a tenant a shorter retention.
    async fn watch(
        self,
        tenancy: Arc<Tenancy>,
        configuration: Arc<NodeConfiguration>,
        problems: Arc<NodeProblems>,
    ) {
        let mut last = LimitTexts::new();
        let mut is_applied = true;
        loop {
            let texts = tokio::task::block_in_place(|| self.texts());
            if texts != last {
                last = texts;
                is_applied = false;
            } else if !std::mem::replace(&mut is_applied, true) {
                let parsed = tokio::task::block_in_place(|| self.parse(&texts));
                let error = parsed.map(|table| tenancy.limits.set(table)).err().map(|e| e.to_string());
                if error.is_none() {
                    // The retention takes the limits when this setting changes.
                    configuration
                        .set_tenant_limits(texts.into_iter().flatten().collect(), tenancy.clock.now_ms());
                }
                let advice = "correct the file. Until then the limits stay as they were".to_owned();
                error.iter().for_each(|err| tracing::error!(err, "{advice}"));
                problems
                    .set("tenant limits", error.map(|cause| Problem { is_failing: false, cause, advice }));
            }
            next_tick(READ_INTERVAL).await;
        }
    }
}
