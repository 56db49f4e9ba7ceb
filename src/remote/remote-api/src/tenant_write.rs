//! A write request of a tenant: its limits, and the mark on its series and metadata.
//!
//! A request that is too large or too fast is refused as a whole. Series with too many or too long labels are refused one
//! by one. The nodes that store the series limit their number.

mod order;
mod split;

use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::Arc;

use koios_tenant::names::stored_name;
use koios_tenant::{Limit, Resource, STORED_LABEL, Tenancy, TenantScope};

pub(crate) use self::order::push_in_order;
use crate::batch::{PushBatch, PushSeries};
use crate::rejections::PushRejectReason;
use crate::write_backend::{PreparedPart, PushError, PushOutcome, WriteBackend};

/// The tenant that a request writes for.
pub struct TenantWrite {
    /// Has its usage.
    pub tenancy: Arc<Tenancy>,
    /// Exactly one tenant.
    pub scope: TenantScope,
}

/// What happens to a batch beyond the rate of its tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RateCheck {
    /// It is refused.
    Refuse,
    /// Later requests wait for it, because it is the rest of a request of which a part is stored.
    Owe,
}

/// Stores a batch without the series for which `refused` is true. The outcome is that of the whole batch.
///
/// # Errors
/// Those of the backend.
pub async fn push_except(
    backend: &dyn WriteBackend,
    batch: Arc<PushBatch>,
    refused: &[bool],
    reason: PushRejectReason,
) -> Result<PushOutcome, PushError> {
    if !refused.contains(&true) {
        return backend.push(batch).await;
    }
    let (rest, kept, of_refused) = without_series(&batch, refused, reason);
    let outcome = if rest.is_empty() { PushOutcome::default() } else { backend.push(Arc::new(rest)).await? };
    Ok(outcome.renumbered(&kept).merged(of_refused))
}

/// The other series, the numbers of their samples, and the outcome for the refused ones.
fn without_series(
    batch: &PushBatch,
    refused: &[bool],
    reason: PushRejectReason,
) -> (PushBatch, Vec<u32>, PushOutcome) {
    let (mut kept, mut bare, mut rejected) = (Vec::new(), Vec::new(), Vec::new());
    for (at, series) in batch.series.iter().enumerate() {
        if refused[at] {
            rejected.extend(series.samples.clone().map(|number| (number, reason)));
        } else if series.samples.is_empty() {
            bare.push(at as u32);
        } else {
            kept.extend(series.samples.clone());
        }
    }
    let part = PushBatch { metadata: batch.metadata.clone(), ..batch.subset(&kept, &bare) };
    let exemplars_rejected = (batch.exemplars.len() - part.exemplars.len()) as u32;
    (part, kept, PushOutcome { rejected, exemplars_rejected, ..PushOutcome::default() })
}

impl TenantWrite {
    fn exceeded(&self, resource: Resource, amount: impl FnOnce() -> usize) -> Option<&Limit> {
        self.scope.limit(resource).filter(|limit| amount() as u64 > limit.value)
    }

    /// All that `label_limit` and the stored labels depend on. A series that is cached under the same has passed.
    pub(crate) fn label_conditions(&self) -> impl Hash {
        let limits =
            [Resource::Labels, Resource::InfoLabels, Resource::LabelNameBytes, Resource::LabelValueBytes];
        (self.scope.mark(), limits.map(|resource| self.scope.limit(resource).map(|limit| limit.value)))
    }

    fn label_limit(&self, series: &PushSeries) -> Option<&Limit> {
        let labels = series.cached().is_none().then(|| series.labels())?;
        let own = || labels.iter().filter(|(name, _)| *name != STORED_LABEL);
        let longest = |length: fn((&str, &str)) -> usize| own().map(length).max().unwrap_or(0);
        self.exceeded(Resource::labels_of(labels.metric_name()), || own().count())
            .or_else(|| self.exceeded(Resource::LabelNameBytes, || longest(|label| label.0.len())))
            .or_else(|| self.exceeded(Resource::LabelValueBytes, || longest(|label| label.1.len())))
    }

    fn name(&self) -> Result<&str, PushError> {
        let several =
            || PushError::Refused("samples belong to one tenant. Name only one in the header".to_owned());
        self.scope.single().ok_or_else(several)
    }

    /// Applies the limits on a request as it was sent, which was decoded from `bytes` bytes.
    pub(crate) fn admit(&self, batch: &PushBatch, bytes: Option<usize>) -> Result<(), PushError> {
        let tenant = self.name()?;
        let mut table = self.tenancy.usage.lock();
        let full = "this node takes samples of no further tenant. Ask its operator to raise --tenants.max";
        let usage = table.entry(tenant, self.tenancy.clock.mono_ns());
        let usage = usage.ok_or_else(|| PushError::Refused(full.to_owned()))?;
        let Some(bytes) = bytes else { return Ok(()) };
        let sizes = [
            (Resource::RequestBytes, bytes),
            (Resource::RequestSeries, batch.series.len()),
            (Resource::RequestSamples, batch.samples.len()),
        ];
        if let Some(limit) = sizes.into_iter().find_map(|(resource, n)| self.exceeded(resource, || n)) {
            *usage.refused.entry(limit.key).or_default() += batch.samples.len() as u64;
            return Err(too_large(limit));
        }
        usage.bytes += bytes as u64;
        Ok(())
    }

    /// The samples of HA pairs need room too, but count only where they are stored, so that a pair counts once.
    fn count_for_rate(&self, parts: &[PreparedPart], check: RateCheck) -> Result<(), PushError> {
        let (mut all, mut counted) = (0, 0);
        for part in parts {
            all += part.batch.samples.len();
            counted += if part.sender.is_none() { part.batch.samples.len() } else { 0 };
        }
        let (now_ns, mut table) = (self.tenancy.clock.mono_ns(), self.tenancy.usage.lock());
        let Some(usage) = table.entry(self.name()?, now_ns) else { return Ok(()) };
        let mut refusal = || {
            if let Some(limit) = self.exceeded(Resource::SampleBurst, || all) {
                return Some((limit, too_large(limit)));
            }
            let limit = self.scope.limit(Resource::SampleRate).filter(|_| all > 0)?;
            let retry_after = usage.wait_for(&self.scope, all as u64, now_ns)?;
            Some((limit, PushError::RateLimited { why: limit.to_string(), retry_after }))
        };
        if let Some((limit, error)) = refusal().filter(|_| check == RateCheck::Refuse) {
            *usage.refused.entry(limit.key).or_default() += all as u64;
            return Err(error);
        }
        usage.count(&self.scope, counted as u64, now_ns);
        Ok(())
    }

    /// Stores the results of a rule. Also returns the limits that have refused parts of them.
    ///
    /// # Errors
    /// Why the whole batch is refused.
    pub async fn push(
        &self,
        backend: &dyn WriteBackend,
        batch: PushBatch,
    ) -> Result<(PushOutcome, Vec<&Limit>), PushError> {
        self.admit(&batch, None)?;
        push_in_order(backend, &Arc::new(batch), Some(self), RateCheck::Refuse).await
    }

    fn marked(&self, batch: &PushBatch) -> PushBatch {
        let (mut marked, mark) = (batch.clone(), self.scope.mark());
        marked.series.iter_mut().for_each(|series| series.mark(mark));
        marked.metadata.iter_mut().for_each(|(name, _)| *name = stored_name(name, mark));
        marked
    }

    /// Counts the samples that the limits on labels and on series have refused, and returns these limits.
    fn count_refusals<'a>(
        &'a self,
        mut refusals: Vec<(&'a Limit, usize)>,
        outcome: &PushOutcome,
    ) -> Vec<&'a Limit> {
        for (reason, resource) in [
            (PushRejectReason::TenantSeriesLimit, Resource::HeadSeries),
            (PushRejectReason::MetricSeriesLimit, Resource::MetricSeries),
        ] {
            let new = outcome.rejected.iter().filter(|(_, why)| *why == reason).count();
            refusals.extend(self.scope.limit(resource).filter(|_| new > 0).map(|limit| (limit, new)));
        }
        if !refusals.is_empty()
            && let Some(usage) =
                self.tenancy.usage.lock().tenants.get_mut(self.scope.single().unwrap_or_default())
        {
            refusals.iter().for_each(|(limit, n)| *usage.refused.entry(limit.key).or_default() += *n as u64);
        }
        BTreeMap::from_iter(refusals.into_iter().map(|(limit, _)| (limit.key, limit))).into_values().collect()
    }
}

fn too_large(limit: &Limit) -> PushError {
    PushError::TooLarge(format!("send smaller requests: {limit}"))
}
