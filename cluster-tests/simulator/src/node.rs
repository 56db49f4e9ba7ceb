//! A simulated node: a process made of the production logic, and a disk that survives the process.
//!
//! The process is a state machine: it gets events with the node's own clock times and returns effects. Real code:
//! replica placement, quorum, scrape handover and turns, ownership freeze, unloading, WAL recovery, second copies, the query plan and its
//! rounds, completeness, reachability, the gossiped record, exact deduplication. Models: the head (maps), the WAL
//! (`disk`), gossip (each node sends everything it knows to two peers), and the message types. The models follow the
//! rules of the engine, see `docs/internals/decisions/simulator.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use koios_cluster::join::peer_book::PeerBook;
use koios_cluster::view::known_targets::TargetLearner;
use koios_cluster::view::trouble::TroubleState;
use koios_cluster::{
    ClusterView, CopyRecord, NodeRecord, NodeState, OwnershipFreeze, Reachability, TimeRange,
};
use koios_ledger::open_scrapes::OpenScrapes;
use koios_model::{BlockId, Clock, Labels, ManualClock, ReplicaSlot};
use koios_placement::archived_wals::{ArchiveCoverage, WalOrigins};
use koios_placement::scrape_handover::HandoverTarget;
use koios_placement::wal_recovery::RecoveryWatcher;
use koios_placement::{BlockUnload, ScrapeHandover, WalId};
use koios_store::CatalogueView;

use super::copies::Copying;
use super::disk::SimDisk;
use super::gossip::Known;
use super::ingest::{Batch, Waiting};
use super::query::Query;
use super::rng::Rng;
use super::scraping::SimScraper;
use super::storage::{CutState, LoadingBlocks, RecoveryProgress};
use super::types::{BlockData, Done, EPOCH, Effect, Key, Ms, Msg, SCRAPED, Tag, Timer};

/// A bug that is planted in the nodes, to check that the simulation finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// No bug.
    None,
    /// A replica acknowledges before its disk has synced.
    AckBeforeSync,
    /// A node unloads a block as soon as another node owns it.
    EarlyUnload,
    /// A batch is acknowledged when enough requests succeeded in part.
    QuorumPerRequest,
    /// A query returns nothing for times at which some data may be missing.
    NoPartialAnswers,
    /// The WAL is not archived.
    NoArchive,
    /// What only one node holds is not copied.
    NoSecondCopies,
    /// Imported blocks count as having a second copy.
    ImportCountsAsCopied,
    /// A node without a retention of its own uses the default instead of the cluster's.
    RetentionOfNode,
    /// Scrapes need no confirmation, so those that a peer misses while it counts as alive have one copy.
    MissedScrapesUnnoticed,
    /// A scrape that has failed counts as a copy of one that has succeeded.
    FailedScrapesCount,
}

/// Immutable data that all nodes of a simulation share.
#[derive(Debug)]
pub struct Common {
    /// Name of each node.
    pub names: Vec<String>,
    /// Zone of each node.
    pub zones: Vec<String>,
    /// Number of nodes in the first configuration.
    pub first: usize,
    /// Scrape targets; the series of target `i` is `SCRAPED + i`.
    pub targets: Vec<HandoverTarget>,
    /// When a node learns of a target, by node and target, in milliseconds of its clock since `EPOCH`. A new
    /// configuration reaches the nodes one after the other.
    pub learns: Vec<Vec<Ms>>,
    /// Labels of each series.
    pub labels: BTreeMap<u16, Labels>,
    /// Whether the nodes share a bucket. Otherwise each has its own.
    pub has_bucket: bool,
    /// Longest time from the last answer to the end of a comparison.
    pub comparison_ms: Ms,
    /// The planted bug.
    pub bug: Bug,
}

/// The value that a series has at a time.
pub fn value(series: u16, t: Ms) -> f64 {
    f64::from(series) * 1e9 + 1e6 + (t % 1_000_000) as f64
}

impl Common {
    /// Time from which all nodes know a target, milliseconds.
    pub fn rolled_out(&self, target: usize) -> Ms {
        self.learns.iter().map(|l| l[target]).max().unwrap_or(0)
    }
}

/// The clocks of a node: `wall = simulated time × rate + skew`.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    /// How much too fast the clocks run, in parts per million.
    pub drift_ppm: i64,
    /// How far the wall clock is ahead of the simulated time.
    pub skew: Ms,
}

impl Clocks {
    /// Wall-clock and monotonic milliseconds at a simulated time.
    pub fn at(&self, world: Ms) -> (Ms, Ms) {
        let mono = world + world * self.drift_ppm / 1_000_000;
        (EPOCH + mono + self.skew, mono)
    }

    /// Simulated milliseconds during which this node's clocks advance by `ms`.
    pub fn stretch(&self, ms: Ms) -> Ms {
        (ms - ms * self.drift_ppm / 1_000_000).max(0)
    }
}

/// A running process.
pub struct Process {
    pub(super) common: Rc<Common>,
    pub(super) me: usize,
    pub(super) generation: u64,
    pub(super) rng: Rng,
    pub(super) disk: SimDisk,
    pub(super) wall: Ms,
    pub(super) mono: Ms,
    pub(super) out: Vec<Effect>,
    pub(super) ticks: u64,
    pub(super) started: Ms,
    // membership
    pub(super) known: Vec<Option<Known>>,
    pub(super) record: Arc<NodeRecord>,
    pub(super) beat: u64,
    /// Whether no process on this disk has finished joining.
    pub(super) new: bool,
    pub(super) known_by: Vec<bool>,
    pub(super) book: PeerBook,
    /// Peers that have answered what this node had on an earlier disk.
    pub(super) told: BTreeSet<usize>,
    pub(super) view: Arc<ClusterView>,
    pub(super) view_stale: bool,
    pub(super) ownership_view: Arc<ClusterView>,
    looked_at: Arc<ClusterView>,
    owning_changed: bool,
    /// Targets that this node knows, and what it has learned of its peers' targets.
    pub(super) targets: Vec<HandoverTarget>,
    pub(super) learner: TargetLearner,
    pub(super) freeze: OwnershipFreeze,
    pub(super) clock: Arc<ManualClock>,
    pub(super) reach: Reachability,
    /// What the comparison of clocks has shown.
    pub(super) is_clock_wrong: bool,
    pub(super) trouble: TroubleState,
    // head
    pub(super) head: BlockData,
    pub(super) waiting: Vec<(u64, Waiting)>,
    pub(super) syncing: Option<u64>,
    pub(super) batches: BTreeMap<u64, Batch>,
    pub(super) next_id: u64,
    pub(super) handover: ScrapeHandover,
    pub(super) scrapers: BTreeMap<u64, SimScraper>,
    // blocks
    pub(super) catalogue: Arc<CatalogueView>,
    pub(super) catalogue_at: Option<Ms>,
    pub(super) loaded: BTreeMap<BlockId, Rc<BlockData>>,
    pub(super) loading: LoadingBlocks,
    pub(super) unload: BlockUnload,
    pub(super) cutting: Option<CutState>,
    pub(super) copying: Copying,
    pub(super) scrapes: OpenScrapes,
    /// When it was told to stop.
    pub(super) draining: Option<Ms>,
    pub(super) origins: WalOrigins,
    pub(super) shipping: bool,
    pub(super) shipped_at: Ms,
    pub(super) watch: RecoveryWatcher,
    pub(super) recovering: Option<RecoveryProgress>,
    pub(super) deciding: bool,
    pub(super) finishing: BTreeSet<BlockId>,
    // queries
    pub(super) queries: BTreeMap<u64, Query>,
}

/// Converts to nanoseconds, which the production logic uses.
pub(super) fn ns(ms: Ms) -> u64 {
    ms.max(0) as u64 * 1_000_000
}

/// Time without a sign of life before a WAL is recovered in the simulation. The production value of ten minutes would
/// be the whole run.
pub(super) const SILENCE_MS: Ms = 90_000;

impl Process {
    /// Starts a process with `generation` on a disk. On an empty disk it starts a new WAL.
    pub fn start(
        common: Rc<Common>,
        me: usize,
        generation: u64,
        mut disk: SimDisk,
        rng: Rng,
        wall: Ms,
        mono: Ms,
    ) -> Self {
        let (fresh, clock) = (disk.begin(generation), ManualClock::at(wall));
        Self {
            known: (0..common.names.len()).map(|_| None).collect(),
            record: Arc::new(first_record(&common, me, wall, &disk)),
            beat: 0,
            new: fresh || !disk.recalled,
            known_by: vec![false; common.names.len()],
            book: disk.book.take().unwrap_or_else(|| PeerBook::open(Path::new("no-such-place"))),
            told: BTreeSet::new(),
            view: Arc::default(),
            view_stale: true,
            ownership_view: Arc::default(),
            looked_at: Arc::default(),
            owning_changed: true,
            targets: Vec::new(),
            learner: TargetLearner::default(),
            freeze: OwnershipFreeze::default(),
            reach: Reachability::new(clock.clone()),
            clock,
            is_clock_wrong: false,
            trouble: TroubleState::default(),
            head: BTreeMap::new(),
            waiting: Vec::new(),
            syncing: None,
            batches: BTreeMap::new(),
            next_id: generation << 20,
            handover: ScrapeHandover::default(),
            scrapers: BTreeMap::new(),
            catalogue: Arc::default(),
            catalogue_at: None,
            loaded: BTreeMap::new(),
            loading: LoadingBlocks::default(),
            unload: BlockUnload::default(),
            cutting: None,
            copying: Copying::default(),
            scrapes: OpenScrapes::default(),
            draining: None,
            origins: WalOrigins::default(),
            shipping: false,
            shipped_at: mono,
            watch: RecoveryWatcher::default(),
            recovering: None,
            deciding: false,
            finishing: BTreeSet::new(),
            queries: BTreeMap::new(),
            common,
            me,
            generation,
            rng,
            disk,
            wall,
            mono,
            out: Vec::new(),
            ticks: 0,
            started: mono,
        }
        .begin()
    }

    fn begin(mut self) -> Self {
        if self.common.has_bucket {
            let unlisted = ArchiveCoverage { unlisted_until: Some(self.wall), ..ArchiveCoverage::default() };
            self.catalogue = Arc::new(self.catalogue.with_archives(Arc::new(unlisted)));
        } else {
            self.list_own_blocks();
        }
        self.view.side.origins.get_or_init(Arc::default);
        self.replay();
        self.learn_peers();
        self.out.push(Effect::Timer(1, Timer::Tick));
        self
    }

    /// Sets the clocks for the current event.
    pub fn at(&mut self, wall: Ms, mono: Ms, is_clock_wrong: bool) {
        self.is_clock_wrong = is_clock_wrong;
        if mono > self.mono {
            self.clock.advance_ms((mono - self.mono) as u64);
        }
        self.clock.step_wall_to(wall);
        debug_assert_eq!(self.clock.now_ms(), wall);
        (self.wall, self.mono) = (wall, self.mono.max(mono));
    }

    /// Takes the effects of the events so far.
    pub fn effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.out)
    }

    /// The disk as a crash would leave it.
    pub fn snapshot(&self, rng: &mut Rng) -> SimDisk {
        let mut disk = SimDisk { book: Some(self.book.clone()), ..self.disk.clone() };
        disk.ledger = disk.ledger.restarted();
        disk.crash(rng);
        disk
    }

    /// Tells the process to stop: it takes no more samples and writes its head to blocks.
    pub fn drain(&mut self) {
        self.draining = Some(self.mono);
    }

    /// How long the process has run, milliseconds.
    pub fn age(&self) -> Ms {
        self.mono - self.started
    }

    /// Times of the samples of a series in the head.
    pub fn head_times(&self, series: u16, range: (Ms, Ms)) -> impl Iterator<Item = Ms> + '_ {
        let slots = (series, ReplicaSlot(0))..=(series, ReplicaSlot::FOREIGN);
        self.head.range(slots).flat_map(move |(_, c)| c.range(range.0..=range.1)).map(|(t, _)| *t)
    }

    /// Whether the head or the own bucket has a sample.
    pub fn holds(&self, series: u16, t: Ms) -> bool {
        has(&self.head, series, t) || self.disk.blocks.values().any(|(_, data)| has(data, series, t))
    }

    /// Whether a sample is in a block that no peer takes.
    pub fn cannot_copy(&self, series: u16, t: Ms) -> bool {
        self.disk
            .refused
            .and_then(|id| self.disk.blocks.get(&id))
            .is_some_and(|(_, data)| has(data, series, t))
    }

    /// Whether the node is ready.
    pub fn is_ready(&self) -> bool {
        self.record.state == NodeState::Ready
    }

    /// This node's view of all nodes, as text.
    pub fn scene(&self) -> String {
        let seen = self.view.members.values().map(|m| {
            let (r, head) = (&m.record, &m.record.head);
            let times = |ranges: &[TimeRange]| {
                Vec::from_iter(
                    ranges.iter().map(|r| (r.from.saturating_sub(EPOCH), r.until.saturating_sub(EPOCH))),
                )
            };
            let lists = [&head.unreplicated, &head.lost, &head.lost_unreplicated].map(|ranges| times(ranges));
            format!("\n  {} {} {}: unreplicated, lost, both {lists:?}", m.name, m.shown_state(), r.zone)
        });
        format!("{} sees: {}", self.name(), seen.collect::<Vec<_>>().concat())
    }

    /// The disk, for simulated faults.
    pub fn disk_mut(&mut self) -> &mut SimDisk {
        &mut self.disk
    }

    /// Id of the WAL on this disk.
    pub(super) fn log_id(&self) -> WalId {
        WalId { node: self.name().to_owned(), log: self.disk.log }
    }

    pub(super) fn name(&self) -> &str {
        &self.common.names[self.me]
    }

    pub(super) fn index_of(&self, name: &str) -> usize {
        self.common.names.iter().position(|n| n == name).expect("BUG: a node without a number")
    }

    pub(super) fn send(&mut self, to: usize, msg: Msg) {
        self.out.push(Effect::Send(to, msg));
    }

    pub(super) fn fresh_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// Handles a message.
    pub fn received(&mut self, from: usize, msg: Msg) {
        match msg {
            Msg::Gossip(entries) => self.gossiped(from, &entries),
            Msg::Push { batch, items, one_zone } => self.push(from, batch, &items, one_zone),
            Msg::Pushed { batch, results } => self.pushed(from, batch, &results),
            Msg::Ask { query, seq, generation, scope, series } => {
                self.asked(from, query, seq, generation, &scope, &series)
            }
            Msg::Answered { query, seq, answer, moved } => self.answered(from, query, seq, answer, &moved),
            Msg::Scrape { key, due, id, msg } => self.scrape_message(from, key, due, id, msg),
            Msg::WhichTargets => self.send(from, Msg::Targets(self.learner.own())),
            Msg::Targets(keys) => {
                let name = self.common.names[from].clone();
                self.learner.record_targets(&name, (*keys).clone());
            }
            Msg::Recall(generation) => self.recall(from, generation),
            Msg::Remembered { all, unreplicated } => self.remembered(from, &all, &unreplicated),
            Msg::WhichLacking { id, batch } => self.tell_lacking(from, id, &batch),
            Msg::Lacking { id, holdings } => self.block_answered(from, id, holdings),
            Msg::Copy(data) => _ = self.is_ready().then(|| self.add_block(data, true)),
            Msg::Retention(state) => self.follow_retention(&state),
            Msg::WhichLoaded { blocks } => {
                let blocks = blocks.into_iter().filter(|b| self.loaded.contains_key(b)).collect();
                if self.is_ready() {
                    self.send(from, Msg::Loaded { generation: self.generation, blocks });
                }
            }
            Msg::Loaded { generation, blocks } => {
                let name = self.common.names[from].clone();
                self.unload.record_loaded(ns(self.mono), &name, generation, &blocks);
            }
        }
    }

    /// Handles a message that could not be delivered because nobody listens there.
    pub fn bounced(&mut self, to: usize, msg: Msg) {
        match msg {
            Msg::Push { batch, .. } => self.push_lost(to, batch),
            Msg::Ask { query, seq, .. } => self.answered(to, query, seq, Err("is not there"), &[]),
            _ => {}
        }
    }

    /// Handles a timer.
    pub fn fired(&mut self, timer: Timer) {
        match timer {
            Timer::Tick => self.tick(),
            Timer::Batch(batch) => self.batch_timeout(batch),
            Timer::Query(query, round) => self.query_timeout(query, round),
            Timer::Scrape(key) => self.scrape_timer(key),
            Timer::ScrapeCall { key, due, id } => self.scrape_call_timeout(key, due, id),
        }
    }

    /// Handles a response of the bucket.
    pub fn bucket(&mut self, tag: Tag, done: Done) {
        match tag {
            Tag::Read(query, seq, id) => self.block_read(query, seq, id, done),
            other => self.stored(other, done),
        }
    }

    fn tick(&mut self) {
        self.ticks += 1;
        self.out.push(Effect::Timer(1_000, Timer::Tick));
        self.follow_targets();
        self.follow_scrapes();
        self.follow_membership();
        self.follow_ownership();
        self.follow_storage();
    }

    fn follow_ownership(&mut self) {
        if self.ticks.is_multiple_of(5) || !Arc::ptr_eq(&self.view, &self.looked_at) {
            self.looked_at = self.view.clone();
            let ownership_view = self.freeze.update(ns(self.mono), &self.looked_at);
            self.owning_changed |= !Arc::ptr_eq(&ownership_view, &self.ownership_view);
            self.ownership_view = ownership_view;
        }
        if std::mem::take(&mut self.owning_changed) || self.handover.is_waiting() {
            let (view, moves) = (&self.ownership_view, &Default::default());
            let vanished = self.handover.update(ns(self.mono), view, 2, &self.targets, moves);
            assert!(vanished.is_empty(), "P2: a handover of {vanished:?} wrote stale markers");
            self.schedule_scrapes();
        }
        self.end_handovers();
    }

    /// Updates which targets this node and its peers know.
    fn follow_targets(&mut self) {
        let learns = &self.common.learns[self.me];
        let known = self.common.targets.iter().zip(learns).filter(|(_, at)| **at <= self.wall - EPOCH);
        let targets: Vec<HandoverTarget> = known.map(|(t, _)| *t).collect();
        if targets != self.targets || self.ticks == 1 {
            self.learner.set_own(targets.iter().map(|t| t.key).collect());
            (self.targets, self.owning_changed) = (targets, true);
        }
        let asked = self.learner.update(ns(self.mono), &self.view);
        asked.into_iter().for_each(|fetch| self.send(self.index_of(&fetch.from.name), Msg::WhichTargets));
        self.view_stale |= !Arc::ptr_eq(&self.view.known, &self.learner.known());
    }

    /// Id of a target's series.
    pub(super) fn series_of(&self, target: u64) -> u16 {
        let at = self.common.targets.iter().position(|t| t.key == target);
        SCRAPED + at.expect("BUG: an unknown target") as u16
    }

    pub(super) fn head_insert(&mut self, key: Key, t: Ms, v: f64) {
        self.copying.oldest_since = Some(self.copying.oldest_since.map_or(t, |oldest| oldest.min(t)));
        self.head.entry(key).or_default().insert(t, v);
    }
}

fn has(data: &BlockData, series: u16, t: Ms) -> bool {
    data.iter().any(|(key, all)| key.0 == series && all.contains_key(&t))
}

fn first_record(common: &Common, me: usize, wall: Ms, disk: &SimDisk) -> NodeRecord {
    // Each node has a machine of its own, so none can prove that another is down.
    let address = ([192, 0, 2, me as u8], 1).into();
    NodeRecord {
        born: disk.born,
        departure: koios_cluster::view::departure::Departure::Stays,
        resumed_ms: disk.position,
        copies: Some(CopyRecord { removed: disk.removed.clone(), ..CopyRecord::default() }),
        since: wall,
        bucket: if common.has_bucket { "B".into() } else { common.names[me].clone() },
        ..NodeRecord::new(&common.zones[me], address, address)
    }
}
