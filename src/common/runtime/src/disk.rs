//! Calls to the file system from tasks of the network runtime. It has few threads, and they also run gossip and requests.

use std::io;
use std::path::Path;

use tokio::runtime::{Handle, RuntimeFlavor};

/// Name of the threads of the network runtime.
pub const NET_THREAD: &str = "net";

/// Runs `work`, which may wait for a disk. On a network thread, the other tasks move to another thread first.
pub fn blocking<T>(work: impl FnOnce() -> T) -> T {
    // The handle alone does not tell: an arbiter may have entered the runtime, and `block_in_place` panics there.
    let is_net = std::thread::current().name() == Some(NET_THREAD)
        && Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    if is_net { tokio::task::block_in_place(work) } else { work() }
}

/// Creates a directory and its parents.
///
/// # Errors
/// That of the file system.
pub fn create_dir(dir: impl AsRef<Path>) -> io::Result<()> {
    blocking(|| std::fs::create_dir_all(dir))
}

/// Removes as much as possible of a directory, which need not exist.
pub fn remove_dir(dir: impl AsRef<Path>) {
    let _ = blocking(|| std::fs::remove_dir_all(dir));
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn other_tasks_go_on_and_other_threads_may_call_it() {
        let net = Builder::new_multi_thread().worker_threads(1).thread_name(NET_THREAD).build().unwrap();
        let waiting = net.spawn(async {
            let (sender, receiver) = std::sync::mpsc::sync_channel(1);
            tokio::spawn(async move { sender.send(7) });
            blocking(|| blocking(|| receiver.recv_timeout(Duration::from_secs(30))))
        });
        assert_eq!(net.block_on(waiting).unwrap(), Ok(7));
        Builder::new_current_thread().build().unwrap().block_on(async {
            let _entered = net.enter();
            assert_eq!(blocking(|| 7), 7);
        });
    }
}
