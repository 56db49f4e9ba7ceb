//! Data types of the simulation: samples, messages, timers, effects. No behaviour.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_block_copies::Holdings;
use koios_cluster::view::known_targets::TargetKeys;
use koios_cluster::{NodeRecord, TimeRange};
use koios_cluster_config::setting_choice::SettingState;
use koios_compact::series_holdings::SeriesBatch;
use koios_model::{BlockId, ReplicaSlot};
use koios_placement::quorum_write::ReplicaResult;
use koios_placement::wal_recovery::{
    ArchivedWalState, CreateResult, RecoveryCommit, RecoveryDecision, WalId,
};
use koios_query::{FragmentRequest, FragmentResponse};

/// Milliseconds of simulated time. Each node has its own clocks that differ from it.
pub type Ms = i64;
/// Wall-clock time at the start of the simulation.
pub const EPOCH: Ms = 1_700_000_000_000;
/// Ids of pushed series are below this; those of scraped series start here.
pub const SCRAPED: u16 = 100;

/// Series id and replica slot.
pub type Key = (u16, ReplicaSlot);

/// A sample that the workload writes and the oracle looks for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SimSample {
    /// Series id and replica slot.
    pub key: Key,
    /// Timestamp.
    pub t: Ms,
    /// Value.
    pub v: f64,
}

/// A sample in a WAL.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct WalRecord {
    /// Position in the WAL.
    pub lsn: u64,
    /// What a replay of the record restores.
    pub sample: SimSample,
}

/// The samples of a block.
pub type BlockData = BTreeMap<Key, BTreeMap<Ms, f64>>;

/// Why a sample is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimReject {
    /// Older than the out-of-order window, or in a range that was already cut into a block.
    TooOld,
    /// Too far in the future.
    Future,
    /// The series already has another value at this time.
    Conflict,
}

/// What a node knows of another node, as sent in gossip.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Number of the node.
    pub node: usize,
    /// Number of the start of the node that published it.
    pub generation: u64,
    /// Its heartbeat counter.
    pub beat: u64,
    /// What that node says of itself.
    pub record: Arc<NodeRecord>,
}

/// A message between nodes.
#[derive(Clone, Debug)]
pub enum Msg {
    /// Everything that the sender knows of all nodes.
    Gossip(Rc<Vec<Entry>>),
    /// Samples to store. `one_zone`: all replicas may be in one zone.
    Push { batch: u64, items: Rc<Vec<(u32, SimSample)>>, one_zone: bool },
    /// Results of a `Push`.
    Pushed { batch: u64, results: Vec<(u32, ReplicaResult<SimReject>)> },
    /// A fragment request of a query. `generation` is that of the receiver.
    Ask { query: u64, seq: u32, generation: u64, scope: Rc<FragmentRequest>, series: Rc<Vec<u16>> },
    /// The response to a fragment request.
    Answered { query: u64, seq: u32, answer: Result<Rc<FragmentResponse>, &'static str>, moved: Vec<BlockId> },
    /// A call about the scrape of a target, or its answer.
    Scrape { key: u64, due: Ms, id: u64, msg: super::scraping::ScrapeMsg },
    /// Asks for the targets that the receiver knows.
    WhichTargets,
    /// The answer to `WhichTargets`.
    Targets(Arc<TargetKeys>),
    /// Asks what this node had on an earlier disk. Contains the generation of the asking process.
    Recall(u64),
    /// The ranges that, to the sender's knowledge, the receiver has lost, and the unreplicated part of them.
    Remembered { all: Vec<TimeRange>, unreplicated: Vec<TimeRange> },
    /// Asks which of these samples the receiver lacks.
    WhichLacking { id: u64, batch: Rc<SeriesBatch> },
    /// The answer to `WhichLacking`.
    Lacking { id: u64, holdings: Holdings },
    /// A block for the receiver's own bucket.
    Copy(Rc<BlockData>),
    /// The retention of the sender.
    Retention(SettingState),
    /// Asks which of these blocks the receiver has loaded.
    WhichLoaded { blocks: Vec<BlockId> },
    /// The answer to `WhichLoaded`.
    Loaded { generation: u64, blocks: Vec<BlockId> },
}

/// Timers of a node.
#[derive(Clone, Copy, Debug)]
pub enum Timer {
    /// Periodic maintenance.
    Tick,
    /// Time limit for the replicas of a batch.
    Batch(u64),
    /// Time limit for the nodes that were asked in a round of a query.
    Query(u64, u32),
    /// A scrape is due.
    Scrape(u64),
    /// Time limit for the nodes that were called about a scrape.
    ScrapeCall { key: u64, due: Ms, id: u64 },
}

/// A request to the bucket.
#[derive(Clone, Debug)]
pub enum Op {
    /// Lists the blocks with a `meta.json`.
    List,
    /// Reads the samples of a block.
    Get(BlockId),
    /// Writes the files of a block except `meta.json`.
    PutData(BlockId, Rc<BlockData>),
    /// Writes the `meta.json` of a block.
    PutMeta(Arc<BlockMeta>),
    /// Archives a segment of a WAL, with create-if-absent.
    Ship(WalId, u64, Rc<Vec<WalRecord>>),
    /// Deletes the segments of a WAL up to a number.
    DropSegments(WalId, u64),
    /// Lists all archived WALs.
    Logs,
    /// Reads the segments of a WAL up to a number.
    Segments(WalId, u64),
    /// Creates a recovery decision, or returns the existing one.
    Decide(WalId, u64, RecoveryDecision),
    /// Commits the block of a recovered range, or returns the existing commit.
    Commit(WalId, RecoveryCommit),
}

/// A response of the bucket.
#[derive(Clone, Debug)]
pub enum Done {
    /// Success without a result.
    Ok,
    /// Result of `List`.
    Blocks(Rc<Vec<Arc<BlockMeta>>>),
    /// Result of `Get`.
    Data(Option<Rc<BlockData>>),
    /// Result of `Logs`.
    Logs(Rc<Vec<(WalId, ArchivedWalState)>>),
    /// Result of `Segments`.
    Segments(Vec<Rc<Vec<WalRecord>>>),
    /// Result of `Decide`.
    Created(CreateResult),
    /// Result of `Commit`: the stored commit.
    Committed(RecoveryCommit),
    /// No response, or a temporary refusal. The request may have taken effect or not.
    Failed,
}

/// Purpose of a request to the bucket.
#[derive(Clone, Debug)]
pub enum Tag {
    /// Refresh of the catalogue.
    List,
    /// Loading an assigned block.
    Load(BlockId),
    /// Reading a block for a query of this node: numbers of the query and of the fragment request.
    Read(u64, u32, BlockId),
    /// The current cut of the head.
    Cut,
    /// The current second copy.
    Copy,
    /// Archiving the next segment of the WAL.
    Ship,
    /// Listing the WALs of all nodes.
    Logs,
    /// A recovery decision for a WAL.
    Decide(WalId, RecoveryDecision),
    /// The current WAL recovery.
    Recover,
    /// The result is not needed.
    Forget,
}

/// What a node wants to be done.
#[derive(Debug)]
pub enum Effect {
    /// Send a message to a node.
    Send(usize, Msg),
    /// Set a timer, by the node's own clock.
    Timer(Ms, Timer),
    /// Sync everything that was appended to the WAL so far.
    Sync,
    /// Send a request to the bucket.
    Bucket(Op, Tag),
    /// Response to a client's write; `None` if the client must retry the whole batch.
    Wrote(u64, Option<koios_placement::quorum_write::WriteOutcome<SimReject>>),
    /// Response to a client's query.
    Read(u64, Result<ReadAnswer, &'static str>),
    /// Report an observation to the test oracle.
    Note(NodeObservation),
}

/// Result of a query.
#[derive(Clone, Debug, Default)]
pub struct ReadAnswer {
    /// Samples of each requested series.
    pub series: Vec<Vec<(Ms, f64)>>,
    /// First and last millisecond of each missing range.
    pub gaps: Vec<(Ms, Ms)>,
}

/// Internal events of a node that the test oracle checks.
#[derive(Clone, Debug)]
pub enum NodeObservation {
    /// A scraped sample is on this node's disk.
    Scraped(Key, Ms, f64),
    /// The head has dropped these samples.
    Forgets(Vec<SimSample>),
    /// The node no longer declares that only it has these samples of its head. It knows of so many lost nodes and disks.
    Copied { samples: Vec<SimSample>, taken_over: usize },
    /// The node serves this block from now on.
    Loads(BlockId),
    /// The node no longer serves this block.
    Unloads(BlockId),
    /// The node sees a peer that came back with another disk.
    SeesDiskLost,
}
