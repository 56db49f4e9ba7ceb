//! All that one node knows and decides of the versions of its jobs. Call `record` and then `decide` about once a second.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use koios_cluster::{ClusterView, Member, NodeRole};

use crate::own_targets::{Circumstances, OwnTargets};
use crate::{
    Activity, JobTimes, LEAD_MS, ListEntry, ListSummary, PeerLists, Registers, Subject, TargetEnd,
    TargetList, TargetMark, Version,
};

/// After so long without a decision, peers may have taken this node for dead. Milliseconds.
const SILENCE_MS: i64 = 4_000;

/// A job with the targets that it has found.
#[derive(Debug, Default)]
pub struct FoundJob {
    /// That of the job.
    pub register: u64,
    /// The digest of the job and of each of its target files, by register.
    pub digests: BTreeMap<u64, u64>,
    /// Their ranks are not set yet.
    pub marks: Vec<TargetMark>,
}

impl FoundJob {
    /// The versions of the job and of its files.
    pub fn versions<'a>(&'a self, registers: &'a Registers) -> impl Iterator<Item = Version> + 'a {
        self.digests.iter().map(|(register, digest)| registers.version(Subject::Scraping, *register, *digest))
    }

    fn ranked_marks<'a>(&'a self, registers: &Registers) -> impl Iterator<Item = TargetMark> + use<'a> {
        let versions =
            BTreeMap::from_iter(self.versions(registers).map(|version| (version.register, version)));
        self.marks.iter().map(move |mark| {
            let ranked = |version: Version| versions.get(&version.register).copied().unwrap_or(version);
            TargetMark { job: ranked(mark.job), file: mark.file.map(ranked), ..*mark }
        })
    }
}

/// What a node knows of itself and of its cluster at one moment.
pub struct Moment<'a> {
    /// The members.
    pub view: &'a ClusterView,
    /// Whether a peer is known not to answer.
    pub is_away: &'a dyn Fn(&Member) -> bool,
    /// Whether the clock of this node may be used for scrapes.
    pub is_clock_usable: bool,
    /// Unix milliseconds.
    pub now_ms: i64,
}

/// The jobs of one node.
#[derive(Default)]
pub struct NodeVersions {
    /// The lists of the other nodes.
    pub peers: PeerLists,
    own: OwnTargets,
    jobs: Vec<Arc<FoundJob>>,
    /// Whether `jobs` have changed since the last `record`, and since the last `decide`.
    is_unrecorded: bool,
    is_undecided: bool,
    has_recorded: bool,
    /// Whether it has had the lists of its peers, or has waited long enough for them.
    has_begun: bool,
    summary: ListSummary,
    /// Since when the node has had its activity without a pause, and the time of the last `decide`. Unix milliseconds.
    since_ms: i64,
    last_ms: i64,
    /// The revision of the registers and the lists on which the last decision was based.
    basis: (u64, Vec<(u64, Activity)>),
}

impl NodeVersions {
    /// With the list that the last process has saved.
    pub fn restore(saved: Vec<ListEntry>, now_ms: i64) -> Self {
        Self { own: OwnTargets::restore(saved, now_ms), is_unrecorded: true, ..Self::default() }
    }

    /// Takes the jobs as they are now. One that is the same must have the same `Arc`.
    pub fn set_jobs(&mut self, jobs: Vec<Arc<FoundJob>>) {
        if !jobs.iter().map(Arc::as_ptr).eq(self.jobs.iter().map(Arc::as_ptr)) {
            (self.jobs, self.is_unrecorded, self.is_undecided) = (jobs, true, true);
        }
    }

    /// Writes the versions of this node into the registers, and returns whether they have changed. That waits until the node is ready,
    /// because by then it has the registers of its peers. `is_followed`: the jobs came from the cluster, so no person has chosen them here.
    pub fn record(
        &mut self,
        registers: &mut Registers,
        view: &ClusterView,
        is_followed: bool,
        now_ms: i64,
    ) -> bool {
        let scrapes =
            view.local_member().is_some_and(|me| me.is_ready() && me.record.roles.has(NodeRole::Scrape));
        if !scrapes || !std::mem::take(&mut self.is_unrecorded) {
            return false;
        }
        let digests = self.jobs.iter().flat_map(|job| job.digests.clone()).collect();
        let by_reload = std::mem::replace(&mut self.has_recorded, true) && !is_followed;
        registers.record(Subject::Scraping, &digests, by_reload, now_ms)
    }

    fn activity(&mut self, now: &Moment<'_>) -> Activity {
        let Some(me) = now.view.local_member() else { return Activity::Idle };
        // Nodes of the previous release have no list.
        let has_waited = now.now_ms.abs_diff(me.record.since) >= LEAD_MS.unsigned_abs();
        self.has_begun |= self.has_recorded && (has_waited || self.peers.has_all(now.view));
        match (self.has_begun && now.is_clock_usable, me.is_ready()) {
            (false, _) => Activity::Idle,
            (true, true) => Activity::Scraping,
            (true, false) => Activity::Stopping,
        }
    }

    /// Decides for all targets. Returns those of the last process whose series must be ended now, each with its end.
    /// `revision` grows with each change of the registers.
    pub fn decide(
        &mut self,
        (registers, revision): (&Registers, u64),
        now: &Moment<'_>,
    ) -> Vec<(TargetMark, TargetEnd)> {
        let (activity, now_ms, before) = (self.activity(now), now.now_ms, self.summary.activity);
        let was_silent =
            std::mem::replace(&mut self.last_ms, now_ms).abs_diff(now_ms) > SILENCE_MS.unsigned_abs();
        if activity != before || was_silent {
            self.since_ms = now_ms;
        }
        // After its own pause a node takes all its peers for dead.
        let is_sure = activity == Activity::Stopping || now_ms >= self.since_ms + LEAD_MS;
        let peers = self.peers.distinct(now.view, |peer| is_sure && (now.is_away)(peer));
        let basis = (revision, Vec::from_iter(peers.iter().map(|peer| (peer.list.digest(), peer.activity))));
        let has_new_marks = std::mem::take(&mut self.is_undecided) || basis.0 != self.basis.0;
        if has_new_marks {
            self.own.set_wanted(
                self.jobs.iter().flat_map(|job| job.ranked_marks(registers)),
                before != Activity::Idle,
            );
        } else if basis == self.basis && activity == before && self.own.is_steady(now_ms) {
            return Vec::new();
        }
        self.basis = basis;
        let ended = self.own.decide(&Circumstances {
            activity,
            since_ms: self.since_ms,
            peers: &peers,
            registers,
            now_ms,
        });
        let summary = ListSummary { digest: self.own.list().digest(), activity, ..self.summary };
        self.summary =
            ListSummary { revision: summary.revision + u64::from(summary != self.summary), ..summary };
        ended
    }

    /// The time in which contested targets may be scraped. Outside of it, peers may have begun their conflicting targets, and this node may not
    /// know yet. Unix milliseconds.
    pub fn contested_period(&self) -> RangeInclusive<i64> {
        let from_ms =
            if self.summary.activity == Activity::Stopping { i64::MIN } else { self.since_ms + LEAD_MS };
        from_ms..=self.last_ms + SILENCE_MS
    }

    /// What the peers get.
    pub fn list(&self) -> (ListSummary, &Arc<TargetList>) {
        (self.summary, self.own.list())
    }

    /// The result for the job with this register; `None` if all its targets are simply scraped.
    pub fn job(&self, register: u64) -> Option<&Arc<JobTimes>> {
        self.own.job(register)
    }

    /// Whether this node is stopping, and peers have not yet begun the targets that take the place of its own.
    pub fn is_awaited(&self) -> bool {
        self.own.is_awaited()
    }
}
