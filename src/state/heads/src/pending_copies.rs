//! The copies of pushed samples that this node is still sending. A sender gets its response before the last copy is
//! stored, and a deletion that overtook that copy would leave it there.

use parking_lot::Mutex;
use tokio::sync::watch;

/// Lets a deletion wait for the copies that were begun before it.
#[derive(Default)]
pub struct PendingCopies {
    /// Each copy since the last call of `settle` holds a receiver.
    current: Mutex<watch::Sender<()>>,
}

impl PendingCopies {
    /// Counts a copy as pending until the result is dropped.
    pub fn begin(&self) -> watch::Receiver<()> {
        self.current.lock().subscribe()
    }

    /// Waits until the copies that were begun so far have ended. Later ones do not delay it.
    pub async fn settle(&self) {
        let earlier = std::mem::take(&mut *self.current.lock());
        // A call that begins meanwhile has to wait for these too.
        let _waiting = self.begin();
        earlier.closed().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_earlier_copies_are_awaited() {
        let pending = PendingCopies::default();
        let earlier = pending.begin();
        let (mut first, mut second) = (Box::pin(pending.settle()), Box::pin(pending.settle()));
        assert!(futures::poll!(&mut first).is_pending() && futures::poll!(&mut second).is_pending());
        let _later = pending.begin();
        drop(earlier);
        first.await;
        second.await;
    }
}
