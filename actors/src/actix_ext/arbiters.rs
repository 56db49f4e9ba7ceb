//! Assigns actors to threads.
//!
//! Owns the arbiters (actor threads) of a node by name and joins them at the end, which actix does not do.
//! Create them inside a running actix system.

use std::collections::BTreeMap;

use actix::{Arbiter, ArbiterHandle};
use parking_lot::Mutex;

/// Named arbiters.
#[derive(Default)]
pub struct Arbiters {
    arbiters: Mutex<BTreeMap<String, Arbiter>>,
}

impl Arbiters {
    /// The arbiter called `name`, started on first use. Call from within the actix system.
    pub fn arbiter(&self, name: &str) -> ArbiterHandle {
        self.arbiters.lock().entry(name.to_owned()).or_insert_with(Arbiter::new).handle()
    }

    /// Stops all arbiters and waits for their threads. Shut the actors down before.
    pub fn stop(&self) {
        let arbiters = std::mem::take(&mut *self.arbiters.lock());
        for arbiter in arbiters.values() {
            arbiter.stop();
        }
        for (name, arbiter) in arbiters {
            if arbiter.join().is_err() {
                tracing::error!(arbiter = name, "worker thread panicked");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;
    use std::sync::mpsc;

    struct Farewell(mpsc::Sender<&'static str>);
    impl Drop for Farewell {
        fn drop(&mut self) {
            let _ = self.0.send("ended");
        }
    }
    thread_local! {
        static FAREWELL: RefCell<Option<Farewell>> = const { RefCell::new(None) };
    }

    /// The problem in actix: a system that ends does not wait for the threads of its arbiters.
    #[test]
    fn actix_system_leaves_arbiter_threads_running() {
        use std::sync::Arc;
        use std::sync::atomic::{AtomicBool, Ordering};
        let ended = Arc::new(AtomicBool::new(false));
        let flag = ended.clone();
        let system = actix::System::new();
        system.block_on(async move {
            let arbiter = Arbiter::new();
            arbiter.spawn_fn(move || {
                std::thread::sleep(std::time::Duration::from_millis(300));
                flag.store(true, Ordering::SeqCst);
            });
            actix::System::current().stop();
        });
        system.run().unwrap();
        assert!(!ended.load(Ordering::SeqCst), "the system is over and its arbiter still works");
    }

    #[actix::test]
    async fn names_are_threads_and_stop_joins_them() {
        let arbiters = Arbiters::default();
        let (tx, rx) = mpsc::channel();
        let (end_tx, end_rx) = mpsc::channel();
        for name in ["a", "b", "a"] {
            let (tx, end_tx) = (tx.clone(), end_tx.clone());
            arbiters.arbiter(name).spawn_fn(move || {
                FAREWELL.with(|f| *f.borrow_mut() = Some(Farewell(end_tx)));
                tx.send(std::thread::current().id()).unwrap();
            });
        }
        drop((tx, end_tx));
        let distinct: std::collections::HashSet<_> = rx.iter().collect();
        assert_eq!(distinct.len(), 2);
        arbiters.stop();
        assert_eq!(end_rx.try_iter().count(), 3, "every thread has ended when stop returns");
    }
}
