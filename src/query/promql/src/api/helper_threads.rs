//! Threads that the caller provides for parallel evaluation.

/// An independent task. It may run at any time, or never.
pub type HelperTask = Box<dyn FnOnce() + Send>;

/// Provides threads. The engine has none of its own, and its results do not depend on their number: the evaluation
/// does all work itself that no helper has done.
pub trait HelperThreads: Send + Sync + 'static {
    /// Maximum number of tasks that can run in parallel to an evaluation.
    fn max_jobs(&self) -> usize;

    /// Series that one thread computes at a time. `None` lets the engine decide.
    fn block_series(&self) -> Option<usize> {
        None
    }

    /// Runs a task soon on another thread, or drops it when all threads are busy. Must not wait.
    fn spawn(&self, job: HelperTask);
}
