//! Shows on `/cluster` which operations an object store denies to this node, hours before its work needs them.

use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{NodeProblems, Problem};
use koios_objstore::operations::{DELETE, MissingOperation};
use koios_objstore::{Bucket, BucketAccess};
use koios_runtime::{Backoff, Tasks, next_tick};

/// Time between tests that pass. One takes about a dozen requests.
const INTERVAL: Duration = Duration::from_secs(3600);
const RETRY_MIN: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// How long a denied deletion is shown although the test may delete its own objects.
const DENIAL_SHOWN: Duration = Duration::from_secs(600);

/// The check of a node that writes to its bucket.
#[derive(Clone)]
pub struct OperationCheck {
    /// The bucket, open or not.
    pub bucket: Bucket,
    /// Name of this node.
    pub node: String,
    /// Whether this node would compact, and `koios.compact.only_node` names none.
    pub compaction_needs_conditions: bool,
    /// Gets the findings.
    pub problems: Arc<NodeProblems>,
}

impl OperationCheck {
    /// Starts the loop. A directory that can be written has all operations.
    pub fn start(self, tasks: &Tasks) {
        if self.bucket.local_root().is_none() {
            tasks.supervise("bucket-check", self, Self::run);
        }
    }

    async fn run(self) {
        self.bucket.wait_for_access(BucketAccess::Writable).await;
        self.bucket.wait_for_installation().await;
        self.problems
            .set("conditional writes", (!self.bucket.is_conditional()).then(|| self.without_conditions()));
        let name = format!("{}.{}", self.node, self.bucket.installation().as_deref().unwrap_or_default());
        let (mut backoff, mut denied) = (Backoff::new(RETRY_MIN, RETRY_MAX), None);
        loop {
            // The catalogue reports a bucket that is away.
            let Ok(traits) = self.bucket.test_operations(name.trim_end_matches('.')).await else {
                backoff.wait().await;
                continue;
            };
            self.bucket.take_denied_delete();
            let has_passed = traits.missing.is_empty();
            let other =
                denied.take().filter(|_| traits.missing.iter().all(|missing| missing.operation != DELETE));
            self.show(traits.missing.iter().chain(&other));
            if !has_passed {
                backoff.wait().await;
            } else if other.is_some() {
                tokio::time::sleep(DENIAL_SHOWN).await;
                denied = self.bucket.take_denied_delete();
            } else {
                backoff.reset();
                denied = tokio::time::timeout(INTERVAL, self.next_denial()).await.ok();
            }
        }
    }

    async fn next_denial(&self) -> MissingOperation {
        loop {
            next_tick(RETRY_MIN).await;
            if let Some(denied) = self.bucket.take_denied_delete() {
                return denied;
            }
        }
    }

    fn show<'a>(&self, missing: impl Iterator<Item = &'a MissingOperation>) {
        let problems = Vec::from_iter(missing.map(|MissingOperation { operation, error }| {
            let cause =
                format!("{} cannot {} in the {}: {error}", self.node, operation.name, self.bucket.name());
            Problem::degraded(&cause, operation.fix)
        }));
        koios_telemetry::log_states!(problems.iter().filter_map(|problem| problem.cause.split_once(": ")));
        self.problems.set("bucket operations", problems);
    }

    fn without_conditions(&self) -> Problem {
        let cause = format!("the {} has no conditional writes", self.bucket.name());
        if self.compaction_needs_conditions {
            let advice = "set koios.compact.only_node to the one node that should compact";
            Problem::degraded(&format!("{cause}, so nothing is compacted or deleted by its age"), advice)
        } else {
            Problem::note(&cause, "let only one process compact it".to_owned())
        }
    }
}
