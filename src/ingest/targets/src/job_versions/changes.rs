//! Decides which targets of this node give way to other versions, and when. Pure.
//!
//! A change takes effect `LEAD_MS` after a node has made it, so that all nodes know of it by then. Only a target that has a
//! successor gives way, and only while a ready node has that. All others are scraped for as long as any node knows them.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_cluster::view::known_targets::is_machine_bound;
use koios_cluster::{ClusterView, Member, NodeState};

use super::LEAD_MS;
use super::history::{JobDigest, JobHistory};
use super::successors::{TargetEnd, TargetMark, successions};

/// The same for a change that needs no agreement: on a single node, or by service discovery. Milliseconds.
const OWN_LEAD_MS: i64 = 1_000;
/// Added after the start of a node, because its peers may need some seconds to reach it. Milliseconds.
const START_LEAD_MS: i64 = 3_000;
/// A node that stops waits this long before it ends series in advance, because a peer may just have taken its version.
/// Milliseconds.
const STOP_WAIT_MS: i64 = 1_500;
/// How long the end of a former target is kept after its markers were due, milliseconds.
const KEPT_MS: i64 = 5_000;
/// For how long after its change a version may be waiting to take effect, milliseconds. A node may need that to start.
const RECENT_MS: i64 = 60_000;

/// The targets of a node, by job.
pub type JobMarks = BTreeMap<String, Arc<Vec<TargetMark>>>;

/// What the pool of a job has to know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobChanges {
    /// Targets that were not scraped here yet, and new settings, begin after this time. Unix milliseconds.
    pub begins_ms: i64,
    /// Whether peers may lack its targets, because they have not got this version yet.
    pub is_new_version: bool,
    /// By key: the targets that give way.
    pub ends: BTreeMap<u64, TargetEnd>,
}

/// A living node that scrapes, and has told its versions.
pub struct PeerJobs<'a> {
    pub member: &'a Member,
    pub history: &'a JobHistory,
    /// Its targets of the jobs in which it differs from this node; `None` until they have arrived.
    pub marks: Option<&'a JobMarks>,
}

/// The end of a target that this node no longer has.
struct FormerTarget {
    job: String,
    successor_job: String,
    end: TargetEnd,
    /// Whether it has ended by a new version of the jobs.
    is_of_version: bool,
}

/// The jobs of one node.
#[derive(Default)]
pub struct OwnJobs {
    pub history: JobHistory,
    pub marks: JobMarks,
    former: Vec<FormerTarget>,
    /// By job and key: the targets that give way to those of a peer.
    replaced: BTreeMap<String, BTreeMap<u64, TargetEnd>>,
    /// By job: when targets begin that no longer give way.
    resumed_ms: BTreeMap<String, i64>,
}

fn listed(marks: &JobMarks, wanted: impl Fn(&str) -> bool) -> Vec<(&str, TargetMark)> {
    let jobs = marks.iter().filter(|(job, _)| wanted(job));
    jobs.flat_map(|(job, marks)| marks.iter().map(move |mark| (job.as_str(), *mark))).collect()
}

/// When a change of a node takes effect: after it was made, and after the node has become ready or begun to stop.
fn effective_ms(node: &Member, changed_ms: i64, now_ms: i64) -> i64 {
    let is_starting = matches!(node.record.state, NodeState::Starting | NodeState::Joining);
    let since_ms = if is_starting { now_ms } else { node.record.since };
    // A time far in the future is from a wrong clock.
    let times = [(changed_ms, 0), (since_ms, if is_stopping(node) { 0 } else { START_LEAD_MS })];
    let times = times.into_iter().filter(|(ms, _)| *ms <= now_ms + LEAD_MS);
    times.map(|(ms, added_ms)| ms + added_ms).max().unwrap_or(0) + LEAD_MS
}

impl PeerJobs<'_> {
    fn effective_ms(&self, now_ms: i64) -> i64 {
        effective_ms(self.member, self.history.changed_ms(), now_ms)
    }
}

fn is_stopping(node: &Member) -> bool {
    matches!(node.record.state, NodeState::Draining | NodeState::Leaving)
}

impl OwnJobs {
    /// With the history of an earlier process.
    pub fn new(history: JobHistory) -> Self {
        Self { history, ..Self::default() }
    }

    /// Takes the jobs as they are now.
    pub fn record(
        &mut self,
        digests: &BTreeMap<&str, JobDigest>,
        marks: JobMarks,
        peers: &[&JobHistory],
        now_ms: i64,
    ) {
        let is_of_version = self.history.record(digests, peers, now_ms) && !peers.is_empty();
        peers.iter().for_each(|peer| self.history.learn(peer));
        let before = std::mem::replace(&mut self.marks, marks);
        let has_changed =
            |job: &str| before.get(job).map(Arc::as_ptr) != self.marks.get(job).map(Arc::as_ptr);
        let old = listed(&before, has_changed);
        let new = listed(&self.marks, has_changed);
        self.former.retain(|former| {
            let is_back =
                has_changed(&former.job) && new.iter().any(|(_, mark)| mark.key == former.end.target.key);
            !is_back && now_ms < former.end.write_ms(i64::MIN) + KEPT_MS
        });
        // `compare` finds the exact time of a version.
        let from_ms = now_ms + if is_of_version { LEAD_MS + START_LEAD_MS } else { OWN_LEAD_MS };
        for (job, successor_job, end) in successions(&old, &new, from_ms) {
            // With the same key, its scraper takes the new settings.
            if end.target.key != end.successor.key {
                // One that has given way to a peer must not begin again.
                let end = *self.replaced.get(job).and_then(|ends| ends.get(&end.target.key)).unwrap_or(&end);
                let job = job.to_owned();
                let successor_job = successor_job.to_owned();
                self.former.push(FormerTarget { job, successor_job, end, is_of_version });
            }
        }
        self.replaced.retain(|job, _| !(is_of_version && has_changed(job)));
    }

    /// Whether the targets of a peer are needed, because one of the two has replaced a version of the other.
    pub fn needs_marks(&self, peer: &JobHistory) -> bool {
        peer.replaces_any(&self.history) || self.history.replaces_any(peer)
    }

    /// Whether a job of this node gives way to the version of a peer. The latest version does so if it stops with this node.
    fn gives_way(&self, job: &str, me: &Member, peer: &PeerJobs<'_>, peers: &[PeerJobs<'_>]) -> bool {
        let is_shared = || peers.iter().any(|p| p.member.is_ready() && p.history.shares(&self.history, job));
        let leaves = || is_stopping(me) && self.history.replaces(peer.history, job) && !is_shared();
        peer.member.is_ready() && (peer.history.replaces(&self.history, job) || leaves())
    }

    /// The ends of the targets that give way to those of one peer.
    fn replaced_by(
        &self,
        me: &Member,
        peer: &PeerJobs<'_>,
        peers: &[PeerJobs<'_>],
        now_ms: i64,
    ) -> Vec<(String, TargetEnd)> {
        let gives_way = |job: &str| self.gives_way(job, me, peer, peers);
        let from_ms = if peer.history.replaces_any(&self.history) {
            peer.effective_ms(now_ms)
        } else {
            effective_ms(me, 0, now_ms)
        };
        let Some(marks) = peer.marks else {
            let kept = self.replaced.iter().filter(|(job, _)| gives_way(job));
            return kept.flat_map(|(job, ends)| ends.values().map(|end| (job.clone(), *end))).collect();
        };
        // A renamed job is one that was removed, and one that only this node has.
        let is_renamed = |job: &str| is_stopping(me) && !self.history.is_related(peer.history, job);
        let mut own = listed(&self.marks, |job| gives_way(job) || is_renamed(job));
        own.retain(|(_, mark)| !is_machine_bound(mark.key) || me.shares_machine_with(peer.member));
        let mut theirs = listed(marks, |job| gives_way(job) || !self.history.replaces(peer.history, job));
        let others = listed(&self.marks, |job| !gives_way(job) && !is_renamed(job));
        let others = std::collections::HashSet::<u64>::from_iter(others.iter().map(|(_, mark)| mark.key));
        theirs.retain(|(_, mark)| !others.contains(&mark.key));
        let ends = successions(&own, &theirs, from_ms).into_iter();
        ends.map(|(job, _, end)| (job.to_owned(), end)).collect()
    }

    /// Finds the targets that give way to those of peers.
    pub fn compare(&mut self, me: &Member, peers: &[PeerJobs<'_>], now_ms: i64) {
        let mut replaced: BTreeMap<String, BTreeMap<u64, TargetEnd>> = BTreeMap::new();
        let mut compared = Vec::new();
        let mut by_age = Vec::from_iter(peers.iter());
        by_age.sort_by_key(|peer| peer.effective_ms(now_ms));
        for peer in by_age {
            let is_wanted = self.history.jobs().any(|job| self.gives_way(job, me, peer, peers));
            if !is_wanted || compared.contains(&peer.history.digest()) {
                continue;
            }
            compared.push(peer.history.digest());
            for (job, mut end) in self.replaced_by(me, peer, peers, now_ms) {
                let before = self.replaced.get(&job).and_then(|ends| ends.get(&end.target.key));
                end.from_ms = before.map_or(end.from_ms, |before| before.from_ms.min(end.from_ms));
                replaced.entry(job).or_default().entry(end.target.key).or_insert(end);
            }
        }
        self.resumed_ms.retain(|_, from_ms| now_ms < *from_ms);
        for job in self.replaced.keys().filter(|job| !replaced.contains_key(*job)) {
            let related = peers.iter().filter(|peer| peer.history.is_related(&self.history, job));
            let times = related.map(|peer| peer.effective_ms(now_ms));
            self.resumed_ms.insert(job.clone(), times.max().unwrap_or(0));
        }
        self.replaced = replaced;
        let mut former = std::mem::take(&mut self.former);
        for former in former.iter_mut().filter(|former| former.is_of_version) {
            let in_force_ms = self.in_force_ms(&former.successor_job, me, peers, now_ms);
            former.end.from_ms = former.end.from_ms.min(in_force_ms.unwrap_or(now_ms + OWN_LEAD_MS));
        }
        self.former = former;
    }

    /// When this node's version of a job takes effect: as soon as that of any node that has it does. `None` if no node can
    /// still be scraping the version before.
    fn in_force_ms(&self, job: &str, me: &Member, peers: &[PeerJobs<'_>], now_ms: i64) -> Option<i64> {
        let is_ahead = |peer: &PeerJobs<'_>| {
            !peer.history.shares(&self.history, job) && self.history.replaces_any(peer.history)
        };
        let is_recent = self.history.has_changed_since(job, now_ms - RECENT_MS);
        let sharing =
            peers.iter().filter(|peer| peer.member.is_ready() && peer.history.shares(&self.history, job));
        let of_peers = sharing.map(|peer| peer.effective_ms(now_ms));
        let earliest_ms = of_peers.fold(effective_ms(me, self.history.changed_ms(), now_ms), i64::min);
        let may_lag = |peer: &PeerJobs<'_>| is_recent && peer.history.is_related(&self.history, job);
        peers.iter().any(|peer| may_lag(peer) || is_ahead(peer)).then_some(earliest_ms)
    }

    /// What follows for a job, also for one that was removed.
    pub fn changes(&self, job: &str, view: &ClusterView, peers: &[PeerJobs<'_>], now_ms: i64) -> JobChanges {
        let in_force_ms = view.local_member().and_then(|me| self.in_force_ms(job, me, peers, now_ms));
        let of_former =
            self.former.iter().filter(|former| former.successor_job == job).map(|former| former.end.from_ms);
        let begins = of_former.chain(in_force_ms).chain(self.resumed_ms.get(job).copied());

        let former = self.former.iter().filter(|former| former.job == job).map(|former| former.end);
        let is_urgent =
            view.local_member().is_some_and(|me| is_stopping(me) && now_ms >= me.record.since + STOP_WAIT_MS);
        let mut ends = BTreeMap::new();
        for end in former.chain(self.replaced.get(job).into_iter().flat_map(|ends| ends.values().copied())) {
            ends.insert(end.target.key, TargetEnd { is_urgent, ..end });
        }
        let is_related = |node: &Member| {
            peers
                .iter()
                .any(|peer| peer.member.name == node.name && peer.history.is_related(&self.history, job))
        };
        for other in view
            .peers()
            .filter(|node| !ends.is_empty() && node.is_ready() && !is_related(node))
            .collect::<Vec<_>>()
        {
            ends.iter_mut().for_each(|(key, end)| end.marks_stale &= !view.known.has(&other.name, *key));
        }
        JobChanges { begins_ms: begins.max().unwrap_or(0), is_new_version: in_force_ms.is_some(), ends }
    }

    /// The number of targets of a job that give way to those of peers.
    pub fn replaced_count(&self, job: &str) -> usize {
        self.replaced.get(job).map_or(0, BTreeMap::len)
    }
}
