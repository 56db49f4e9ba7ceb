//! Cooperative scheduling: lets long computations give way to others.
//!
//! A pool of threads sets a `CpuPermit` for each computation that it runs. Loops of the engines call `yield_now` every few
//! hundred microseconds. Then the pool can pause the computation in favour of one that should run first. Without a
//! permit, in tests and tools, the functions here do nothing.
//!
//! Rule: never call them while holding a lock. The computation may be paused for long, and whoever needs the lock
//! would wait with it.

use std::cell::RefCell;
use std::sync::Arc;

/// The right of one computation to use a processor. Used by one thread at a time.
pub trait CpuPermit: Send + Sync {
    /// Called often and regularly. May wait until the computation is to continue. Must be cheap when nobody waits.
    fn yield_now(&self);

    /// Returns the processor, because the computation is going to wait for something else.
    fn release(&self);

    /// Waits for a processor after `release`.
    fn acquire(&self);
}

thread_local! {
    static PERMIT: RefCell<Option<Arc<dyn CpuPermit>>> = const { RefCell::new(None) };
}

/// Restores the permit of the thread, also after a panic.
struct Restore(Option<Arc<dyn CpuPermit>>);

impl Drop for Restore {
    fn drop(&mut self) {
        PERMIT.set(self.0.take());
    }
}

/// Runs `work` on this thread with a permit. `None` runs it without one.
pub fn with_cpu_permit<T>(permit: Option<Arc<dyn CpuPermit>>, work: impl FnOnce() -> T) -> T {
    let _restore = Restore(PERMIT.replace(permit));
    work()
}

/// The permit of this thread. For work that continues on another thread while this one waits.
pub fn current_cpu_permit() -> Option<Arc<dyn CpuPermit>> {
    PERMIT.with_borrow(Clone::clone)
}

/// Gives way to computations that should run first, if there are any.
#[inline]
pub fn yield_now() {
    PERMIT.with_borrow(|permit| {
        if let Some(permit) = permit {
            permit.yield_now();
        }
    });
}

/// Waits for something other than a processor, such as another thread or the network, and lets others compute
/// meanwhile. `wait` must not return a lock.
pub fn blocking<T>(wait: impl FnOnce() -> T) -> T {
    struct Acquire(Option<Arc<dyn CpuPermit>>);
    impl Drop for Acquire {
        fn drop(&mut self) {
            if let Some(permit) = &self.0 {
                permit.acquire();
            }
        }
    }
    let permit = current_cpu_permit();
    if let Some(permit) = &permit {
        permit.release();
    }
    let _acquire = Acquire(permit);
    wait()
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[derive(Default)]
    struct Log(Mutex<Vec<&'static str>>);

    impl CpuPermit for Log {
        fn yield_now(&self) {
            self.0.lock().unwrap().push("yield");
        }
        fn release(&self) {
            self.0.lock().unwrap().push("release");
        }
        fn acquire(&self) {
            self.0.lock().unwrap().push("acquire");
        }
    }

    #[test]
    fn a_permit_lasts_as_long_as_its_work() {
        let log = Arc::new(Log::default());
        yield_now();
        let panicked = std::panic::catch_unwind(|| {
            with_cpu_permit(Some(log.clone()), || {
                yield_now();
                blocking(|| log.0.lock().unwrap().push("wait"));
                blocking(|| panic!("planned"));
            });
        });
        assert!(panicked.is_err() && current_cpu_permit().is_none());
        yield_now();
        let want = ["yield", "release", "wait", "acquire", "release", "acquire"];
        assert_eq!(*log.0.lock().unwrap(), want);
    }
}
