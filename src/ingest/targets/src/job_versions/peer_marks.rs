//! Exchanges the marks of targets between nodes whose versions replace one another.
//!
//! Of the peers that have the same versions, one is asked. Bound: one list for each of these groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_cluster::Member;
use koios_peer_calls::PeerCalls;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::changes::JobMarks;
use super::history::JobHistory;
use super::successors::TargetMark;
use crate::PeerNotifier;
use crate::peer_messages::CALL_TIMEOUT;

/// Time between two requests for the same marks, which change with service discovery. Milliseconds.
const REFRESH_MS: u64 = 1_500;

koios_peer_calls::peer_call! {
    /// The marks of the targets of some jobs; `None` if the caller has them.
    FetchMarks = Read("target_marks", MarksRequest) -> Option<BTreeMap<String, Vec<TargetMark>>>;
}

#[derive(Serialize, Deserialize)]
struct MarksRequest {
    jobs: Vec<String>,
    /// The digest of the marks that the caller has.
    have: Option<u64>,
}

fn digest(marks: &JobMarks) -> u64 {
    marks.values().fold(0, |sum, marks| sum.wrapping_add(TargetMark::digest(marks)))
}

#[derive(Default)]
struct Fetched {
    marks: Option<Arc<JobMarks>>,
    asked_ms: i64,
    is_running: bool,
    /// Number of failed requests. The next one goes to another peer.
    failures: usize,
}

#[derive(Default)]
pub(super) struct PeerMarks {
    own: Mutex<JobMarks>,
    /// By the digest of the versions of the peers.
    fetched: Mutex<BTreeMap<u64, Fetched>>,
}

impl PeerMarks {
    /// Answers the peers.
    pub fn open(calls: &PeerCalls) -> Arc<Self> {
        let marks = Arc::new(Self::default());
        let served = marks.clone();
        calls.register_blocking::<FetchMarks>(move |request| {
            let mut marks = served.own.lock().clone();
            marks.retain(|job, _| request.jobs.contains(job));
            let is_new = request.have != Some(digest(&marks));
            Ok(is_new.then(|| marks.into_iter().map(|(job, marks)| (job, Vec::clone(&marks))).collect()))
        });
        marks
    }

    /// Sets the marks of this node.
    pub fn serve(&self, marks: JobMarks) {
        *self.own.lock() = marks;
    }

    /// Asks the `needed` peers where that is due. Returns what is known of each, by the digest of its versions.
    pub fn fetch<'a>(
        self: &Arc<Self>,
        peers: &PeerNotifier,
        own: &JobHistory,
        needed: impl Iterator<Item = (&'a Arc<Member>, &'a JobHistory)>,
        now_ms: i64,
    ) -> BTreeMap<u64, Option<Arc<JobMarks>>> {
        let mut groups: BTreeMap<u64, Vec<_>> = BTreeMap::new();
        needed.for_each(|(peer, history)| groups.entry(history.digest()).or_default().push((peer, history)));
        let mut fetched = self.fetched.lock();
        fetched.retain(|versions, _| groups.contains_key(versions));
        for (versions, group) in groups {
            let known = fetched.entry(versions).or_default();
            if known.is_running || now_ms.abs_diff(known.asked_ms) < REFRESH_MS {
                continue;
            }
            (known.is_running, known.asked_ms) = (true, now_ms);
            let (peer, history) = group[known.failures % group.len()];
            let jobs = history.jobs().filter(|job| !history.shares(own, job)).cloned().collect();
            let request = MarksRequest { jobs, have: known.marks.as_deref().map(digest) };
            peers.net.spawn(self.clone().ask(peers.clone(), peer.clone(), versions, request));
        }
        fetched.iter().map(|(versions, known)| (*versions, known.marks.clone())).collect()
    }

    async fn ask(
        self: Arc<Self>,
        peers: PeerNotifier,
        peer: Arc<Member>,
        versions: u64,
        request: MarksRequest,
    ) {
        let response = peers.peers.call::<FetchMarks>(&peer, &request, CALL_TIMEOUT).await;
        koios_telemetry::log_state!(
            advice: "give all nodes the same configuration. Until then, targets may be stored under two versions of their job",
            response.as_ref().err(),
            "cannot read the targets of a peer that has other versions of the jobs, will retry",
            node = peer.name
        );
        let mut fetched = self.fetched.lock();
        let Some(known) = fetched.get_mut(&versions) else { return };
        known.is_running = false;
        known.failures += usize::from(response.is_err());
        if let Ok(Some(marks)) = response {
            known.marks =
                Some(Arc::new(marks.into_iter().map(|(job, marks)| (job, Arc::new(marks))).collect()));
        }
    }
}
