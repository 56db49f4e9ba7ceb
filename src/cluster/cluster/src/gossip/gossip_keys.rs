//! Every gossip key, with the code that writes and parses it. No other file names a gossip key.
//!
//! Values are short texts, versioned as `1|field|field…`. A reader takes the fields it knows and ignores the
//! rest, so that newer versions can append fields. A value that does not parse counts as absent. Readers must accept
//! missing keys anyway, because chitchat fills a node's state step by step after a reset.
//!
//! Bounds: 16 keys per node, 512 bytes per value, 8 unreplicated ranges.

use std::fmt;
use std::net::SocketAddr;

use koios_model::Labels;
pub use koios_model::TimeRange;

use crate::gossip::protection::Protection;
use crate::gossip::roles::NodeRoles;
use crate::view::configuration::ConfigurationRecord;
use crate::view::departure::Departure;
use crate::view::removed_nodes::CopyRecord;
use crate::view::trouble::Trouble;

/// Version of everything that nodes write for each other or for a later start; see `docs/internals/formats/README.md`.
pub const FORMAT_VERSION: u32 = 2;
/// Maximum number of keys that a node gossips.
pub const KEYS_MAX: usize = 16;
/// Maximum length of a value, in bytes.
pub const VALUE_BYTES_MAX: usize = 512;
/// Maximum length of the text of one list of time ranges, in bytes. A value holds at most two such lists.
const RANGES_BYTES_MAX: usize = 232;
/// Maximum length of the labels of a sidecar, in bytes. Longer ones are published as unknown.
const LABELS_BYTES_MAX: usize = 400;
/// Maximum number of ranges in a `TimeRange` list. Older ones are merged.
pub const SOLE_RANGES_MAX: usize = 8;

const VERSION: &str = "v";
const ROLES: &str = "r";
const ZONE: &str = "z";
const ADDRESSES: &str = "a";
const STATE: &str = "s";
const HEAD: &str = "h";
const ZONE_SOLE: &str = "o";
const LOST_ALONE: &str = "x";
const BUCKET: &str = "b";
const RING: &str = "e";
const LOAD: &str = "l";
const TARGETS: &str = "t";
const CONFIGURATION: &str = "c";
const COPIES: &str = "f";
/// Generation of the process. It stays the same when the process gossips under a new chitchat identity.
pub const PROCESS: &str = "g";

/// Lifecycle state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NodeState {
    /// Replays its WAL.
    Starting,
    /// Looks for its peers.
    Joining,
    /// Takes part in everything.
    Ready,
    /// Hands its work over to others; still answers queries.
    Draining,
    /// Stops within moments.
    Leaving,
}

impl NodeState {
    const NAMES: [(NodeState, &'static str); 5] = [
        (NodeState::Starting, "starting"),
        (NodeState::Joining, "joining"),
        (NodeState::Ready, "ready"),
        (NodeState::Draining, "draining"),
        (NodeState::Leaving, "leaving"),
    ];

    /// Name of the state in gossip and in the API.
    pub fn as_str(self) -> &'static str {
        Self::NAMES.iter().find(|(s, _)| *s == self).map_or("starting", |(_, n)| n)
    }

    fn parse(text: &str) -> Option<Self> {
        Self::NAMES.iter().find(|(_, n)| *n == text).map(|(s, _)| *s)
    }

    /// Whether a node in this state can answer queries for any data that it can reach, in the bucket too.
    pub fn can_answer(self) -> bool {
        matches!(self, NodeState::Ready | NodeState::Draining | NodeState::Leaving)
    }

    /// Whether a node in this state can answer queries for its local data: its WAL is replayed, and it has published
    /// what it lost. This includes joining nodes, so that many nodes can join at once without being counted as lost
    /// replicas.
    pub fn serves_own_data(self) -> bool {
        self.can_answer() || self == NodeState::Joining
    }
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The default out-of-order window (30 minutes), and 10 minutes for gossip to spread.
pub const HEAD_SLACK_MS: i64 = 40 * 60_000;

/// Largest accepted difference between the clocks of senders and nodes, milliseconds.
pub const SKEW_MS: i64 = 600_000;

/// The local data of a node, on disk and in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeadSummary {
    /// Lower bound of the time of the local data, milliseconds; `None` when the node holds none. Peers learn of a
    /// change with a delay, so a node that takes samples, or will when it is ready, publishes
    /// `HeadSummary::min_time_bound`.
    pub min_time: Option<i64>,
    /// Time ranges without a second replica.
    pub unreplicated: Vec<TimeRange>,
    /// Time ranges of which all replicas may be in this node's zone. The ranges in `unreplicated` may be left out here.
    pub zone_unreplicated: Vec<TimeRange>,
    /// log2 of the number of series.
    pub series_log2: u8,
    /// Time ranges whose data this node has lost, with its disk or a part of its WAL. The node answers queries, but
    /// counts as absent for these ranges.
    pub lost: Vec<TimeRange>,
    /// The part of `lost` that had no second replica when it was lost.
    pub lost_unreplicated: Vec<TimeRange>,
    /// The recent time in which its disk took no samples.
    pub unstored: Option<TimeRange>,
}

impl HeadSummary {
    /// The `min_time` that a node which takes samples publishes. It covers the samples that the node has (`oldest`) and
    /// those that may arrive before peers see the next value; the oldest of these is `window_ms` old at `now_ms`. It is
    /// rounded to steps of `step_ms`, so that it changes rarely. The exact minimum would not do: if the node is lost
    /// right after it took an older sample, peers would not report missing data for anything older than the last
    /// published value.
    pub fn min_time_bound(oldest: Option<i64>, now_ms: i64, window_ms: i64, step_ms: i64) -> i64 {
        let bound = oldest.unwrap_or(i64::MAX).min(now_ms.saturating_sub(window_ms));
        bound.div_euclid(step_ms.max(1)).saturating_mul(step_ms.max(1))
    }
}

/// All that a node publishes about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRecord {
    /// Version of the binary.
    pub version: String,
    /// Commit from which the binary was built.
    pub revision: String,
    /// `FORMAT_VERSION` of the binary.
    pub format_version: u32,
    /// `identity::Generation::born` of the node's storage.
    pub born: u64,
    /// `identity::Generation::resumed_ms` of the process.
    pub resumed_ms: Option<i64>,
    /// What keeps the node from its work.
    pub trouble: Option<Trouble>,
    /// Roles of the node, without those that it has given up for a trouble.
    pub roles: NodeRoles,
    /// Relative capacity, for weighted ownership.
    pub weight: u16,
    /// Of a sidecar: the sets of external labels of its Prometheus, or none while they are unknown.
    pub sidecar: Option<Vec<Labels>>,
    /// Failure domain.
    pub zone: String,
    /// gRPC address for peers.
    pub rpc: SocketAddr,
    /// HTTP address.
    pub http: SocketAddr,
    /// What its ports ask for.
    pub protection: Protection,
    /// Lifecycle state.
    pub state: NodeState,
    /// Start of `state`, wall-clock milliseconds.
    pub since: i64,
    /// Summary of the local data.
    pub head: HeadSummary,
    /// Identity of the bucket that this node reads and writes.
    pub bucket: String,
    /// Digest of the blocks that it sees in the bucket. Nodes with equal digests see the same blocks.
    pub catalogue: u64,
    /// If the bucket is an object store: the times of its blocks. Until it is read, `NodeRoles::unread_blocks`.
    pub stored_blocks: Option<TimeRange>,
    /// Whether it still loads blocks that other nodes have loaded (`block_warmup`). Queries should prefer those nodes.
    pub warming: bool,
    /// Hash of the ready nodes in this node's view.
    pub ring_hash: u64,
    /// Samples per second that it scrapes, rounded to steps; `None` while unknown.
    pub load: Option<u32>,
    /// Source and digest of its configuration; `None` when not published.
    pub configuration: Option<ConfigurationRecord>,
    /// `known_targets::TargetKeys::digest` of the targets it knows. A node that publishes `None` counts as knowing
    /// every target: it has more than `known_targets::TARGETS_MAX`.
    pub targets: Option<u64>,
    /// Progress of its shutdown.
    pub departure: Departure,
    /// Removed nodes whose data it has taken over; `None` if the record lacks the key.
    pub copies: Option<CopyRecord>,
}

impl NodeRecord {
    /// The record of a node that starts: every role, an empty head, no bucket.
    pub fn new(zone: &str, rpc: SocketAddr, http: SocketAddr) -> Self {
        Self {
            version: String::new(),
            revision: String::new(),
            format_version: FORMAT_VERSION,
            born: 0,
            resumed_ms: None,
            trouble: None,
            roles: NodeRoles::all(),
            weight: 1,
            sidecar: None,
            zone: zone.to_owned(),
            rpc,
            http,
            protection: Protection::default(),
            state: NodeState::Starting,
            since: 0,
            head: HeadSummary::default(),
            bucket: String::new(),
            catalogue: 0,
            stored_blocks: None,
            warming: false,
            ring_hash: 0,
            load: None,
            configuration: None,
            targets: Some(0),
            departure: Departure::default(),
            copies: Some(CopyRecord::default()),
        }
    }

    /// The record as learned at second hand, when this process has never seen the node alive. The node may have lost
    /// the other zones since, so all of its data counts as possibly held in one zone only.
    pub fn from_peer_book(mut self) -> Self {
        self.head.zone_unreplicated = vec![TimeRange::EVER];
        self
    }

    /// Earliest time of which the node may hold samples. Its published value can be outdated: samples taken since may
    /// be older by the out-of-order window, and by more on a head that was empty. `None` when the node takes no
    /// samples, or no longer does: a drained head is empty when the node publishes that.
    pub fn may_hold_from(&self) -> Option<i64> {
        match self.head.min_time {
            Some(t) => Some(t.saturating_sub(HEAD_SLACK_MS)),
            None => self.takes_samples().then_some(i64::MIN),
        }
    }

    /// Adds the remembered losses of a disk that the node no longer has: it can answer for less than it once held.
    pub fn subtract_lost(mut self, lost: &[TimeRange], lost_unreplicated: &[TimeRange]) -> Self {
        for (own, others) in
            [(&mut self.head.lost, lost), (&mut self.head.lost_unreplicated, lost_unreplicated)]
        {
            own.extend(others);
            *own = TimeRange::merged(std::mem::take(own));
        }
        self
    }

    /// Whether this node's head may still get samples: its roles say so and it does not drain.
    pub fn takes_samples(&self) -> bool {
        let drained = matches!(self.state, NodeState::Draining | NodeState::Leaving);
        !drained && self.roles.take_samples()
    }

    /// Whether the node has an object store whose blocks it does not know yet.
    pub fn has_unread_bucket(&self) -> bool {
        self.stored_blocks.is_some_and(|range| range.from == i64::MIN)
    }

    /// The record as key/value pairs for gossip.
    pub fn encode(&self) -> Vec<(&'static str, String)> {
        let unreplicated = ranges_text(&self.head.unreplicated);
        let holes = ranges_text(&self.head.lost);
        let min = self.head.min_time.map_or_else(|| "none".to_owned(), |t| t.to_string());
        let load = self.load.map(|n| n.to_string()).unwrap_or_default();
        let (warming, blocks) =
            (if self.warming { "w" } else { "" }, ranges_text(self.stored_blocks.as_slice()));
        let sidecar =
            self.sidecar.as_ref().map(|sets| format!("|{}", label_sets_text(sets))).unwrap_or_default();
        let unstored = self.head.unstored.map(|r| format!("|{}", ranges_text(&[r]))).unwrap_or_default();
        let resumed = self.resumed_ms.map(|ms| format!("|{ms}")).unwrap_or_default();
        let trouble = self.trouble.map(|trouble| format!("|{}", trouble.as_str())).unwrap_or_default();
        vec![
            (
                VERSION,
                format!(
                    "1|{}|{}|{}|{}{resumed}",
                    self.version, self.born, self.revision, self.format_version
                ),
            ),
            (ROLES, format!("1|{}|{}{sidecar}", self.roles.names().join(","), self.weight)),
            (ZONE, format!("1|{}", self.zone)),
            (ADDRESSES, format!("1|{}|{}|plain|{}", self.rpc, self.http, self.protection.to_field())),
            // Before the holes: a peer that receives these must already know which part of them is lost for good.
            (LOST_ALONE, format!("1|{}{unstored}", ranges_text(&self.head.lost_unreplicated))),
            (HEAD, format!("1|{min}|{unreplicated}|{}|{holes}", self.head.series_log2)),
            (ZONE_SOLE, format!("1|{}", ranges_text(&self.head.zone_unreplicated))),
            // After the head: who takes over a removed node's data first publishes that it may hold it alone.
            (COPIES, self.copies.as_ref().map_or_else(String::new, CopyRecord::to_text)),
            (TARGETS, self.targets.map_or_else(|| "1|".to_owned(), |d| format!("1|{d:016x}"))),
            // Chitchat cuts updates in this order: a peer that receives a state has already received its data and
            // targets.
            (STATE, format!("1|{}|{}|{}{trouble}", self.state, self.since, self.departure.to_field())),
            (BUCKET, format!("1|{}|{:016x}|{warming}|{blocks}", self.bucket, self.catalogue)),
            (RING, format!("1|{:016x}", self.ring_hash)),
            (LOAD, format!("1|{load}")),
            (CONFIGURATION, self.configuration.map_or_else(|| "1|".to_owned(), |c| c.to_text())),
        ]
    }

    /// Reads a record from key/value pairs; `None` when a required key is missing or does not parse.
    pub fn decode<'a>(get: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        let fields = |key: &str| -> Option<Vec<&'a str>> {
            let value = get(key).filter(|v| v.len() <= VALUE_BYTES_MAX)?;
            let mut parts = value.split('|');
            (parts.next() == Some("1")).then(|| parts.collect())
        };
        let roles = fields(ROLES)?;
        let addresses = fields(ADDRESSES)?;
        let state = fields(STATE)?;
        let one =
            |key: &str| fields(key).and_then(|f| f.first().map(|s| (*s).to_owned())).unwrap_or_default();
        Some(Self {
            version: one(VERSION),
            born: fields(VERSION).and_then(|f| f.get(1)?.parse().ok()).unwrap_or(0),
            revision: fields(VERSION).and_then(|f| Some((*f.get(2)?).to_owned())).unwrap_or_default(),
            format_version: fields(VERSION).and_then(|f| f.get(3)?.parse().ok()).unwrap_or(1),
            resumed_ms: fields(VERSION).and_then(|f| f.get(4)?.parse().ok()),
            trouble: Trouble::ALL.into_iter().find(|trouble| state.get(3) == Some(&trouble.as_str())),
            roles: NodeRoles::known_of(roles.first()?),
            weight: roles.get(1)?.parse::<u16>().ok()?.clamp(1, 10_000),
            sidecar: roles.get(2).and_then(|text| serde_json::from_str(text).ok()),
            zone: one(ZONE),
            rpc: addresses.first()?.parse().ok()?,
            http: addresses.get(1)?.parse().ok()?,
            protection: Protection::from_field(addresses.get(3).unwrap_or(&"")),
            state: NodeState::parse(state.first()?)?,
            since: state.get(1)?.parse().ok()?,
            departure: Departure::from_field(state.get(2).copied()),
            head: parse_head(&fields),
            bucket: one(BUCKET),
            catalogue: fields(BUCKET).and_then(|f| u64::from_str_radix(f.get(1)?, 16).ok()).unwrap_or(0),
            stored_blocks: fields(BUCKET).and_then(|f| parse_ranges(f.get(3)?)?.pop()),
            warming: fields(BUCKET).is_some_and(|f| f.get(2) == Some(&"w")),
            ring_hash: u64::from_str_radix(&one(RING), 16).unwrap_or(0),
            load: one(LOAD).parse().ok(),
            configuration: fields(CONFIGURATION).and_then(|f| ConfigurationRecord::from_fields(&f)),
            targets: u64::from_str_radix(&one(TARGETS), 16).ok(),
            copies: fields(COPIES).map(|f| CopyRecord::from_fields(&f)),
        })
    }
}

/// The pair that carries the generation of the process.
pub fn process_pair(generation: u64) -> (&'static str, String) {
    (PROCESS, format!("1|{generation}"))
}

/// The generation from the value of `process_pair`; `None` when it does not parse.
pub fn parse_process(value: &str) -> Option<u64> {
    let mut fields = value.split('|');
    (fields.next() == Some("1")).then(|| fields.next()?.parse().ok())?
}

/// Removes what must not be gossiped: values over `VALUE_BYTES_MAX` and pairs beyond `KEYS_MAX`. Also returns how many
/// were removed. A single value that fits into no datagram would block all later updates of its node for ever.
pub fn drop_oversized(pairs: Vec<(&'static str, String)>) -> (Vec<(&'static str, String)>, u64) {
    let all = pairs.len();
    let fits = |(_, value): &(&str, String)| value.len() <= VALUE_BYTES_MAX;
    let kept: Vec<_> = pairs.into_iter().filter(fits).take(KEYS_MAX).collect();
    let blocked = (all - kept.len()) as u64;
    (kept, blocked)
}

fn parse_head<'a>(fields: &impl Fn(&str) -> Option<Vec<&'a str>>) -> HeadSummary {
    let list = |key: &str| fields(key).and_then(|f| parse_ranges(f.first()?));
    let own = fields(HEAD).and_then(|f| parse_own_head(&f));
    // Without this key, all unreplicated ranges may be lost.
    let lost_unreplicated = list(LOST_ALONE).or_else(|| Some(own.as_ref()?.unreplicated.clone()));
    // Not received yet, or not understood: the node may hold anything, and be the only one that does.
    let unknown =
        || HeadSummary { min_time: Some(0), unreplicated: vec![TimeRange::EVER], ..HeadSummary::default() };
    HeadSummary {
        // Without this key, all replicas may be in one zone.
        zone_unreplicated: list(ZONE_SOLE).unwrap_or_else(|| vec![TimeRange::EVER]),
        lost_unreplicated: lost_unreplicated.unwrap_or_default(),
        unstored: fields(LOST_ALONE).and_then(|f| parse_ranges(f.get(1)?)?.pop()),
        ..own.unwrap_or_else(unknown)
    }
}

fn parse_own_head(fields: &[&str]) -> Option<HeadSummary> {
    let min_time = match *fields.first()? {
        "none" => None,
        t => Some(t.parse().ok()?),
    };
    Some(HeadSummary {
        min_time,
        unreplicated: parse_ranges(fields.get(1)?)?,
        series_log2: fields.get(2)?.parse().ok()?,
        // Records in a stored peer book may lack this field.
        lost: fields.get(3).map_or(Some(Vec::new()), |f| parse_ranges(f))?,
        ..HeadSummary::default()
    })
}

/// JSON without the separator of fields.
fn label_sets_text(sets: &[Labels]) -> String {
    let text = serde_json::to_string(sets).map(|text| text.replace('|', r"\u007c"));
    text.ok().filter(|text| text.len() <= LABELS_BYTES_MAX).unwrap_or_else(|| "[]".to_owned())
}

fn ranges_text(ranges: &[TimeRange]) -> String {
    let text = |r: &TimeRange| match r.until {
        i64::MAX => format!("{}-", r.from),
        until => format!("{}-{until}", r.from),
    };
    let mut few = limit_ranges(ranges, SOLE_RANGES_MAX);
    loop {
        let all = few.iter().map(text).collect::<Vec<_>>().join(",");
        if all.len() <= RANGES_BYTES_MAX {
            return all;
        }
        few = limit_ranges(&few, few.len() - 1);
    }
}

fn parse_ranges(field: &str) -> Option<Vec<TimeRange>> {
    let mut ranges = Vec::new();
    for range in field.split(',').filter(|r| !r.is_empty()).take(SOLE_RANGES_MAX) {
        let (from, until) = range.rsplit_once('-')?;
        let until = if until.is_empty() { i64::MAX } else { until.parse().ok()? };
        ranges.push(TimeRange { from: from.parse().ok()?, until });
    }
    Some(ranges)
}

/// Reduces the list to `most` ranges by merging the oldest. The result can cover too much, never too little.
pub fn limit_ranges(ranges: &[TimeRange], most: usize) -> Vec<TimeRange> {
    let mut out = ranges.to_vec();
    while out.len() > most.max(1) {
        let second = out.remove(1);
        out[0].until = out[0].until.max(second.until);
    }
    out
}

#[cfg(test)]
mod tests;
