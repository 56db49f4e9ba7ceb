//! The one order in which a pushed batch passes its rules, that of Mimir: find the sender of an HA pair, relabel, check the
//! labels, count for the rate. So the limits of a tenant apply to what is stored.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use koios_tenant::Limit;

use super::{RateCheck, TenantWrite, without_series};
use crate::batch::PushBatch;
use crate::rejections::PushRejectReason;
use crate::write_backend::{PreparedBatch, PreparedPart, PushError, PushOutcome, WriteBackend};

/// Senders of one request that are handled at the same time.
const PARTS_IN_FLIGHT: usize = 16;

/// Stores a batch. Also returns the limits that have refused parts of it.
pub(crate) async fn push_in_order<'t>(
    backend: &dyn WriteBackend,
    batch: &Arc<PushBatch>,
    tenant: Option<&'t TenantWrite>,
    rate: RateCheck,
) -> Result<(PushOutcome, Vec<&'t Limit>), PushError> {
    let marked = tenant.map_or_else(|| batch.clone(), |tenant| Arc::new(tenant.marked(batch)));
    let PreparedBatch { mut parts, mut left_out } = backend.prepare(marked).await?;
    let mut refusals = Vec::new();
    if let Some(tenant) = tenant {
        for part in &mut parts {
            let limits = Vec::from_iter(part.batch.series.iter().map(|series| tenant.label_limit(series)));
            if limits.iter().any(Option::is_some) {
                let counts = limits.iter().zip(&part.batch.series);
                refusals.extend(counts.filter_map(|(limit, series)| Some(((*limit)?, series.samples.len()))));
                let refused = Vec::from_iter(limits.iter().map(Option::is_some));
                let (rest, kept, outcome) =
                    without_series(&part.batch, &refused, PushRejectReason::LabelLimit);
                left_out = left_out.merged(part.replace(rest, kept, outcome));
            }
        }
        tenant.count_for_rate(&parts, rate)?;
    }
    let pushes = Vec::from_iter(parts.iter().map(|part| push_part(backend, part)));
    let outcomes: Vec<PushOutcome> = stream::iter(pushes).buffered(PARTS_IN_FLIGHT).try_collect().await?;
    let outcome = outcomes.into_iter().fold(left_out, PushOutcome::merged);
    let limits = tenant.map(|tenant| tenant.count_refusals(refusals, &outcome));
    Ok((outcome, limits.unwrap_or_default()))
}

async fn push_part(backend: &dyn WriteBackend, part: &PreparedPart) -> Result<PushOutcome, PushError> {
    let outcome = match &part.sender {
        _ if part.batch.is_empty() => PushOutcome::default(),
        Some(sender) => {
            let outcome = backend.push_from(sender, part.batch.clone()).await?;
            PushOutcome { of_pairs: (part.batch.samples.len() - outcome.rejected.len()) as u32, ..outcome }
        }
        None => backend.push(part.batch.clone()).await?,
    };
    Ok(part.renumber(outcome))
}
