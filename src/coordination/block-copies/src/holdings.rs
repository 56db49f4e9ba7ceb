//! Asks other nodes which samples they lack, and answers that question from the head and the own bucket.
//!
//! `koios_compact::series_holdings` says what counts as held. Only raw blocks of Koios are compared. Bound: one batch at
//! a time.

use std::path::Path;
use std::sync::Arc;

use koios_block::{Block, BlockMeta};
use koios_bucket_compaction::LocalBucket;
use koios_compact::series_holdings::{LackingSamples, SERIES_MAX, SeriesBatch, UP, ranked_samples};
use koios_model::{METRIC_NAME, Matcher};
use koios_node_storage::NodeStorage;
use koios_scheduler::ComputePool;
use koios_store::own_blocks::tenant_of;
use koios_tenant::STORED_LABEL;

use crate::compared_series::ComparedSeries;
use crate::error::CopyError;
use crate::protocol::{CopyTarget, Holdings, HoldingsRequest};

/// Whether a block is compared by its samples. Others are compared by their ids.
pub fn is_compared(meta: &BlockMeta) -> bool {
    meta.is_from_koios() && meta.resolution() == 0 && meta.copied_tenant().is_none()
}

/// Selects the series of a tenant in a head, or only their `up`.
pub(crate) fn head_matchers(tenant: Option<&str>, is_up: bool) -> Vec<Matcher> {
    let name = is_up.then(|| Matcher::equal(METRIC_NAME, UP));
    name.into_iter().chain([Matcher::equal(STORED_LABEL, tenant.unwrap_or_default())]).collect()
}

/// Runs work on a block on the compute pool.
pub(crate) async fn with_block<T: Send + 'static>(
    pool: &ComputePool,
    dir: &Path,
    work: impl FnOnce(&Block) -> Result<T, koios_block::BlockError> + Send + 'static,
) -> Result<T, CopyError> {
    let dir = dir.to_path_buf();
    Ok(pool.run(move || work(&Block::open(&dir)?)).await??)
}

/// Asks a node, and checks that the answer fits the request.
async fn ask(target: &dyn CopyTarget, request: &HoldingsRequest) -> Result<Holdings, CopyError> {
    let holdings = target.holdings(request).await?;
    if holdings.len() != request.batch.len() {
        return Err(CopyError::refused("it answered for other series than it was asked for"));
    }
    Ok(holdings)
}

/// Asks all `targets` about `series`. Calls `each` for every series, with a batch, its position there and its
/// number, and the holdings of the targets in their order. A target that fails is not asked again, and has `None`.
/// Returns the error of each target.
///
/// # Errors
/// When the series cannot be read.
pub(crate) async fn request(
    pool: &ComputePool,
    series: ComparedSeries,
    targets: &[Arc<dyn CopyTarget>],
    mut each: impl FnMut(&SeriesBatch, (usize, u32), &[Option<Holdings>]) + Send,
) -> Result<Vec<Option<CopyError>>, CopyError> {
    let series = Arc::new(series);
    let listed = series.clone();
    let (all, tenant) = pool.run(move || listed.list()).await??;
    let mut open = Vec::new();
    let question = Question { pool, series, targets, tenant };
    let summaries = question.ask_all(all, true, |batch, numbers, answers| {
        let is_clear = |at: usize, answer: &Option<Holdings>| {
            answer.as_ref().is_some_and(|holdings| holdings[at].as_ref().is_none_or(Vec::is_empty))
        };
        for (at, number) in numbers.iter().enumerate() {
            if answers.iter().all(|answer| is_clear(at, answer)) {
                each(batch, (at, *number), answers);
            } else {
                open.push(*number);
            }
        }
    });
    summaries.await?;
    let times = question.ask_all(open.into(), false, |batch, numbers, answers| {
        numbers.iter().enumerate().for_each(|(at, number)| each(batch, (at, *number), answers));
    });
    times.await
}

/// About one block, or one part of the head.
struct Question<'a> {
    pool: &'a ComputePool,
    series: Arc<ComparedSeries>,
    targets: &'a [Arc<dyn CopyTarget>],
    tenant: Option<String>,
}

impl Question<'_> {
    /// Asks for the series with these ascending numbers, batch by batch. Returns the error of each target.
    async fn ask_all(
        &self,
        all: Arc<[u32]>,
        is_summary: bool,
        mut each: impl FnMut(&SeriesBatch, &[u32], &[Option<Holdings>]) + Send,
    ) -> Result<Vec<Option<CopyError>>, CopyError> {
        let mut errors = Vec::from_iter(self.targets.iter().map(|_| None));
        let mut start = 0;
        let mut count = SERIES_MAX;
        while start < all.len() {
            let numbers = all[start..all.len().min(start + count)].to_vec();
            let series = self.series.clone();
            let made = self.pool.run(move || series.read(&numbers, is_summary)).await??;
            start += made.read;
            // Few series with irregular times fill a batch, and the others would be taken from the head in vain.
            count = SERIES_MAX.min(2 * made.read);
            if made.batch.is_empty() {
                continue;
            }
            let request = &HoldingsRequest { tenant: self.tenant.clone(), is_up: false, batch: made.batch };
            let mut asked = Vec::new();
            for (target, error) in self.targets.iter().zip(&mut errors) {
                asked.push(async move {
                    if error.is_some() {
                        return None;
                    }
                    ask(&**target, request).await.map_err(|why| *error = Some(why)).ok()
                });
            }
            each(&request.batch, &made.numbers, &futures::future::join_all(asked).await);
        }
        Ok(errors)
    }
}

/// Answers a request. What cannot be read is not held, and neither are the blocks of a shared bucket, or those that
/// the retention of `local` has ended for.
///
/// # Errors
/// When the head is not open, or the compute pool is full.
pub(crate) async fn answer(
    storage: &Arc<NodeStorage>,
    request: HoldingsRequest,
    local: Option<Arc<LocalBucket>>,
) -> Result<Holdings, CopyError> {
    let (heads, node) = (storage.heads.all().map_err(CopyError::storage)?, storage.clone());
    let work = move || {
        let mut lacking = LackingSamples::new(&request.batch);
        let matchers = head_matchers(request.tenant.as_deref(), request.is_up);
        for head in heads {
            for (hash, chunks) in head.select_by_hash(&matchers, &|hash| lacking.wanted(hash))? {
                let Some(times) = lacking.wanted(hash) else { continue };
                lacking.add_samples(hash, &ranked_samples(&chunks, times, true)?);
            }
        }
        // The head is read before the list of blocks: samples that leave it are in a block by then.
        if let Some((root, (first, last))) = node.own_root().zip(request.batch.times()) {
            let catalogue = node.view();
            let counts = |m: &&Arc<BlockMeta>| {
                let is_marked = || catalogue.marks(m.ulid).is_some_and(|marks| marks.deletion_ms.is_some());
                let stays = || !is_marked() && !catalogue.damaged_blocks().contains_key(&m.ulid);
                m.overlaps(first, last)
                    && tenant_of(m) == request.tenant.as_deref()
                    && is_compared(m)
                    && stays()
                    && local.as_ref().is_none_or(|local| !local.keeps_only_for_others(m.max_time))
            };
            for id in catalogue.active_blocks().filter(counts).map(|m| m.ulid) {
                if let Err(e) = Block::open(&root.join(id.to_string())).and_then(|b| lacking.add_block(&b)) {
                    tracing::debug!(block = %id, err = %e, "block cannot be read and does not count as a copy");
                }
            }
        }
        Ok::<_, koios_tsdb::TsdbError>(lacking.finish())
    };
    storage.pool.run(work).await?.map_err(CopyError::storage)
}
