//! Replays a part of the series of a WAL, for a WAL that does not fit into the memory.

use std::path::Path;
use std::sync::Arc;

use koios_model::Clock;

use super::{ReplayReport, Shard, WAL_DIR, replay};
use crate::disk::OsDisk;
use crate::error::TsdbError;
use crate::options::ShardOptions;

/// The series whose references leave the remainder `number` when divided by `count`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalPart {
    /// Which part it is, from 0.
    pub number: u64,
    /// How many parts there are.
    pub count: u64,
}

impl WalPart {
    /// All series.
    pub const WHOLE: Self = Self { number: 0, count: 1 };
    pub(super) const NONE: Self = Self { number: 1, count: 1 };

    pub(super) fn contains(self, id: u64) -> bool {
        self == Self::WHOLE || id % self.count == self.number
    }
}

impl Shard {
    /// Reads a part of the shard in `source`, which keeps all its samples. `opts.dir` must be a new directory.
    ///
    /// # Errors
    /// Like `open`.
    pub fn open_part(
        opts: ShardOptions,
        clock: Arc<dyn Clock>,
        source: &Path,
        part: WalPart,
    ) -> Result<(Self, ReplayReport), TsdbError> {
        replay::open(opts, clock, Arc::new(OsDisk), &source.join(WAL_DIR), part)
    }

    /// Removes all series from the WAL of a shard that is not open. Call it when blocks have all its parts.
    ///
    /// # Errors
    /// Like `open`.
    pub fn clear(opts: ShardOptions, clock: Arc<dyn Clock>) -> Result<ReplayReport, TsdbError> {
        let dir = opts.dir.join(WAL_DIR);
        let (mut shard, report) = replay::open(opts, clock, Arc::new(OsDisk), &dir, WalPart::NONE)?;
        shard.begin_checkpoint()?.run()?;
        Ok(report)
    }
}
