//! Keeps a target under one version of its job while a change reaches the nodes one after the other.
//!
//! Each node reports the `history` of its jobs, and saves it in `cluster/job-versions.json`. While its versions and those
//! of a peer replace one another, it fetches the marks of that peer's targets (`successors`). `changes` has the rules, and
//! `docs/internals/decisions/configuration-changes.md` the reasons. `Discovery` calls `update` every second.

mod changes;
mod history;
mod peer_marks;
mod problems;
mod successors;
mod target_names;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_cluster::{ClusterView, NodeProblems, NodeRole, state_file};
use koios_config::ScrapeConfig;
use koios_peer_calls::{PeerCalls, PeerStates, Report};
use koios_scrape::Target;

use crate::PeerNotifier;
pub use changes::JobChanges;
use changes::{JobMarks, OwnJobs, PeerJobs};
use history::{JobDigest, JobHistory};
use peer_marks::PeerMarks;
pub use successors::TargetEnd;
use successors::{TargetMark, settings_digest};
pub use target_names::{TargetNames, take_successions};

/// Time from a change until it takes effect, in which reports and marks reach the other nodes. Milliseconds.
const LEAD_MS: i64 = 5_000;
/// Longest time for which a node that has become ready scrapes nothing because it lacks these, milliseconds.
const WAITING_MS: i64 = 5_000;

impl Report for JobHistory {
    const NAME: &'static str = "job_versions";
}

/// A job with the targets that it has found.
#[derive(Clone)]
pub struct VersionedJob {
    digest: JobDigest,
    marks: Arc<Vec<TargetMark>>,
}

impl VersionedJob {
    /// `lists` is the digest of its static targets and target files.
    pub fn new(config: &ScrapeConfig, lists: u64, targets: &[Target]) -> Self {
        let digest = JobDigest { settings: settings_digest(config), lists: lists.max(1) };
        Self { digest, marks: Arc::new(TargetMark::of_job(config, targets)) }
    }
}

/// The versions of the jobs on this node and on its peers.
pub struct JobVersions {
    file: PathBuf,
    peers: PeerNotifier,
    own: OwnJobs,
    /// The history that is saved, and whether it is published.
    saved: JobHistory,
    is_published: bool,
    taken: PeerStates<JobHistory>,
    /// By the name of the peer.
    reports: BTreeMap<String, JobHistory>,
    marks: Arc<PeerMarks>,
    /// Whether this node has been ready, and has known whether its versions are in force.
    has_begun: bool,
}

impl JobVersions {
    /// Reads the saved history, and answers the peers.
    pub fn open(state_dir: &Path, peers: PeerNotifier, calls: &PeerCalls) -> Self {
        let file = state_dir.join("job-versions.json");
        let saved: JobHistory = state_file::read(&file).unwrap_or_default();
        Self {
            file,
            peers,
            own: OwnJobs::new(saved.clone()),
            saved,
            is_published: false,
            taken: PeerStates::default(),
            reports: BTreeMap::new(),
            marks: PeerMarks::open(calls),
            has_begun: false,
        }
    }

    /// Takes the jobs by name; one that was removed and still has a pool is `None`. Returns what follows for each.
    pub fn update(
        &mut self,
        jobs: &BTreeMap<&str, Option<&VersionedJob>>,
        problems: &NodeProblems,
        now_ms: i64,
    ) -> Vec<JobChanges> {
        let view = self.peers.gossip.view();
        self.read_reports(&view);
        let present = || jobs.iter().filter_map(|(name, job)| Some((*name, (*job)?)));
        let digests = present().map(|(name, job)| (name, job.digest)).collect();
        let marks: JobMarks = present().map(|(name, job)| (name.to_owned(), job.marks.clone())).collect();
        self.marks.serve(marks.clone());
        let histories = Vec::from_iter(view.living_peers().filter_map(|peer| self.reports.get(&peer.name)));
        self.own.record(&digests, marks, &histories, now_ms);
        self.publish();

        let scrapers =
            Vec::from_iter(view.living_peers().filter(|peer| peer.record.roles.has(NodeRole::Scrape)));
        let told =
            Vec::from_iter(scrapers.iter().filter_map(|&peer| Some((peer, self.reports.get(&peer.name)?))));
        let needed = told.iter().filter(|(peer, history)| peer.is_ready() && self.own.needs_marks(history));
        let fetched = self.marks.fetch(&self.peers, &self.own.history, needed.copied(), now_ms);
        let peers = Vec::from_iter(told.iter().map(|&(member, history)| PeerJobs {
            member,
            history,
            marks: fetched.get(&history.digest()).and_then(Option::as_deref),
        }));
        if let Some(me) = view.local_member() {
            self.own.compare(me, &peers, now_ms);
            let lacks_any =
                scrapers.iter().any(|peer| peer.is_ready() && !self.reports.contains_key(&peer.name))
                    || fetched.values().any(Option::is_none);
            self.has_begun |=
                me.is_ready() && (!lacks_any || now_ms.abs_diff(me.record.since) >= WAITING_MS as u64);
        }
        problems::report(&self.own, &view, &peers, problems, now_ms);
        let changes = |job: &&str| {
            let changes = self.own.changes(job, &view, &peers, now_ms);
            if self.has_begun { changes } else { JobChanges { begins_ms: i64::MAX, ..changes } }
        };
        jobs.keys().map(changes).collect()
    }

    fn read_reports(&mut self, view: &ClusterView) {
        self.reports.retain(|name, _| view.members.contains_key(name));
        for (peer, report) in self.taken.changed(view, self.peers.peers.reports(), usize::MAX) {
            match report {
                Some(history) => self.reports.insert(peer.name.clone(), history),
                None => self.reports.remove(&peer.name),
            };
        }
    }

    /// Saves and publishes the history if it has changed.
    fn publish(&mut self) {
        let has_changed = self.saved != self.own.history;
        if has_changed {
            self.saved = self.own.history.clone();
            let _ = state_file::write(&self.file, &self.saved);
        }
        if has_changed || !std::mem::replace(&mut self.is_published, true) {
            self.peers.peers.reports().publish(Some(&self.saved));
        }
    }
}
