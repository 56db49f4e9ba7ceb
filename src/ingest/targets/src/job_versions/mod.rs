//! Keeps a target under one version of its job while a change reaches the nodes one after the other.
//!
//! `koios_versions` decides. This module gives it the `digests` of the jobs, exchanges the lists of targets with the peers, saves that
//! of this node, and shows the `problems`. `Discovery` calls `update` every second.

mod digests;
mod problems;
mod stored_ends;

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use koios_cluster::{Member, NodeProblems, NodeRole, state_file};
use koios_config::ScrapeConfig;
use koios_documents::Driver;
use koios_model::Clock;
use koios_peer_calls::{Json, PeerCalls, Report};
use koios_scrape::TargetSet;
use koios_versions::{
    Activity, FoundJob, JobTimes, ListChanges, ListSummary, Moment, NodeVersions, Registers, TargetList,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use crate::PeerNotifier;
use crate::peer_messages::CALL_TIMEOUT;
use crate::scrape_writer::WriterSetup;
pub use digests::{found_job, job_register};

/// After the list is saved, the next change waits one second for this many of its targets.
const SAVED_PER_SECOND: usize = 500;

koios_peer_calls::peer_call! {
    /// The targets of a node. The request has the digests of the parts that the caller has.
    FetchList = Read("target_list", HashSet<u64>) -> Json<(ListSummary, ListChanges)>;
}

#[derive(Serialize, Deserialize)]
struct ListReport(ListSummary);

impl Report for ListReport {
    const NAME: &'static str = "target_list";
}

/// The targets of a job, with the settings by which they were found.
pub struct VersionedJob {
    /// The settings.
    pub config: Arc<ScrapeConfig>,
    /// The targets.
    pub set: Arc<TargetSet>,
    /// Their digests.
    pub found: Arc<FoundJob>,
}

/// Dependencies of the versions.
pub struct VersionsSetup {
    /// The file of the list.
    pub file: PathBuf,
    /// The shared document.
    pub registers: Arc<Driver<Registers>>,
    /// The other nodes.
    pub peers: PeerNotifier,
    /// Writes their staleness markers.
    pub writer: Arc<WriterSetup>,
    /// Gets what differs, for `/cluster`.
    pub problems: Arc<NodeProblems>,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
}

/// The last save of the list.
#[derive(Default)]
struct SavedList {
    digest: u64,
    /// Earliest time of the next one, monotonic nanoseconds.
    next_ns: u64,
    writing: Option<JoinHandle<()>>,
}

/// The versions of the jobs on this node and on its peers.
pub struct JobVersions {
    setup: VersionsSetup,
    versions: Mutex<NodeVersions>,
    /// What peers get, so that they do not wait for a decision.
    published: Mutex<(ListSummary, Arc<TargetList>)>,
    saved: Mutex<SavedList>,
    /// `NodeVersions::contested_period`.
    contested_ms: [AtomicI64; 2],
}

impl JobVersions {
    /// Reads the saved list, and answers the peers.
    pub fn open(setup: VersionsSetup, calls: &PeerCalls) -> Arc<Self> {
        let versions =
            NodeVersions::restore(state_file::read(&setup.file).unwrap_or_default(), setup.clock.now_ms())
                .into();
        let (published, saved, contested_ms) = Default::default();
        let opened = Arc::new(Self { setup, versions, published, saved, contested_ms });
        let served = opened.clone();
        calls.register_blocking::<FetchList>(move |request| {
            let (summary, list) = served.published.lock().clone();
            Json::new(&(summary, list.changes(&request)))
        });
        opened
    }

    /// Takes the jobs as they are now, and decides. Returns the requests for lists of peers, after which it may decide otherwise.
    pub fn update(self: &Arc<Self>, jobs: &[&VersionedJob], is_followed: bool) -> Vec<JoinHandle<bool>> {
        let VersionsSetup { registers, peers, clock, .. } = &self.setup;
        let (view, reports, now_ms) = (peers.gossip.view(), peers.peers.reports(), clock.now_ms());
        if view.local_member().is_none_or(|me| !me.record.roles.has(NodeRole::Scrape)) {
            return Vec::new();
        }
        let mut versions = self.versions.lock();
        versions.set_jobs(jobs.iter().map(|job| job.found.clone()).collect());
        registers.change(|registers| versions.record(registers, &view, is_followed, now_ms));
        let own = versions.list().1.clone();
        let asked = versions.peers.update(&view, |peer| Some(reports.get::<ListReport>(peer)?.0), &own);
        let fetch = |peer: Arc<Member>| {
            let known = Vec::from_iter(versions.peers.of(&peer.name).into_iter().chain([own.clone()]));
            peers.net.spawn(self.clone().fetch(peer, known))
        };
        let requests = asked.into_iter().map(fetch).collect();

        // One that has just started again may still be ejected, and goes on scraping.
        let is_away = |peer: &Member| {
            let is_ejected = peers.peers.reachability().is_ejected(&peer.name, peer.generation);
            !peer.is_alive() || (is_ejected && !peers.gossip.health().hears(peer))
        };
        let is_clock_usable = peers.gossip.health().clock.is_usable(&**clock);
        let (revision, registers) = (registers.revision(), registers.read());
        let ended = versions.decide(
            (&registers, revision),
            &Moment { view: &view, is_away: &is_away, is_clock_usable, now_ms },
        );
        if !ended.is_empty() {
            peers.net.spawn(stored_ends::write(self.setup.writer.clone(), ended));
        }
        let period = versions.contested_period();
        self.contested_ms[0].store(*period.start(), Ordering::Release);
        self.contested_ms[1].store(*period.end(), Ordering::Release);
        let (summary, list) = versions.list();
        *self.published.lock() = (summary, list.clone());
        reports.publish(Some(&ListReport(summary)));
        if summary.activity != Activity::Idle {
            problems::report(jobs, (&versions, &registers), &view, &self.setup.problems, now_ms);
            self.save(list);
        }
        requests
    }

    /// Returns whether the list has arrived.
    async fn fetch(self: Arc<Self>, peer: Arc<Member>, known: Vec<Arc<TargetList>>) -> bool {
        let request = TargetList::request(&known);
        let response = self.setup.peers.peers.call::<FetchList>(&peer, &request, CALL_TIMEOUT).await;
        let take = move || {
            let parsed =
                response.map_err(|e| e.to_string()).and_then(|json| json.parse().map_err(|e| e.to_string()));
            let parsed = parsed.inspect_err(|err| {
                tracing::debug!(node = peer.name, err, "could not read the targets of a peer, will retry")
            });
            let list = parsed.ok().and_then(|(summary, changes)| Some((summary, changes.apply(&known)?)));
            let has_arrived = list.is_some();
            self.versions.lock().peers.take(&peer, list);
            has_arrived
        };
        tokio::task::spawn_blocking(take).await.unwrap_or_default()
    }

    /// On another thread, so that a disk that hangs stops no decision.
    fn save(&self, list: &Arc<TargetList>) {
        let (mut saved, now_ns) = (self.saved.lock(), self.setup.clock.mono_ns());
        if saved.digest != list.digest()
            && now_ns >= saved.next_ns
            && saved.writing.as_ref().is_none_or(JoinHandle::is_finished)
        {
            let next_ns = now_ns + (list.entries().count() / SAVED_PER_SECOND) as u64 * 1_000_000_000;
            let (file, list, digest) = (self.setup.file.clone(), list.clone(), list.digest());
            let write = move || drop(state_file::write(&file, &Vec::from_iter(list.entries())));
            *saved = SavedList { digest, next_ns, writing: Some(self.setup.peers.net.spawn_blocking(write)) };
        }
    }

    /// What was decided for the job with this register; `None` if all its targets are simply scraped.
    pub fn times(&self, register: u64) -> Option<Arc<JobTimes>> {
        self.versions.lock().job(register).cloned()
    }

    /// Whether this node waits for a decision before it begins any target.
    pub fn is_idle(&self) -> bool {
        self.published.lock().0.activity == Activity::Idle
    }

    /// Whether targets may be scraped now in whose place a peer would begin others.
    pub fn may_scrape_contested(&self, now_ms: i64) -> bool {
        let until_ms = self.contested_ms[1].load(Ordering::Acquire);
        (self.contested_ms[0].load(Ordering::Acquire)..=until_ms).contains(&now_ms)
    }

    /// Whether this node is stopping, and peers have not yet begun the targets that take the place of its own.
    pub fn is_awaited(&self) -> bool {
        self.versions.lock().is_awaited()
    }
}
