//! Blocks for the tests of the subcommands.

use std::path::Path;

use koios_block::{Block, BlockMetaExtras, BlockWriter};
use koios_chunk::Chunk;
use koios_model::{BlockId, Labels};

pub(crate) fn id(n: u64) -> BlockId {
    BlockId::from_parts(n, n.into())
}

/// Writes block `n` below `dir`, which is created. The series must be sorted.
pub(crate) fn write_block(
    dir: &Path,
    n: u64,
    range: std::ops::Range<i64>,
    extras: BlockMetaExtras,
    series: &[(Labels, Vec<Chunk>)],
) -> Block {
    let mut writer = BlockWriter::create(dir, id(n)).unwrap();
    series.iter().for_each(|(labels, chunks)| writer.add_series(labels, chunks).unwrap());
    writer.finish(range.start, range.end, extras).unwrap();
    Block::open(&dir.join(id(n).to_string())).unwrap()
}
