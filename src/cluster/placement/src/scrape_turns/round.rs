//! The scrape of one interval on one node, and what nodes tell each other about it.

use koios_model::ReplicaSlot;
use serde::{Deserialize, Serialize};

use super::offer::Offer;

/// The claim of a node to make the scrape of an interval. The least one goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScrapePriority {
    /// It waits for the response of the target, or passes it on.
    Working,
    /// It has made the last scrape, and has not handed the target over.
    Leading,
    /// It has the scrape before, and this position among the holders.
    Holder(u8),
    /// It lacks that scrape, and so does not know which series end. With its position.
    Newcomer(u8),
    /// It has tried to connect for some time.
    Connecting,
    /// Its scrape is stored only if no other holder makes one. With its position.
    Yielded(u8),
}

/// The answer to the question whether another node makes a scrape. Of several answers, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Progress {
    /// It does not, or only after the node that asks.
    None,
    /// It has made one, which does not get through to the node that asks.
    Stuck,
    /// It does.
    Pending,
    /// The interval has its scrape, and this node does not know that anyone has compared it with the one before.
    DoneAnew,
    /// The interval has its scrape, with its staleness markers.
    Done,
}

#[derive(Debug)]
pub(super) enum Stage {
    /// For its turn, or for the scrape of another node.
    Waiting,
    /// For the answers of the other nodes.
    Inquiring,
    /// No other node makes the scrape.
    Chosen,
    Fetching,
    Offering {
        offer: Offer,
        awaits_reply: bool,
    },
    /// To be stored in this slot, if this node has the scrape.
    Decided {
        slot: ReplicaSlot,
        /// Whether other nodes need not make a scrape: this one has a majority or a second copy.
        is_final: bool,
    },
}

#[derive(Debug)]
pub(super) struct Round<S> {
    pub stage: Stage,
    /// When the stage has begun, or when the next step is due, wall-clock milliseconds. `None` before the first step.
    pub at_ms: Option<i64>,
    pub scrape: Option<S>,
    /// The nodes that will probably not take a scrape of this one.
    pub unreached: Vec<String>,
    /// Whether the scrape is known to be on a node that has the one before.
    pub is_continued: bool,
}

impl<S> Round<S> {
    pub fn waiting() -> Self {
        Self { stage: Stage::Waiting, at_ms: None, scrape: None, unreached: Vec::new(), is_continued: false }
    }

    /// The round of an interval whose scrape another node has made. Without the `scrape`, it has its copies elsewhere.
    pub fn of_peer(slot: ReplicaSlot, scrape: Option<S>) -> Self {
        Self { stage: Stage::Decided { slot, is_final: true }, scrape, ..Self::waiting() }
    }

    pub fn enter(&mut self, stage: Stage, at_ms: i64) {
        self.stage = stage;
        self.at_ms = Some(at_ms);
    }

    pub fn is_decided(&self) -> bool {
        matches!(self.stage, Stage::Decided { .. })
    }

    pub fn is_fetching(&self) -> bool {
        matches!(self.stage, Stage::Fetching)
    }

    /// Whether this node may still have to ask the target, or does so now.
    pub fn needs_target(&self) -> bool {
        self.scrape.is_none() && !self.is_decided()
    }
}
