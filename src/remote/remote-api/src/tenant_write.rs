//! A write request of a tenant: its limits, and the mark on its series and metadata.
//!
//! A request that is too large or too fast is refused as a whole. Series with too many or too long labels are refused one
//! by one. The nodes that store the series limit their number.

mod split;

use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::Arc;

use koios_model::Labels;
use koios_tenant::names::stored_name;
use koios_tenant::{Limit, Resource, Tenancy, TenantScope};

use crate::batch::PushBatch;
use crate::rejections::PushRejectReason;
use crate::write_backend::{PushError, PushOutcome, WriteBackend};

/// The tenant that a request writes for.
pub struct TenantWrite {
    /// Has its usage.
    pub tenancy: Arc<Tenancy>,
    /// Exactly one tenant.
    pub scope: TenantScope,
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
    let outcome = if part.is_empty() { PushOutcome::default() } else { backend.push(Arc::new(part)).await? };
    Ok(outcome.renumbered(&kept).merged(PushOutcome {
        rejected,
        exemplars_rejected,
        ..PushOutcome::default()
    }))
}

impl TenantWrite {
    fn exceeded(&self, resource: Resource, amount: impl FnOnce() -> usize) -> Option<&Limit> {
        self.scope.limit(resource).filter(|limit| amount() as u64 > limit.value)
    }

    /// All that `label_limit` and the stored labels depend on. A series that is cached under the same has passed.
    pub(crate) fn label_conditions(&self) -> impl Hash {
        let limits = [Resource::Labels, Resource::LabelNameBytes, Resource::LabelValueBytes];
        (self.scope.mark(), limits.map(|resource| self.scope.limit(resource).map(|limit| limit.value)))
    }

    fn label_limit(&self, labels: &Labels) -> Option<&Limit> {
        let longest = |length: fn((&str, &str)) -> usize| labels.iter().map(length).max().unwrap_or(0);
        self.exceeded(Resource::Labels, || labels.len())
            .or_else(|| self.exceeded(Resource::LabelNameBytes, || longest(|label| label.0.len())))
            .or_else(|| self.exceeded(Resource::LabelValueBytes, || longest(|label| label.1.len())))
    }

    fn name(&self) -> Result<&str, PushError> {
        let several =
            || PushError::Refused("samples belong to one tenant. Name only one in the header".to_owned());
        self.scope.single().ok_or_else(several)
    }

    pub(crate) fn admit(&self, batch: &PushBatch, bytes: Option<usize>) -> Result<(), PushError> {
        let tenant = self.name()?;
        let (samples, now_ns) = (batch.samples.len(), self.tenancy.clock.mono_ns());
        let mut table = self.tenancy.usage.lock();
        let full = "this node takes samples of no further tenant. Ask its operator to raise --tenants.max";
        let usage = table.entry(tenant, now_ns).ok_or_else(|| PushError::Refused(full.to_owned()))?;
        let of_request = bytes.map(|bytes| {
            [
                (Resource::RequestBytes, bytes),
                (Resource::RequestSeries, batch.series.len()),
                (Resource::RequestSamples, samples),
            ]
        });
        // The samples of a request that is split count for the tenants that get them.
        let is_split = self.split_label().is_some();
        let mut sizes =
            of_request.into_iter().flatten().chain((!is_split).then_some((Resource::SampleBurst, samples)));
        let (limit, error) = match sizes.find_map(|(resource, n)| self.exceeded(resource, || n)) {
            Some(limit) => (limit, PushError::TooLarge(format!("send smaller requests: {limit}"))),
            None if is_split => {
                usage.bytes += bytes.unwrap_or(0) as u64;
                return Ok(());
            }
            None => match (
                usage.admit(&self.scope, (samples as u64, bytes.unwrap_or(0) as u64), now_ns),
                self.scope.limit(Resource::SampleRate),
            ) {
                (Err(retry_after), Some(limit)) => {
                    (limit, PushError::RateLimited { why: limit.to_string(), retry_after })
                }
                _ => return Ok(()),
            },
        };
        *usage.refused.entry(limit.key).or_default() += samples as u64;
        Err(error)
    }

    /// Stores a batch that was decoded from `bytes` bytes. That of a rule has none, and no limit on requests. Also returns
    /// the limits that have refused parts of it.
    ///
    /// # Errors
    /// Why the whole batch is refused.
    pub async fn push(
        &self,
        backend: &dyn WriteBackend,
        batch: &PushBatch,
        bytes: Option<usize>,
    ) -> Result<(PushOutcome, Vec<&Limit>), PushError> {
        self.admit(batch, bytes)?;
        self.push_admitted(backend, batch).await
    }

    pub(crate) async fn push_admitted(
        &self,
        backend: &dyn WriteBackend,
        batch: &PushBatch,
    ) -> Result<(PushOutcome, Vec<&Limit>), PushError> {
        let (tenant, mark) = (self.name()?, self.scope.mark());
        let (mut marked, mut refused, mut reached) = (batch.clone(), Vec::new(), BTreeMap::new());
        for series in &mut marked.series {
            let limit = if series.cached().is_some() { None } else { self.label_limit(series.labels()) };
            refused.push(limit.is_some());
            match limit {
                Some(limit) => reached.entry(limit.key).or_insert((limit, 0)).1 += series.samples.len(),
                None => series.mark(mark),
            }
        }
        marked.metadata.iter_mut().for_each(|(name, _)| *name = stored_name(name, mark));
        let outcome = push_except(backend, Arc::new(marked), &refused, PushRejectReason::LabelLimit).await?;
        for (reason, resource) in [
            (PushRejectReason::TenantSeriesLimit, Resource::HeadSeries),
            (PushRejectReason::MetricSeriesLimit, Resource::MetricSeries),
        ] {
            let new = outcome.rejected.iter().filter(|(_, why)| *why == reason).count();
            reached.extend(
                self.scope.limit(resource).filter(|_| new > 0).map(|limit| (limit.key, (limit, new))),
            );
        }
        for (key, (_, samples)) in &reached {
            if let Some(usage) = self.tenancy.usage.lock().tenants.get_mut(tenant) {
                *usage.refused.entry(key).or_default() += *samples as u64;
            }
        }
        Ok((outcome, reached.into_values().map(|(limit, _)| limit).collect()))
    }
}
