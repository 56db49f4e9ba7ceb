//! The steps in which a coordinator and the holders of a select's series agree on who reads which copy.
//!
//! A **copy** here is what one node has of one series and slot, either in its head or in a bucket of its own. Series are told
//! apart by their key (`koios_chunk::key_of`), so no labels travel before the result, and the replicas of an HA pair stay
//! together. A **group** is some series that are compared together: those of a target, or pushed ones (`copy_groups`).

use hashbrown::HashSet;
use koios_chunk::{InternedList, SeriesCopy};
use koios_model::{BlockId, Matcher, NoMemory};
use koios_promql::PushdownRows;

use crate::request::copy_groups::Grouping;
use crate::request::fragment::FragmentShard;
use crate::samples::selected_series::SeriesContent;

/// There are at most two to the power of this many groups.
pub(crate) const GROUP_BITS_MAX: u8 = 16;

/// The number that the first bits of a hash make.
pub(crate) fn group_of(hash: u64, bits: u8) -> usize {
    hash.checked_shr(64 - u32::from(bits)).unwrap_or(0) as usize
}

/// What a holder is asked to do next.
#[derive(Clone, Debug)]
pub(crate) enum CopyStep {
    /// The first step: find the copies, and summarize them.
    Find {
        /// The groups for pushed series.
        grouping: Grouping,
        /// Whether an instant selector may depend on more than the newest sample, because a replica is chosen.
        has_replicas: bool,
        /// Matchers beside those of the query, for a client with access by label.
        selector: Vec<Matcher>,
    },
    /// List the copies of these groups.
    List(CopyBits),
    /// Send these listed copies.
    Send(CopyBits),
    /// The last step.
    Read(Box<ReadOrder>),
}

/// What a holder reads for the result.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadOrder {
    /// All copies of these groups.
    pub groups: CopyBits,
    /// These listed copies.
    pub listed: CopyBits,
    /// Copies of other holders, which are merged with the own ones of their series.
    pub additions: InternedList,
    pub blocks: Option<BlockShare>,
    /// Whether the part of the query is evaluated. Otherwise the series are returned.
    pub as_rows: bool,
}

/// The series that a holder reads from the blocks of the shared bucket: those of which it reads copies, and a share of those
/// that no holder has a copy of.
#[derive(Clone, Debug)]
pub(crate) struct BlockShare {
    /// The times to read of each block of the request.
    pub ranges: Vec<Vec<(i64, i64)>>,
    /// Whether the groups are targets.
    pub by_target: bool,
    /// The groups that any holder reads as a whole.
    pub taken: CopyBits,
    /// Its share of the other series, by their keys.
    pub rest: FragmentShard,
    /// The keys of listed series for which the opposite of `rest` holds.
    pub exceptions: HashSet<u64>,
}

impl BlockShare {
    /// Whether it has a series, for a holder that reads these groups.
    #[inline]
    pub(crate) fn contains(&self, groups: &CopyBits, group: u16, key: u64) -> bool {
        if self.taken.has(group.into()) {
            return groups.has(group.into());
        }
        self.rest.contains(key) != self.exceptions.contains(&key)
    }
}

/// The reply to a step.
#[derive(Debug)]
pub(crate) struct CopyReply {
    pub answer: CopyAnswer,
    /// Blocks into which the head was cut lately, as known after the step.
    pub moved: Vec<BlockId>,
}

/// What a step has found.
#[derive(Debug)]
pub(crate) enum CopyAnswer {
    Groups(CopyGroups),
    /// Ascending by key.
    List(Vec<ListedCopy>),
    Series(InternedList),
    Rows(HolderRows),
    /// The rows of these series cannot be combined with those of others.
    Indivisible,
    /// A block with further samples has appeared since the first step.
    Outdated,
    /// Fetching all copies would need even more.
    NoMemory(NoMemory),
    /// Why this node does not take part.
    Declined(String),
}

/// A summary of all copies of a holder.
#[derive(Clone, Debug, Default)]
pub(crate) struct CopyGroups {
    /// Whether the groups are targets.
    pub by_target: bool,
    /// Those of which the holder has anything.
    pub groups: Vec<GroupSummary>,
}

/// What a holder has of one group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupSummary {
    pub group: u16,
    pub copies: u32,
    /// The sum of their digests; 0 if they have to be listed.
    pub digest: u64,
}

/// One copy. Its digest is the sum of those of its replicas, and of blocks that begin at the same time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListedCopy {
    pub key: u64,
    pub is_in_blocks: bool,
    pub copy: SeriesCopy,
}

/// The rows of a holder, and what they were computed from.
#[derive(Debug, Default)]
pub(crate) struct HolderRows {
    /// Of each part.
    pub rows: Vec<PushdownRows>,
    pub content: SeriesContent,
    pub series: u64,
    /// Size of their chunks.
    pub bytes: u64,
    /// See `NeededOverlap`.
    pub overlap_ms: i64,
}

/// A set of groups or of listed copies: a bit for each, starting with the lowest bit of the first byte.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CopyBits(pub Vec<u8>);

impl CopyBits {
    pub(crate) fn set(&mut self, at: usize) {
        if self.0.len() <= at / 8 {
            self.0.resize(at / 8 + 1, 0);
        }
        self.0[at / 8] |= 1 << (at % 8);
    }

    pub(crate) fn has(&self, at: usize) -> bool {
        self.0.get(at / 8).is_some_and(|byte| byte >> (at % 8) & 1 == 1)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromIterator<usize> for CopyBits {
    fn from_iter<I: IntoIterator<Item = usize>>(positions: I) -> Self {
        let mut bits = Self::default();
        positions.into_iter().for_each(|at| bits.set(at));
        bits
    }
}
