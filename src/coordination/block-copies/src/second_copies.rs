//! Carries out the comparisons that `Repair` asks for, and copies what other nodes lack.
//!
//! A part of the head is compared with the heads of other nodes. What these lack is written to temporary blocks, and goes to the
//! bucket if another node reads that, otherwise to another node, at the rate limit of `sender`.
//!
//! A node that stops has its blocks repaired in the same way (`hand_over`). If it leaves, it does not count as their holder.
//!
//! Safety: a comparison ends only when the receiving node has published that it holds data of that time, or this node which
//! block in the bucket has it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_block::BlockMeta;
use koios_cluster::{ClusterView, Gossip, Member, NodeProblems, Problem, TimeRange};
use koios_compact::series_holdings::Times;
use koios_ledger::copy_plan::split_at_blocks;
use koios_ledger::repair::{BlockOutcome, BlockTask, Outcome, receivers};
use koios_ledger::{Event, SharedLedger};
use koios_model::timestamp::rfc3339;
use koios_node_storage::block_ids::block_id;
use koios_node_storage::catalogue_handle::{peers_have_catalogue_now, wait_for_peers};
use koios_node_storage::head_parts::HeadPart;
use koios_node_storage::{NodeStorage, StorageError};
use koios_objstore::block_transfer::fetch_block;
use koios_peer_calls::NodeReports;
use koios_store::block_import::{BlockSource, Check};
use koios_tsdb::{CutSeries, HeadView, cut_block};

use crate::compared_series::HeadSeries;
use crate::error::CopyError;
use crate::placement::{CopyPlacement, LackingInHeads, PlacedBlock, PlacementSetup};

/// How long a node may take to publish that it holds a copy, or sees it in the bucket.
const PUBLISHED: Duration = Duration::from_secs(10);
/// The subject in `NodeProblems`.
const REFUSED_COPY: &str = "refused copy";
/// Has the temporary files of the comparison of a block. Those of the head are in the directory of `placement`.
const BLOCK_PARTS: &str = "block-parts";

/// What makes second copies.
#[derive(Clone)]
pub struct SecondCopies {
    /// Sends copies to other nodes.
    pub placement: PlacementSetup,
    /// The gossip service.
    pub gossip: Arc<Gossip>,
    /// What the nodes say of themselves.
    pub reports: NodeReports,
    /// Gets the reason while no node takes a copy.
    pub problems: Arc<NodeProblems>,
    /// The longest time from the timestamp of a scrape until it is stored, milliseconds.
    pub scrape_late_ms: Arc<dyn Fn() -> i64 + Send + Sync>,
    /// Whether each target is meant to be stored by several nodes.
    pub shares: bool,
}

impl SecondCopies {
    /// The head and the blocks.
    pub fn storage(&self) -> &Arc<NodeStorage> {
        &self.placement.storage
    }

    /// The ledger of this node.
    pub fn ledger(&self) -> &SharedLedger {
        &self.storage().ledger
    }

    /// By how much samples of a scrape may be older than the scrape, milliseconds.
    pub fn scrape_lag_ms(&self) -> i64 {
        let storage = self.storage();
        storage.shards.scrape_lag().min(storage.heads.stats().map_or(0, |s| s.out_of_order_window_ms))
    }

    /// Removes the temporary files of comparisons that were interrupted.
    pub fn clean_up(&self) {
        koios_runtime::disk::remove_dir(&self.placement.out_dir);
        koios_runtime::disk::remove_dir(self.storage().dir.join(BLOCK_PARTS));
    }

    /// Takes back the problem that no node takes a copy.
    pub fn clear_refusal(&self) {
        self.problems.set(REFUSED_COPY, None);
    }

    /// `Action::Settle`.
    ///
    /// # Errors
    /// When a shard does not respond.
    pub async fn settle(&self, from: i64) -> Result<Outcome, CopyError> {
        let settled_ms = self.settle_shards(from).await?;
        Ok(Outcome::Head { settled_ms, spent: Duration::ZERO, is_zone_safe: true })
    }

    async fn settle_shards(&self, from: i64) -> Result<i64, CopyError> {
        let now_ms = self.storage().clock.now_ms();
        self.storage().shards.settle(from).await.map_err(CopyError::storage)?;
        Ok(now_ms)
    }

    /// `Action::CompareHead`. It makes a block for each replica slot and tenant.
    ///
    /// # Errors
    /// When the head cannot be written, or nobody takes the copy.
    pub async fn compare_head(
        &self,
        from: i64,
        part: TimeRange,
        is_to_bucket: bool,
    ) -> Result<Outcome, CopyError> {
        let storage = self.storage();
        let view = self.gossip.view();
        let me = local_member(&view)?;
        if is_to_bucket {
            storage.bucket.check_writable()?;
        }
        let settled_ms = self.settle_shards(from).await?;
        let begun = storage.clock.mono_ns();
        let to = CopyPlacement::new(self.placement.clone(), receivers(&view));
        // What a cut takes from the head meanwhile is in a block, for which the range then waits.
        let lacking = self.find_lacking(&to, part, me).await?;
        let mut is_zone_safe = lacking.values().all(|of_tenant| of_tenant.is_zone_safe);
        // Otherwise the head could be truncated while it is written.
        let nothing_is_cut = storage.cutting.clone().lock_owned().await;
        let made = self.cut_lacking(lacking, me).await?;
        let spent = Duration::from_nanos(storage.clock.mono_ns().saturating_sub(begun));
        tracing::info!(
            from = rfc3339(part.from),
            until = rfc3339(part.until),
            seconds = spent.as_secs(),
            lacking_samples = made.iter().map(|meta| meta.stats.num_samples).sum::<u64>(),
            "compared a part of the head"
        );
        // Deletions of series wait for the lock too, and then find the blocks in the bucket.
        let nothing_is_cut = is_to_bucket.then_some(nothing_is_cut);
        let mut uploaded = None;
        for meta in &made {
            let dir = self.placement.out_dir.join(meta.ulid.to_string());
            if is_to_bucket {
                storage
                    .import(BlockSource::Directory(&dir, Check::Index), None)
                    .await
                    .map_err(StorageError::from)?;
                self.placement.stats.copies.fetch_add(1, Ordering::Relaxed);
                uploaded = Some(meta.ulid);
            } else {
                // This also asks for the blocks of the other nodes.
                is_zone_safe &= self.repair_block(&to, &dir, meta, Some(me)).await?.is_zone_safe;
            }
        }
        drop(nothing_is_cut);
        koios_runtime::disk::remove_dir(&self.placement.out_dir);
        if let Some(last) = uploaded {
            storage.catalogue.refresh().await?;
            wait_for_peers(&*peers_have_catalogue_now(&self.gossip, &storage.catalogue.view), PUBLISHED)
                .await;
            self.gossip.update_record(|r| r.copies.get_or_insert_default().add_upload(last, part));
        }
        Ok(Outcome::Head { settled_ms, spent, is_zone_safe })
    }

    /// What other heads lack, by tenant.
    async fn find_lacking(
        &self,
        to: &CopyPlacement,
        part: TimeRange,
        me: &Member,
    ) -> Result<BTreeMap<Option<String>, LackingInHeads>, CopyError> {
        let storage = self.storage();
        let views = storage.heads.all().map_err(CopyError::storage)?;
        let mut lacking = BTreeMap::new();
        for tenant in BTreeSet::from_iter(HeadPart::all(&views).into_iter().map(|content| content.tenant)) {
            let listed = views.clone();
            let name = tenant.clone();
            let head =
                storage.pool.run(move || HeadSeries::new(listed, name, (part.from, part.until))).await?;
            lacking.insert(tenant, to.compare_heads(head.map_err(CopyError::storage)?, me).await?);
        }
        Ok(lacking)
    }

    /// Writes that to blocks.
    async fn cut_lacking(
        &self,
        lacking: BTreeMap<Option<String>, LackingInHeads>,
        me: &Member,
    ) -> Result<Vec<BlockMeta>, CopyError> {
        let out_dir = &self.placement.out_dir;
        koios_runtime::disk::remove_dir(out_dir);
        koios_runtime::disk::create_dir(out_dir).map_err(|e| CopyError::directory(out_dir, e))?;
        let views = self.storage().heads.all().map_err(CopyError::storage)?;
        let contents = HeadPart::all(&views);
        let mut made = Vec::new();
        for (tenant, of_tenant) in lacking {
            let series = Arc::new(of_tenant.series);
            for content in contents.iter().filter(|content| content.tenant == tenant) {
                made.extend(self.cut(&views, content, &series, me).await?);
            }
        }
        Ok(made)
    }

    /// Writes these times of the series with these hashes.
    async fn cut(
        &self,
        views: &[Arc<HeadView>],
        content: &HeadPart,
        lacking: &Arc<HashMap<u64, Times>>,
        me: &Member,
    ) -> Result<Vec<BlockMeta>, CopyError> {
        let storage = self.storage();
        let all = lacking.values().copied().reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
        let Some((from, until)) = all else { return Ok(Vec::new()) };
        // A later copy of the same range may have more samples, so it must have another id.
        let origin = content.origin(&format!("{}/copy/{}", me.name, storage.clock.now_ms()));
        let mut made = Vec::new();
        for range in split_at_blocks(TimeRange { from, until }, storage.block_range_ms) {
            let end = range.until.saturating_add(1);
            let id = block_id(&origin, content.slot, (range.from, end), 0);
            let views = views.to_vec();
            let series = CutSeries { times: Some(lacking.clone()), ..content.series() };
            let dir = self.placement.out_dir.clone();
            let mut extras = content.extras(&storage.external.get());
            if let Some(thanos) = &mut extras.thanos {
                thanos.set_copied_head(&me.head_id());
            }
            let cut = storage.pool.run(move || cut_block(&views, series, range.from, end, &dir, id, extras));
            made.extend(cut.await?.map_err(CopyError::storage)?);
        }
        Ok(made)
    }

    /// `Action::CompareBlock`.
    ///
    /// # Errors
    /// When the block cannot be read, or nobody takes the copy.
    pub async fn compare_block(&self, task: &BlockTask) -> Result<BlockOutcome, CopyError> {
        let storage = self.storage();
        let setup = PlacementSetup { out_dir: storage.dir.join(BLOCK_PARTS), ..self.placement.clone() };
        if let Some(dir) = storage.bucket.local_block_dir(task.meta.ulid) {
            return self.compare_files(&dir, task, setup).await;
        }
        let dir = fetch_block(&storage.bucket, &setup.out_dir, task.meta.ulid).await?;
        let outcome = self.compare_files(&dir, task, setup).await;
        koios_runtime::disk::remove_dir(&dir);
        outcome
    }

    async fn compare_files(
        &self,
        dir: &Path,
        task: &BlockTask,
        setup: PlacementSetup,
    ) -> Result<BlockOutcome, CopyError> {
        let view = self.gossip.view();
        let meta = &task.meta;
        let to = CopyPlacement::new(setup, receivers(&view));
        let comparison = to.compare(dir, meta, Some(local_member(&view)?)).await?;
        if task.is_expected && !comparison.needy.is_empty() {
            if comparison.errors.iter().any(Option::is_some) {
                return Ok(BlockOutcome::Undecided);
            }
            if comparison.has_unreplicated() {
                self.ledger().apply(Event::BlockDiffers(meta.ulid));
                self.ledger().publish(&self.gossip);
            }
        }
        let placed = self.confirm(meta, to.send_lacking(dir, meta, comparison).await).await?;
        Ok(BlockOutcome::Compared { is_zone_safe: placed.is_zone_safe })
    }

    /// Gives each sample of a block that is known to need it two holders. `stays` is this node, if it counts as one.
    pub(crate) async fn repair_block(
        &self,
        to: &CopyPlacement,
        dir: &Path,
        meta: &BlockMeta,
        stays: Option<&Member>,
    ) -> Result<PlacedBlock, CopyError> {
        self.confirm(meta, to.place(dir, meta, stays).await).await
    }

    /// Checks that another node has each sample of a block, and waits until peers count on that node.
    async fn confirm(&self, meta: &BlockMeta, placed: PlacedBlock) -> Result<PlacedBlock, CopyError> {
        if placed.copies == 0 {
            let why = placed.faults.join("; ");
            self.problems.set(REFUSED_COPY, [Problem::copy_refused(&self.gossip.view().me, &why)]);
            return Err(CopyError::Refused(format!("block {}: {why}", meta.ulid)));
        }
        if !placed.receivers.is_empty() {
            self.clear_refusal();
        }
        for (node, from) in &placed.receivers {
            wait_until_published(&self.gossip, node, *from).await?;
        }
        Ok(placed)
    }
}

pub(crate) fn local_member(view: &ClusterView) -> Result<&Arc<Member>, CopyError> {
    view.local_member().ok_or_else(|| CopyError::refused("this node is not a member yet"))
}

/// Waits until this node sees that `node` may hold data since `from`. Before that, a query that lacks both nodes would
/// not count the copy as missing.
async fn wait_until_published(gossip: &Gossip, node: &str, from: i64) -> Result<(), CopyError> {
    let mut views = gossip.subscribe();
    let holds = |v: &Arc<ClusterView>| {
        // A copy in a bucket that other nodes read does not depend on its receiver.
        let is_shared = |m: &Member| v.members.values().any(|other| m.shares_bucket_with(other));
        v.members
            .get(node)
            .is_some_and(|m| is_shared(m) || m.record.may_hold_from().is_some_and(|t| t <= from))
    };
    match tokio::time::timeout(PUBLISHED, views.wait_for(holds)).await {
        Ok(_) => Ok(()),
        Err(_) => Err(CopyError::Refused(format!(
            "{node} has a copy but does not publish that it holds data of that time"
        ))),
    }
}
