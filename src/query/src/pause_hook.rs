//! Lets all computations of one query on this node pause: reading blocks, merging and evaluating.
//!
//! The hook belongs to the task of the query, so the code between it and the pool need not pass it on.

use std::sync::Arc;

use koios_model::cooperative::{ProcessorTurn, current_turn, with_turn};

/// Called at each `cooperative::yield_now`. It may wait, to leave the processor to others.
pub type PauseHook = Arc<dyn Fn() + Send + Sync>;

tokio::task_local! {
    pub(crate) static PAUSE_HOOK: Option<PauseHook>;
}

struct PausingTurn(Arc<dyn ProcessorTurn>, PauseHook);

impl ProcessorTurn for PausingTurn {
    fn yield_now(&self) {
        self.0.yield_now();
        self.1();
    }

    fn release(&self) {
        self.0.release();
    }

    fn acquire(&self) {
        self.0.acquire();
    }
}

/// Gives a job for the pool the hook of the current task.
pub(crate) fn with_pause_hook<T>(job: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let hook = PAUSE_HOOK.try_with(Clone::clone).ok().flatten();
    move || match hook.zip(current_turn()) {
        Some((hook, turn)) => with_turn(Some(Arc::new(PausingTurn(turn, hook))), job),
        None => job(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use koios_model::cooperative::yield_now;

    use super::*;

    struct FreeProcessor;

    impl ProcessorTurn for FreeProcessor {
        fn yield_now(&self) {}
        fn release(&self) {}
        fn acquire(&self) {}
    }

    #[test]
    fn only_jobs_of_the_task_with_the_hook_pause() {
        static PAUSES: AtomicUsize = AtomicUsize::new(0);
        let hook: PauseHook = Arc::new(|| _ = PAUSES.fetch_add(1, Relaxed));
        let heavy = PAUSE_HOOK.sync_scope(Some(hook), || with_pause_hook(yield_now));
        for job in [heavy, with_pause_hook(yield_now)] {
            with_turn(Some(Arc::new(FreeProcessor)), job);
            assert_eq!(PAUSES.load(Relaxed), 1);
        }
    }
}
