//! Lasting faults in where a node's data is kept: no second copy is made, or a peer uses another bucket. Pure.

use koios_cluster::{ClusterView, Member, Problem, TimeRange};
use koios_model::timestamp::rfc3339;

/// Data may have one copy for this long before it is a problem, milliseconds.
const SINGLE_COPY_MS: i64 = 300_000;

/// Finds data that only this node has held for `SINGLE_COPY_MS`. Timestamps cannot tell, because samples may come late.
#[derive(Default)]
pub(super) struct SingleCopyWatch {
    since_ms: i64,
    /// The time ranges that have had one copy ever since.
    ranges: Vec<TimeRange>,
}

impl SingleCopyWatch {
    /// Takes the current view. A node without peers has no such problem: the first line of `/cluster` says it anyway.
    pub(super) fn update(&mut self, view: &ClusterView, now_ms: i64) -> Option<Problem> {
        let has_peer = view.peers().any(|m| m.is_ready());
        let head = view.local_member().filter(|me| has_peer && me.is_ready()).map(|me| &me.record.head);
        let held = head
            .and_then(|head| Some((TimeRange { from: head.min_time?, until: now_ms }, &head.unreplicated)));
        let current = held.map_or(Vec::new(), |(held, single)| common(&[held], single));
        self.ranges = common(&self.ranges, &current);
        if self.ranges.is_empty() {
            *self = Self { since_ms: now_ms, ranges: current };
        }
        let oldest = self.ranges.first().filter(|_| now_ms - self.since_ms >= SINGLE_COPY_MS)?;
        Some(Problem {
            is_failing: false,
            cause: format!(
                "{} has had the only copy of its data from {} for more than five minutes",
                view.me,
                rfc3339(oldest.from.max(0))
            ),
            advice: "read in its log why the data is not copied, and check the disks of the other nodes"
                .to_owned(),
        })
    }
}

fn common(a: &[TimeRange], b: &[TimeRange]) -> Vec<TimeRange> {
    a.iter().flat_map(|x| b.iter().filter_map(|y| x.intersection(*y))).collect()
}

/// The problem of a node on a shared bucket if a peer stores its samples elsewhere.
pub(super) fn other_bucket(view: &ClusterView) -> Option<Problem> {
    let stores = |m: &Member| m.is_ready() && m.record.takes_samples() && !m.record.bucket.is_empty();
    let me = view.local_member().filter(|me| stores(me))?;
    let others = view.members.values().filter(|m| stores(m) && m.record.bucket != me.record.bucket);
    let names = Vec::from_iter(others.map(|m| m.name.as_str()));
    (!names.is_empty()).then(|| Problem {
        is_failing: false,
        cause: format!(
            "nodes differ in their bucket: that of {} is not used by {}",
            me.name,
            names.join(", ")
        ),
        advice: "give all nodes the same --objstore.config-file".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{member, view};

    #[test]
    fn the_same_data_must_lack_its_copy_for_five_minutes() {
        let with = |from: i64, peers: &[&str]| {
            let mut a = member("a", "a");
            (a.record.head.min_time, a.record.head.unreplicated) =
                (Some(0), vec![TimeRange { from, until: i64::MAX }]);
            view("a", peers.iter().map(|name| member(name, name)).chain([a]).collect())
        };
        let first_report = |view_at: &dyn Fn(i64) -> ClusterView| {
            let mut watch = SingleCopyWatch::default();
            (60..120).find(|minute| watch.update(&view_at(minute * 60_000), minute * 60_000).is_some())
        };
        assert_eq!(first_report(&|_| with(0, &["b"])), Some(65));
        assert_eq!(first_report(&|now_ms| with(now_ms - 90_000, &["b"])), None, "copies keep up");
        assert_eq!(first_report(&|_| with(0, &[])), None);
    }

    #[test]
    fn a_peer_on_another_bucket_is_named() {
        let on = |buckets: [&str; 3]| {
            let nodes = ["a", "b", "c"].into_iter().zip(buckets).map(|(name, bucket)| {
                let mut node = member(name, name);
                node.record.bucket = bucket.to_owned();
                node
            });
            other_bucket(&view("a", nodes.collect())).map(|problem| problem.cause)
        };
        assert_eq!(on(["x", "x", ""]), None, "a node that has not reached its bucket yet");
        assert!(on(["x", "x", "y"]).is_some_and(|cause| cause.ends_with("that of a is not used by c")));
    }
}
