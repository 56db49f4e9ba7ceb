//! The copy of a collection on the disk, so that a restart while the API server is away loses no target.

use std::path::PathBuf;

use koios_cluster::join::identity::replace_file;
use koios_kubernetes::{Collection, StoreCursor};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Pause after a write for each byte of it. A collection that changes all the time writes 100 KB/s.
const PAUSE_NS_PER_BYTE: u64 = 10_000;

pub(super) struct SavedObjects {
    pub path: PathBuf,
    revision: Option<u64>,
    next_ns: u64,
    write: Option<JoinHandle<()>>,
}

impl SavedObjects {
    pub fn new(path: PathBuf) -> Self {
        Self { path, revision: None, next_ns: 0, write: None }
    }

    pub fn load(&mut self, into: &Collection) {
        let Ok(bytes) = std::fs::read(&self.path) else { return };
        let store = &mut into.state.lock().store;
        match serde_json::from_slice(&bytes) {
            Ok(all) => store.apply(all),
            Err(err) => {
                tracing::warn!(path = %self.path.display(), %err, "saved Kubernetes objects are corrupted; starting without them")
            }
        }
        self.revision = store.revision();
    }

    pub fn save_if_due(&mut self, collection: &Collection, now_ns: u64, net: &Handle) {
        let store = &collection.state.lock().store;
        let is_writing = self.write.as_ref().is_some_and(|write| !write.is_finished());
        if store.revision() == self.revision || now_ns < self.next_ns || is_writing {
            return;
        }
        (self.revision, self.next_ns) = (store.revision(), now_ns + store.bytes() as u64 * PAUSE_NS_PER_BYTE);
        let (path, mut room) = (self.path.clone(), usize::MAX);
        let all = store.changes(StoreCursor::default(), &mut room);
        self.write = Some(net.spawn_blocking(move || {
            let text = serde_json::to_string(&all).map_err(|e| e.to_string());
            let saved = text.and_then(|text| replace_file(&path, &text).map_err(|e| e.to_string()));
            koios_telemetry::log_state!(
                saved.err(),
                "could not save Kubernetes objects to disk",
                path = path.display()
            );
        }));
    }
}
