//! The steps in which a coordinator and the holders of a select's series agree on who reads which copy.
//!
//! A **copy** here is what one node has of one series and slot, either in its head or in blocks. Series are told apart
//! by the hash of their labels, so no labels travel before the result. A **group** is some series that are compared
//! together (`copy_groups`, `copy_summary`).

use koios_chunk::{Chunk, Times};
use koios_model::{BlockId, ReplicaSlot};
use koios_promql::PushdownRows;

use crate::request::copy_groups::Grouping;
use crate::request::copy_summary::CopyGroups;
use crate::request::fragment::FragmentResponse;

/// There are at most two to the power of this many groups.
pub(crate) const GROUP_BITS_MAX: u8 = 16;

/// The number that the first bits of a hash make.
pub(crate) fn group_of(hash: u64, bits: u8) -> usize {
    hash.checked_shr(64 - u32::from(bits)).unwrap_or(0) as usize
}

/// What a holder is asked to do next.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum CopyStep {
    /// The first step: find the copies. They are summarized if possible, or else listed.
    Find {
        /// The groups for pushed series.
        pushed: Option<Grouping>,
        /// Whether scraped series are summarized by target.
        by_target: bool,
    },
    /// List the copies of these groups.
    List(CopyBits),
    /// Send the chunks of these listed copies.
    Send(CopyBits),
    /// The last step.
    Read(ReadOrder),
}

/// The copies that a holder reads for the result.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ReadOrder {
    /// All copies of these groups.
    pub groups: CopyBits,
    /// These listed copies.
    pub listed: CopyBits,
    /// Copies of other holders, which are merged with the own ones of their series.
    pub additions: Vec<CopyChunks>,
    pub form: ReadForm,
}

/// The form of a holder's result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReadForm {
    /// The rows of the part of the query.
    Rows,
    /// Labels and chunks.
    #[default]
    Chunks,
    /// Like `Chunks`, with the interned labels of the head if possible. Only for the coordinator's own node.
    Lazy,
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
    List(CopyList),
    Chunks(Vec<CopyChunks>),
    /// Several results, each for other series.
    Rows(Vec<PushdownRows>),
    Series(Box<FragmentResponse>),
    /// The rows of these series cannot be combined with those of others.
    Indivisible,
    /// Why this node does not take part.
    Declined(String),
}

/// Copies one by one, ascending by hash.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CopyList {
    pub copies: Vec<ListedCopy>,
    pub kinds: Vec<CopyKind>,
}

/// A copy in a `CopyList`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ListedCopy {
    /// `Labels::hash64` of the series.
    pub hash: u64,
    /// As `SeriesCopy::digest`; 0 if it is not known.
    pub digest: u64,
    /// Position in `CopyList::kinds`.
    pub kind: u32,
}

/// What many copies have in common, such as those of one target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CopyKind {
    pub slot: ReplicaSlot,
    pub times: Times,
    pub is_in_blocks: bool,
}

/// The samples of a copy.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CopyChunks {
    pub hash: u64,
    pub slot: ReplicaSlot,
    pub chunks: Vec<Chunk>,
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
