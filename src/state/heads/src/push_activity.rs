//! Whether samples are being pushed to this node, as its WAL archive records it.
//!
//! After the loss of all disks, only the archive tells whether samples may have been acknowledged since its last object. An
//! object can rule that out because the first push after a pause waits for the next one.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tokio::sync::{Notify, watch};

/// Longest wait of a push. Writes must go on without the bucket.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Shared by the writers of pushed samples and the archiver. Without an archiver no push waits.
#[derive(Default)]
pub struct PushActivity {
    has_pushes: AtomicBool,
    /// Whether the archive may say that nothing is pushed.
    is_paused: watch::Sender<bool>,
    is_awaited: AtomicBool,
    wake: Notify,
}

impl PushActivity {
    /// Call it when pushed samples are in the WAL, before they are acknowledged.
    pub async fn record_push(&self) {
        self.has_pushes.store(true, SeqCst);
        if !*self.is_paused.borrow() {
            return;
        }
        self.is_awaited.store(true, SeqCst);
        self.wake.notify_one();
        let mut is_paused = self.is_paused.subscribe();
        if tokio::time::timeout(WAIT_MAX, is_paused.wait_for(|is_paused| !is_paused)).await.is_err() {
            self.resume();
        }
    }

    /// Returns whether nothing was pushed since the last call. Then pushes wait from now on, until `resume`.
    pub fn pause_if_idle(&self) -> bool {
        if self.has_pushes.swap(false, SeqCst) {
            return false;
        }
        self.is_paused.send_replace(true);
        !self.has_pushes.load(SeqCst)
    }

    /// Ends when a push begins to wait.
    pub async fn awaited(&self) {
        self.wake.notified().await;
    }

    /// Whether a push has begun to wait since the last call.
    pub fn take_awaited(&self) -> bool {
        self.is_awaited.swap(false, SeqCst)
    }

    /// Lets pushes go on.
    pub fn resume(&self) {
        self.is_paused.send_replace(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_push_after_a_pause_waits() {
        let activity = PushActivity::default();
        let push = || Box::pin(activity.record_push());
        assert!(futures::poll!(push()).is_ready() && !activity.pause_if_idle());
        assert!(futures::poll!(push()).is_ready() && !activity.pause_if_idle());
        assert!(activity.pause_if_idle() && !activity.take_awaited());
        let mut waiting = push();
        assert!(futures::poll!(&mut waiting).is_pending() && activity.take_awaited());
        activity.resume();
        assert!(futures::poll!(waiting).is_ready());
    }
}
