//! What this node says of itself, on its own `/cluster` page and to the health calls of its peers.

use koios_cluster::{HealthReport, Problem};
use koios_store::BucketIssue;

use crate::leaf::local_querier::LocalQuerier;

impl LocalQuerier {
    /// Waiting requests and problems, those of the bucket included.
    pub fn health(&self) -> HealthReport {
        let of_bucket = self.catalogue.load().status().notices().into_iter().map(|(issue, notice)| Problem {
            is_failing: matches!(issue, BucketIssue::Read | BucketIssue::Former),
            cause: notice.cause,
            advice: notice.advice,
        });
        let problems = self.problems.list().into_iter().chain(of_bucket).collect();
        HealthReport { queue: self.peer_requests.length(), problems }
    }
}
