//! Copies of samples between nodes, by the numbers of their series (`docs/internals/formats/replication.md`).
//!
//! A series first travels with its labels, and the reply has its number: its id in the head of the node that stored
//! it. Later samples travel as `columns` of numbers, times and values. `sending` is the side of the distributor, which
//! keeps the numbers in `peer_numbers`; `receiving` is the other side, which needs no table. Scrapes travel in the same `columns`.
//!
//! Invariants: no message depends on an earlier one, so messages may be lost, repeated or reordered. A head never gives
//! an id to a second series, and a message names the process whose numbers it has. So a number that is out of date
//! stores nothing: the reply lists its samples, which are then sent with labels.

pub mod columns;
mod peer_numbers;
mod receiving;
mod sending;

pub use peer_numbers::{PeerNumbers, PeerProcess};
pub use receiving::{NumberedOutcome, ReceivedCopy};
pub use sending::{CopySource, SentCopy};

/// Starts a batch with labels whose sender wants numbers. It is protobuf field 15.
const WANTS_NUMBERS: [u8; 2] = [0x78, 1];
/// Starts a message with numbers. Protobuf has no field 0, so no batch begins like this.
const HAS_NUMBERS: u8 = 1;
/// Starts a reply with numbers. A plain outcome starts with a varint of at most 32 bits.
const GIVES_NUMBERS: [u8; 5] = [0xff; 5];
/// Bits by which the numbers in a reply are rotated to the left. The highest byte of an id is its shard, which changes
/// from one series to the next.
const REPLY_ROTATION: u32 = 8;
