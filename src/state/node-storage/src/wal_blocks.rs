//! Writes the samples of a WAL to blocks without opening it as a head, in as many parts as the memory needs.
//!
//! This serves the recovery of an archived WAL, and the start of a node whose own WAL does not fit into its memory.
//! Bound: half of the memory that is available when it begins. The rest is for writing blocks, and for the node.

use std::path::PathBuf;
use std::sync::Arc;

use koios_block::{BlockMeta, BlockMetaExtras};
use koios_model::{BlockId, Clock, Labels, RequestMemory};
use koios_tsdb::{HeadDeletion, Shard, ShardOptions, TsdbError, WalPart, cut_block};

use crate::block_ids::derived_block_id;
use crate::block_storage::BlockStorage;
use crate::head_parts::HeadPart;

/// With this many parts the memory is no longer checked: something else has taken it.
const PARTS_MAX: u64 = 256;

/// The WAL of some shards, and what becomes of it.
pub struct WalBlocks {
    /// Says how the blocks of this cluster are labelled. `None` outside a node.
    pub storage: Option<Arc<BlockStorage>>,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
    /// Number and directory of each shard.
    pub shards: Vec<(u16, PathBuf)>,
    /// For all shards, but for directory and number.
    pub options: ShardOptions,
    /// A directory whose content may be deleted.
    pub scratch: PathBuf,
    /// The external labels of the node that wrote the WAL.
    pub external: Labels,
    /// They are applied first.
    pub deletions: Vec<HeadDeletion>,
    /// The ids of the blocks are derived from it.
    pub attempt: String,
}

/// The blocks with their directories, and the first part of a file whose samples could not be read.
pub type WrittenBlocks = (Vec<(PathBuf, BlockMeta)>, Option<String>);

fn within(memory: &Arc<RequestMemory>, clock: &Arc<dyn Clock>) -> Arc<RequestMemory> {
    let (all, kept) = (memory.clone(), memory.available() / 2);
    RequestMemory::new(Box::new(move || all.available().saturating_sub(kept)), clock.clone())
}

impl WalBlocks {
    /// Writes a block for each part, `HeadPart` and block range. Blocks.
    pub fn write(&self) -> Result<WrittenBlocks, TsdbError> {
        let mut count = 1;
        loop {
            let mut written = WrittenBlocks::default();
            koios_runtime::disk::remove_dir(&self.scratch);
            match (0..count).try_for_each(|number| self.write_part(WalPart { number, count }, &mut written)) {
                Err(TsdbError::NoMemory(_)) => count *= 2,
                done => return done.map(|()| written),
            }
        }
    }

    fn write_part(&self, part: WalPart, (blocks, bad_file): &mut WrittenBlocks) -> Result<(), TsdbError> {
        let (clock, heads) = (&self.clock, self.scratch.join("head"));
        koios_runtime::allocator::trim();
        let replay_memory = match part.count {
            PARTS_MAX.. => RequestMemory::unlimited(),
            _ => within(&self.options.replay_memory, clock),
        };
        koios_runtime::disk::remove_dir(&heads);
        let mut shards = Vec::new();
        for (number, source) in &self.shards {
            let (dir, replay_memory) = (heads.join(number.to_string()), replay_memory.clone());
            let options = ShardOptions { dir, shard: *number, replay_memory, ..self.options.clone() };
            let (mut shard, report) = Shard::open_part(options, clock.clone(), source, part)?;
            for deletion in &self.deletions {
                shard.apply_deletion(deletion)?;
            }
            if let Some(damage) = report.lost.and(report.damaged.first()) {
                bad_file.get_or_insert(format!("{} of shard {number}: {}", damage.file, damage.what));
            }
            shards.push(shard);
        }
        self.cut_all(shards, part, blocks)
    }

    /// Removes each range from memory when it is written, so that periods without samples cost nothing.
    fn cut_all(
        &self,
        mut shards: Vec<Shard>,
        of: WalPart,
        blocks: &mut Vec<(PathBuf, BlockMeta)>,
    ) -> Result<(), TsdbError> {
        let (range_ms, out, mut next) = (self.options.block_range_ms, self.scratch.join("blocks"), i64::MIN);
        let views = Vec::from_iter(shards.iter().map(Shard::view));
        let parts = HeadPart::all(&views);
        loop {
            let stats = views.iter().map(|v| v.stats()).filter(|s| s.min_time <= s.max_time);
            let Some(oldest) = stats.map(|s| s.min_time).min() else { return Ok(()) };
            let start = (oldest.div_euclid(range_ms) * range_ms).max(next);
            let end = start.saturating_add(range_ms);
            for part in &parts {
                let origin = format!("{}\n{}\n{}\n{start}", self.attempt, of.number, part.slot);
                let id = derived_block_id(end, "adopted", &part.origin(&origin));
                let cut = cut_block(&views, part.series(), start, end, &out, id, self.describe(part, id))?;
                blocks.extend(cut.map(|meta| (out.join(id.to_string()), meta)));
            }
            for shard in &mut shards {
                shard.refuse_before(end);
                shard.truncate_memory(end)?;
            }
            if end == i64::MAX {
                return Ok(());
            }
            next = end;
        }
    }

    fn describe(&self, part: &HeadPart, id: BlockId) -> BlockMetaExtras {
        let mut extras = part.extras(&self.external);
        let Some(storage) = &self.storage else { return extras };
        let (own, thanos) = (storage.own_blocks(), extras.thanos.get_or_insert_default());
        own.name_slot(thanos, id, storage.view().blocks());
        // An archive with other labels may be that of another installation that had no folder of its own.
        if let Some(cluster) = own.cluster().filter(|id| !id.is_empty() && self.external == own.labels()) {
            thanos.set_cluster(&cluster);
        }
        extras
    }
}
