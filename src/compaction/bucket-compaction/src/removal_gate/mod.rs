//! The gate through which blocks leave a bucket. A tidy test keeps other code from marking or deleting them.
//!
//! A block goes for one of three reasons, and each has its proof:
//!
//! | reason | proof |
//! |---|---|
//! | Other blocks have its samples | Their files are looked up again just before |
//! | Its age, or a deletion | `RetentionHold`: more than half of the nodes agree on the retention and on the time |
//! | The limit of size of this disk | Nothing that has expired, or is kept for an undo, is left to free |
//!
//! What a recent change removes is first given to `RemovedBlocks`. `plan_steps` has the steps of compaction in both kinds of
//! bucket, `local_retention` the limits of a node's own one, and `retired_blocks` deletes its files.

mod local_retention;
mod plan_steps;
mod retired_blocks;

pub(crate) use plan_steps::discard_output;
pub(crate) use retired_blocks::RetiredBlock;
