//! Finds senders that have the label of one HA pair but different series, as the shards of a Prometheus have.

use koios_cluster::Problem;
use koios_remote_api::PushBatch;
use koios_remote_api::ha_pairs::election::SampleKey;
use koios_remote_api::rejections::display_labels;

/// The senders of a true pair differ in a few series, such as those about themselves. More than this part is reported.
const UNSHARED_DIVISOR: usize = 10;
/// For how long a request or a finding is recent, milliseconds.
const RECENT_MS: i64 = 300_000;

/// Counts the samples of the senders that are not elected, in windows of the failover timeout.
#[derive(Default)]
pub(super) struct ShardCheck {
    request_ms: Option<i64>,
    begun_ms: i64,
    samples: usize,
    /// Those of series that the elected sender lacks, and the sender and labels of one.
    unshared: usize,
    example: Option<(String, String)>,
    found: Option<(Problem, i64)>,
}

impl ShardCheck {
    pub fn has_requests(&self, now_ms: i64) -> bool {
        self.request_ms.is_some_and(|request_ms| now_ms - request_ms < RECENT_MS)
    }

    pub fn count_request(&mut self, standby_samples: usize, now_ms: i64) {
        (self.samples, self.request_ms) = (self.samples + standby_samples, Some(now_ms));
    }

    pub fn count_unshared(&mut self, replica: &str, batch: &PushBatch, keys: &[SampleKey]) {
        self.unshared += keys.len();
        if let Some(at) = keys.first().and_then(|key| batch.series_index(key.number)) {
            self.example.get_or_insert_with(|| {
                (format!("{replica:.100}"), display_labels(batch.series[at].labels()))
            });
        }
    }

    pub fn problem(&mut self, elected: &str, window_ms: i64, now_ms: i64) -> Option<Problem> {
        if now_ms - self.begun_ms >= window_ms {
            let is_many = self.unshared > self.samples / UNSHARED_DIVISOR;
            if let Some((other, series)) =
                self.example.take().filter(|(other, _)| is_many && other != elected)
            {
                let elected = format!("{elected:.100}");
                let cause = format!(
                    "the senders {elected:?} and {other:?} of one HA pair have different series, such as {series}"
                );
                let advice = "all series are stored, but new ones only after ha_failover_timeout. If the senders are shards, \
                              give each shard its own value of the label that ha_cluster_label names";
                if self.found.replace((Problem::note(&cause, advice.to_owned()), now_ms)).is_none() {
                    tracing::warn!(
                        elected,
                        other,
                        series,
                        "the senders of an HA pair have different series, as shards have"
                    );
                }
            }
            (self.begun_ms, self.samples, self.unshared) = (now_ms, 0, 0);
        }
        self.found.take_if(|(_, found_ms)| now_ms - *found_ms > RECENT_MS.max(window_ms));
        self.found.as_ref().map(|(problem, _)| problem.clone())
    }
}
