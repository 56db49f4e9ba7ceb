//! Asks other nodes which series of a block they hold, and answers that question.
//!
//! `koios_compact::series_holdings` says what counts as held. Only raw blocks of Koios are compared. Bound:
//! `BATCH_SERIES` series in a request.

use std::path::Path;
use std::sync::Arc;

use koios_block::{Block, BlockMeta};
use koios_compact::series_holdings::SeriesBatch;
use koios_store::CatalogueView;
use koios_store::own_blocks::tenant_of;
use serde::{Deserialize, Serialize};

use super::CopyError;
use super::CopyTarget;
use koios_scheduler::ComputePool;

/// A request for this many series has up to 8 MB.
const BATCH_SERIES: usize = 100_000;

/// Asks a node which of some series it holds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HoldingsRequest {
    /// The tenant of the series; `None` for the default tenant.
    pub tenant: Option<String>,
    /// The series.
    pub batch: SeriesBatch,
    /// Whether a node refuses to answer while its head has samples of that time, which do not count as held.
    pub after_cut: bool,
}

/// For each series of a request, the lowest replica slot in which a node holds it.
pub type Holdings = Vec<Option<u8>>;

/// Whether copies of a block are compared by series.
pub fn is_compared(meta: &BlockMeta) -> bool {
    meta.is_from_koios() && meta.resolution() == 0
}

/// Runs work on a block on the compute pool.
pub(super) async fn with_block<T: Send + 'static>(
    pool: &ComputePool,
    dir: &Path,
    work: impl FnOnce(&Block) -> Result<T, koios_block::BlockError> + Send + 'static,
) -> Result<T, CopyError> {
    let dir = dir.to_path_buf();
    Ok(pool.run(move || work(&Block::open(&dir)?)).await??)
}

/// Asks all `targets` about the block in `dir`. Calls `each` for every batch of series, with the holdings of the
/// targets in their order.
///
/// # Errors
/// When the block is damaged or a target does not tell.
pub(super) async fn request(
    pool: &ComputePool,
    dir: &Path,
    targets: &[Arc<dyn CopyTarget>],
    after_cut: bool,
    mut each: impl FnMut(&SeriesBatch, &[Holdings]) + Send,
) -> Result<(), CopyError> {
    let list = |block: &Block| {
        let numbers: Vec<u32> = block.index().all_series()?.collect();
        Ok((numbers, tenant_of(block.meta()).map(str::to_owned)))
    };
    let (numbers, tenant) = with_block(pool, dir, list).await?;
    for some in numbers.chunks(BATCH_SERIES) {
        let some = some.to_vec();
        let batch = with_block(pool, dir, move |block| SeriesBatch::of(block, &some)).await?;
        let request = HoldingsRequest { tenant: tenant.clone(), batch, after_cut };
        let holdings = futures::future::try_join_all(targets.iter().map(|t| t.holdings(&request))).await?;
        if holdings.iter().any(|h| h.len() != request.batch.series.len()) {
            return Err(CopyError::refused("a node answered for other series than it was asked for"));
        }
        each(&request.batch, &holdings);
    }
    Ok(())
}

/// Answers a request from the blocks of the bucket in `root`.
///
/// # Errors
/// When a block cannot be read.
pub(super) async fn answer(
    pool: &ComputePool,
    root: &Path,
    catalogue: &CatalogueView,
    request: HoldingsRequest,
) -> Result<Holdings, CopyError> {
    let counts = |m: &&Arc<BlockMeta>| {
        let is_marked = catalogue.marks(m.ulid).is_some_and(|marks| marks.deletion_ms.is_some());
        let stays = !is_marked && !catalogue.damaged_blocks().contains_key(&m.ulid);
        let is_asked =
            tenant_of(m) == request.tenant.as_deref() && request.batch.overlaps(m.min_time, m.max_time);
        stays && is_compared(m) && is_asked
    };
    let dirs: Vec<_> =
        catalogue.active_blocks().filter(counts).map(|m| root.join(m.ulid.to_string())).collect();
    let work = move || {
        let blocks = dirs.iter().map(|dir| Block::open(dir)).collect::<Result<Vec<_>, _>>()?;
        request.batch.holding_slots(&blocks)
    };
    Ok(pool.run(work).await??)
}
