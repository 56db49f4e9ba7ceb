//! Creates the runtime that all components of a node share.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use koios_actors::actix_ext::NodeRuntime;
use koios_model::{Clock, RequestMemory};
use koios_runtime::Tasks;
use koios_runtime::free_memory::FreeMemory;
use tokio::runtime::Handle;

/// In debug builds: a directory. A file in it makes the loop or actor with the file's name panic once.
const PANIC_DIRECTORY_VARIABLE: &str = "KOIOS_PANIC_DIRECTORY";

/// Requests leave `reserved` bytes of memory for the node itself; 0 means a share of all memory.
pub fn open(clock: Arc<dyn Clock>, net: Handle, reserved: u64) -> NodeRuntime {
    let free = FreeMemory::detect(reserved);
    let memory = RequestMemory::new(Box::new(move || free.available()), clock.clone());
    let runtime = NodeRuntime::new(clock, net, memory, super::cores());
    koios_runtime::allocator::start_trimming(&runtime.tasks);
    if let Some(directory) = std::env::var_os(PANIC_DIRECTORY_VARIABLE).filter(|_| cfg!(debug_assertions)) {
        runtime.tasks.supervise("panic-requests", (runtime.tasks.clone(), directory.into()), |state| {
            follow_panic_requests(state.0, state.1)
        });
    }
    runtime
}

async fn follow_panic_requests(tasks: Tasks, directory: PathBuf) {
    loop {
        for file in std::fs::read_dir(&directory).into_iter().flatten().flatten() {
            if std::fs::remove_file(file.path()).is_ok() {
                tasks.request_panic(&file.file_name().to_string_lossy());
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
