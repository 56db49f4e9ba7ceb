//! Deletes samples from a finished block by tombstones. Readers apply them at once; a rewrite removes the samples.
//!
//! Invariant: tombstones cover only existing data, so their number tells whether a rewrite is worthwhile. The file is
//! replaced atomically. The caller prevents concurrent merges and deletions in the block.

use koios_block::{Block, BlockMeta, Interval, Tombstones};
use koios_chunk::replicas::window_end;
use koios_model::Matcher;

use crate::error::CompactError;

/// Adds tombstones for `mint..=maxt` of the series that satisfy all matchers of any set. Returns the number of series
/// with newly deleted samples.
///
/// # Errors
/// `CompactError::Source`.
pub fn add_deletions(
    block: &Block,
    tombstones: &mut Tombstones,
    sets: &[Vec<Matcher>],
    (mint, maxt): (i64, i64),
) -> Result<u64, CompactError> {
    let of = CompactError::source_error(block.meta().ulid);
    // A window has the time of its end, and goes as a whole if any of its samples may be deleted ones.
    let maxt = window_end(maxt, block.meta().resolution().max(1)).max(maxt);
    let mut touched = 0;
    for set in sets {
        for number in block.index().select(set).map_err(&of)? {
            let chunks = block.index().series(number).map_err(&of)?.chunks;
            let inside = || chunks.iter().filter(|c| c.min_time <= maxt && mint <= c.max_time);
            let (Some(first), Some(last)) = (inside().next(), inside().next_back()) else { continue };
            let gone = Interval { mint: mint.max(first.min_time), maxt: maxt.min(last.max_time) };
            let known =
                tombstones.get(u64::from(number)).iter().any(|i| i.mint <= gone.mint && gone.maxt <= i.maxt);
            if !known {
                tombstones.add(u64::from(number), gone);
                touched += 1;
            }
        }
    }
    Ok(touched)
}

/// Deletes from a block in a local directory. Returns the number of affected series; with none, no file changes.
/// Readers see the deletion when they reopen the block.
///
/// # Errors
/// `CompactError::Source`. The block is unchanged then, except for the count in `meta.json`.
pub fn delete_from_block(
    block: &Block,
    sets: &[Vec<Matcher>],
    mint: i64,
    maxt: i64,
) -> Result<u64, CompactError> {
    let of = CompactError::source_error(block.meta().ulid);
    let mut tombstones = block.tombstones().clone();
    let touched = add_deletions(block, &mut tombstones, sets, (mint, maxt))?;
    if touched > 0 {
        tombstones.write(block.dir()).map_err(&of)?;
        let mut meta = BlockMeta::read(block.dir()).map_err(&of)?;
        meta.stats.num_tombstones = tombstones.len() as u64;
        meta.write(block.dir()).map_err(&of)?;
    }
    Ok(touched)
}
