//! Starts a compaction step: records it in the bucket and takes over the output of an interrupted attempt.
//!
//! A claim (`_koios/plan/<id>`) names the output block. A process with a newer lease finds the claim, copies
//! what exists of that block to its own output (`resume_merge`), and then names its own block in the claim.
//! This module owns that order. While the old block is useful, the claim names it, so a crash at any point
//! leaves only objects that the cleanup deletes. It makes no decisions about compaction.

use std::path::Path;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_compact::bucket_plan::CompactionStep;
use koios_compact::coordination::plan_claim::{self, PlanClaim};
use koios_model::{BlockId, failpoint};
use koios_objstore::Bucket;

use super::leases::LeaseManager;
use super::publish::{BlockOrigin, complete_publish};
use super::resume_merge::{ResumableMerge, abort_block, copy_partial_output, delete_partial_output};
use crate::compaction::group_worker::WorkStopped;
use crate::store::{StorageError, objects};

/// How a step starts.
pub enum ClaimResult {
    /// The output must be written. Contains its origin, and the interrupted merge to resume.
    Started(BlockOrigin, Option<Box<ResumableMerge>>),
    /// Another process has written and committed the output, but stopped before the block became visible.
    AlreadyMade(Arc<BlockMeta>),
}

/// Claims `step` for the output block `output`; `dir` is a temporary directory. `origin` names the group, the
/// lease and this node. `is_known` tells whether a block is already in the group.
///
/// # Errors
/// `WorkStopped::LeaseLost` when the holder of a newer lease has claimed the step, `Failed` when the object
/// store does not respond.
pub async fn claim_plan(
    leases: &Arc<LeaseManager>,
    origin: BlockOrigin,
    step: &CompactionStep,
    output: BlockId,
    dir: &Path,
    is_known: impl Fn(BlockId) -> bool,
) -> Result<ClaimResult, WorkStopped> {
    let bucket = &leases.bucket;
    let Some((plan, sources)) = plan_claim::plan_name(&origin.group, step) else {
        return Ok(ClaimResult::Started(origin, None));
    };
    let mut claim = PlanClaim {
        group: origin.group.clone(),
        term: origin.term,
        by: origin.by.clone(),
        sources: sources.iter().map(ToString::to_string).collect(),
        output: output.to_string(),
    };
    let mut from = None;
    if let Some(there) = create_claim(bucket, &plan, &claim).await? {
        if !there.is_superseded_by(&origin.group, origin.term) {
            return Err(WorkStopped::LeaseLost);
        }
        claim.output = there.output;
        objects::write_json(bucket, &plan_claim::key(&plan), &claim).await?;
        let mut dead: Option<BlockId> = claim.output.parse().ok().filter(|old| *old != output);
        if let Some(old) = dead
            && let Some(decision) = abort_block(bucket, old, output).await?
        {
            // A single part of a split output does not replace the source blocks.
            let meta = decision.meta().filter(|m| !is_known(old) && m.part().is_none());
            if let Some(meta) = meta
                && complete_publish(leases, &dir.join("before"), &meta).await?
            {
                tracing::info!(
                    block = %old,
                    "an interrupted compaction was already complete; using its block"
                );
                return Ok(ClaimResult::AlreadyMade(meta.into()));
            }
            dead = None;
        }
        if let Some(dead) = dead {
            from = copy_partial_output(bucket, dead, output, dir).await?.map(Box::new);
            if let Some(taken) = &from {
                let segments = taken.0.at.segments().count();
                tracing::info!(block = %output, segments, "resuming an interrupted compaction");
            }
        }
        claim.output = output.to_string();
        objects::write_json(bucket, &plan_claim::key(&plan), &claim).await?;
        if let Some(dead) = dead {
            delete_partial_output(bucket, dead).await?;
        }
    }
    failpoint::crash_point("compaction claimed");
    Ok(ClaimResult::Started(BlockOrigin { plan, ..origin }, from))
}

/// Creates a claim. If there already is one, returns that; an unreadable claim is returned with number 0.
async fn create_claim(
    bucket: &Bucket,
    plan: &str,
    claim: &PlanClaim,
) -> Result<Option<PlanClaim>, StorageError> {
    let (key, json) = (plan_claim::key(plan), serde_json::to_vec(claim)?);
    if objects::create(bucket, &key, json).await? {
        return Ok(None);
    }
    let there = bucket.get(&key).await?;
    let unreadable = || PlanClaim { term: 0, output: String::new(), ..claim.clone() };
    Ok(Some(serde_json::from_slice(&there).unwrap_or_else(|_| unreadable())))
}
