//! Second copies of what one node alone holds, and the hand-over of a node that leaves.
//!
//! - `second_copies` makes the comparisons that `koios_ledger` asks for.
//! - `holdings` asks other nodes what they lack of `compared_series`, `holders` counts the copies, and `placement` sends what has
//!   too few, to other nodes or to the shared bucket.
//! - `sender` reads and sends, `receiver` writes, verifies and puts the block into the bucket, and `exchange` carries
//!   the messages of `protocol` between nodes.
//! - A node that leaves requests the `stop_permission`, and has all its blocks repaired as if it did not hold them (`hand_over`).
//! - `kept_copies` does both for what an undo needs.
//! - `backup` sends blocks to `koios backup`, and takes those of `koios restore`.

pub mod backup;
mod compared_series;
pub mod departure;
pub mod error;
pub mod exchange;
pub mod hand_over;
pub mod holders;
pub mod holdings;
mod kept_copies;
pub mod lost_blocks;
mod missed_deletions;
pub mod placement;
pub mod protocol;
pub mod receiver;
pub mod second_copies;
pub mod sender;
pub mod stop_permission;

pub use error::CopyError;
pub use exchange::CopyExchange;
pub use placement::{CopyPlacement, PlacementSetup};
pub use protocol::Holdings;
pub use receiver::CopyReceiver;
pub use second_copies::SecondCopies;
