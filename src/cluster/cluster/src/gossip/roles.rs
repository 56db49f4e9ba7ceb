//! The duties that a node can be given with `--roles`.

use std::fmt;

use koios_model::TimeRange;

use crate::ParseError;

/// Prometheus and Thanos cut a block of two hours this long after its end, milliseconds.
const BLOCK_AGE_MS: i64 = 3_600_000;

/// One duty of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    /// Scrapes targets.
    Scrape,
    /// Stores pushed samples.
    Receive,
    /// Reads the blocks of a bucket for queries.
    Store,
    /// Answers queries.
    Query,
    /// Compacts a shared bucket.
    Compact,
    /// Evaluates rules.
    Rules,
}

impl NodeRole {
    const ALL: [Self; 6] =
        [Self::Scrape, Self::Receive, Self::Store, Self::Query, Self::Compact, Self::Rules];

    /// Its name in flags, in gossip and in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Scrape => "scrape",
            Self::Receive => "receive",
            Self::Store => "store",
            Self::Query => "query",
            Self::Compact => "compact",
            Self::Rules => "rules",
        }
    }

    fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.as_str() == name)
    }

    fn bit(self) -> u8 {
        1 << self as u8
    }
}

impl fmt::Display for NodeRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The roles of a node, as bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeRoles(u8);

impl FromIterator<NodeRole> for NodeRoles {
    fn from_iter<I: IntoIterator<Item = NodeRole>>(roles: I) -> Self {
        Self(roles.into_iter().fold(0, |bits, role| bits | role.bit()))
    }
}

impl NodeRoles {
    /// All roles.
    pub fn all() -> Self {
        Self::from_iter(NodeRole::ALL)
    }

    /// Parses a comma-separated list. `all` means every role.
    ///
    /// # Errors
    /// The first unknown role name.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let mut bits = 0;
        for word in text.split(',').map(str::trim).filter(|word| !word.is_empty()) {
            bits |= match NodeRole::named(word) {
                Some(role) => role.bit(),
                None if word == "all" => Self::all().0,
                None => return Err(ParseError::Role(word.to_owned())),
            };
        }
        Ok(Self(bits))
    }

    /// The list of a peer, without the roles that only a later version knows.
    pub(super) fn known_of(text: &str) -> Self {
        Self(text.split(',').flat_map(Self::parse).fold(0, |bits, one| bits | one.0))
    }

    /// Whether the node has the role.
    pub fn has(self, role: NodeRole) -> bool {
        self.0 & role.bit() != 0
    }

    /// Without the role.
    #[must_use]
    pub fn without(self, role: NodeRole) -> Self {
        Self(self.0 & !role.bit())
    }

    /// Whether samples are scraped or received.
    pub fn take_samples(self) -> bool {
        self.has(NodeRole::Receive) || self.has(NodeRole::Scrape)
    }

    /// `NodeRecord::stored_blocks` of a node that starts at `now_ms`. One that only reads must not put the present in doubt.
    pub fn unread_blocks(self, now_ms: i64) -> TimeRange {
        TimeRange { from: i64::MIN, until: if self.take_samples() { now_ms } else { now_ms - BLOCK_AGE_MS } }
    }

    /// Names of the roles in this set.
    pub fn names(self) -> Vec<&'static str> {
        NodeRole::ALL.into_iter().filter(|role| self.has(*role)).map(NodeRole::as_str).collect()
    }
}
