//! Identifiers with their own types, so that they cannot be confused.
//!
//! Owns block ids and replica slots. Where a target was scraped twice in one interval, the two scrapes are stored in
//! different slots, and the lower one counts. A slot also numbers the holders of a target.

use std::fmt;
use std::str::FromStr;

/// A block's ULID: 26 characters of Crockford base 32, time-ordered.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlockId(ulid::Ulid);

impl BlockId {
    /// Creates an id from a wall-clock time in milliseconds and 80 random bits.
    pub fn from_parts(timestamp_ms: u64, random: u128) -> Self {
        Self(ulid::Ulid::from_parts(timestamp_ms, random))
    }

    /// Milliseconds since the epoch at which the id was created.
    pub fn timestamp_ms(self) -> u64 {
        self.0.timestamp_ms()
    }

    /// The raw 128 bits.
    pub fn to_u128(self) -> u128 {
        self.0.0
    }
}

impl fmt::Display for BlockId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for BlockId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The text is not a ULID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a block id: want 26 characters of Crockford base 32")]
pub struct BadBlockId(pub String);

impl FromStr for BlockId {
    type Err = BadBlockId;

    fn from_str(s: &str) -> Result<Self, Self::Err> {
        if s.len() != 26 {
            return Err(BadBlockId(s.to_owned()));
        }
        ulid::Ulid::from_string(s).map(Self).map_err(|_| BadBlockId(s.to_owned()))
    }
}

/// The replica of a scraped target that a series comes from. Shown as the external label `replica`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReplicaSlot(pub u8);

impl ReplicaSlot {
    /// The largest number of slots a target can have.
    pub const MAX: u8 = 8;
    /// The slot of all replicas of a pushed series.
    pub const PUSHED: Self = Self(0);
    /// For a block that was merged from several slots. It is shown as slot 0 and lies between that and slot 1, so the
    /// merge does not change which scrape counts beside data that it has not included.
    pub const MERGED: Self = Self(Self::MAX);
    /// For series that are not from our targets but from another producer, whose own labels distinguish its
    /// replicas.
    pub const FOREIGN: Self = Self(u8::MAX);
    /// Like `FOREIGN`, but from a sidecar or an endpoint. Where one producer alone wrote a series, its counters keep their
    /// resets.
    pub const LIVE: Self = Self(u8::MAX - 1);

    /// Whether another producer wrote the series.
    pub fn is_foreign(self) -> bool {
        self.0 >= Self::LIVE.0
    }
}

impl Ord for ReplicaSlot {
    #[inline]
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        let rank = |slot: &Self| if *slot == Self::MERGED { 1 } else { 2 * u16::from(slot.0) };
        rank(self).cmp(&rank(other))
    }
}

impl PartialOrd for ReplicaSlot {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for ReplicaSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", if *self == Self::MERGED { 0 } else { self.0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_ids_round_trip_and_refuse_paths() {
        let id = BlockId::from_parts(1_700_000_000_000, 42);
        assert_eq!(id.to_string().parse::<BlockId>().unwrap(), id);
        assert_eq!(id.timestamp_ms(), 1_700_000_000_000);
        for bad in
            ["", "../../../etc/passwd.......", "01ARZ3NDEKTSV4RRFFQ69G5FA", "01ARZ3NDEKTSV4RRFFQ69G5F!V"]
        {
            assert!(bad.parse::<BlockId>().is_err(), "{bad}");
        }
    }
}
