//! A node and its process: the real registers, lists and decisions, and what peers hear of them after a delay.

use std::collections::VecDeque;
use std::sync::Arc;

use koios_cluster::document::Document;
use koios_cluster::{ClusterView, Member, NodeState};
use koios_versions::{
    Activity, FoundJob, ListEntry, ListSummary, Moment, NodeVersions, Registers, TargetList,
};

use super::files::{Files, Site};
use super::pool::{Head, Pool, end_stored};

/// What stays over a restart.
#[derive(Default)]
pub struct Disk {
    pub files: Files,
    pub registers: Registers,
    pub list: Vec<ListEntry>,
    pub head: Head,
}

pub struct Process {
    pub member: Member,
    pub versions: NodeVersions,
    pub pool: Pool,
    /// The job of the files, and that of discovery with the number of its answer.
    pub jobs: [Arc<FoundJob>; 2],
    pub answer: u64,
    /// Of the registers.
    revision: u64,
    /// Each with the time at which peers have it.
    reports: VecDeque<(i64, ListSummary)>,
    pub started_ms: i64,
    pub paused_until_ms: i64,
}

impl Process {
    pub fn start(mut member: Member, disk: &Disk, site: Site, answer: u64, now_ms: i64) -> Self {
        (member.record.state, member.record.since) = (NodeState::Joining, now_ms);
        Self {
            member,
            versions: NodeVersions::restore(disk.list.clone(), now_ms),
            pool: Pool::default(),
            jobs: [disk.files.job(site), site.discovered_job(answer)],
            answer,
            revision: 0,
            reports: VecDeque::new(),
            started_ms: now_ms,
            paused_until_ms: 0,
        }
    }

    pub fn set_state(&mut self, state: NodeState, now_ms: i64) {
        (self.member.record.state, self.member.record.since) = (state, now_ms);
    }

    pub fn report(&self, now_ms: i64) -> Option<ListSummary> {
        self.reports.iter().rfind(|(at_ms, _)| *at_ms <= now_ms).map(|(_, summary)| *summary)
    }

    pub fn take_registers(&mut self, disk: &mut Disk, other: &Registers, now_ms: i64) {
        self.revision += u64::from(disk.registers.take(other.shared(), now_ms));
    }

    /// The list of a peer, by the request and the response of a real node.
    pub fn fetch(&self, peer: &Self) -> Option<(ListSummary, TargetList)> {
        let known = Vec::from_iter(
            self.versions.peers.of(&peer.member.name).into_iter().chain([self.versions.list().1.clone()]),
        );
        let (summary, list) = peer.versions.list();
        Some((summary, list.changes(&TargetList::request(&known)).apply(&known)?))
    }

    /// What `JobVersions::update` and the pools of a real node do. Peers hear of it after `delay_ms`.
    pub fn decide(&mut self, disk: &mut Disk, view: &ClusterView, now_ms: i64, delay_ms: i64) {
        self.versions.set_jobs(self.jobs.to_vec());
        self.revision += u64::from(self.versions.record(&mut disk.registers, view, false, now_ms));
        let moment = Moment { view, is_away: &|peer| !peer.is_alive(), is_clock_usable: true, now_ms };
        for (mark, end) in self.versions.decide((&disk.registers, self.revision), &moment) {
            end_stored(&disk.head, &mark, end);
        }
        self.pool.follow(&self.versions, &self.jobs, &disk.head, now_ms);
        let (summary, list) = self.versions.list();
        if self.reports.back().is_none_or(|(_, last)| *last != summary) {
            self.reports.push_back((now_ms + delay_ms, summary));
            if self.reports.len() > 8 {
                self.reports.pop_front();
            }
            if summary.activity != Activity::Idle {
                disk.list = list.entries().copied().collect();
            }
        }
    }
}
