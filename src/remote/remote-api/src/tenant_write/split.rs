//! Stores a request whose series name their tenants in a label (`--receive.split-tenant-label-name`).
//!
//! Each tenant gets a batch of its own, under its own limits. What one tenant refuses does not keep the samples of the others
//! from being stored.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use futures::{StreamExt, stream};
use koios_model::Labels;
use koios_tenant::{Limit, Resource};

use crate::batch::{PushBatch, PushExemplar};
use crate::receiver::Receiver;
use crate::rejections::PushRejectReason;
use crate::sample_account::SampleAccount;
use crate::tenant_write::{RateCheck, TenantWrite};
use crate::write_backend::{PushError, PushOutcome};

/// Tenants of one request that are stored at the same time.
const TENANTS_IN_FLIGHT: usize = 16;

/// What a request has for one tenant.
#[derive(Default)]
struct TenantPart {
    batch: PushBatch,
    /// The number in the request of each sample.
    numbers: Vec<u32>,
}

/// The parts by their tenants, without the label. Series that lack it are those of `sender`.
fn split<'a>(batch: &'a PushBatch, label: &str, sender: &'a str) -> BTreeMap<&'a str, TenantPart> {
    let (mut parts, mut places) = (BTreeMap::<_, TenantPart>::new(), Vec::new());
    let mut by_family: HashMap<&str, BTreeSet<&str>> =
        batch.metadata.iter().map(|(name, _)| (name.as_str(), BTreeSet::new())).collect();
    for series in &batch.series {
        let (named, metric) = (series.labels().get(label), series.labels().metric_name());
        let tenant = named.unwrap_or(sender);
        let TenantPart { batch: own, numbers } = parts.entry(tenant).or_default();
        // The cache of series knows them only with the tenant of the request, so these lose their place in it.
        let mut moved = if named.is_some() { series.without(label, None) } else { series.clone() };
        numbers.extend(series.samples.clone());
        moved.samples = own.samples.len() as u32..numbers.len() as u32;
        own.samples.extend(series.samples.clone().map(|number| batch.samples[number as usize].clone()));
        places.push((tenant, own.series.len() as u32));
        own.series.push(moved);
        let mut families = ["", "_bucket", "_count", "_sum", "_total", "_info"]
            .into_iter()
            .filter_map(|suffix| metric.strip_suffix(suffix));
        if let Some(family) = families.find(|family| by_family.contains_key(family)) {
            by_family.entry(family).or_default().insert(tenant);
        }
    }
    for PushExemplar { series, exemplar } in &batch.exemplars {
        let (tenant, series) = places[*series as usize];
        parts
            .entry(tenant)
            .or_default()
            .batch
            .exemplars
            .push(PushExemplar { series, exemplar: exemplar.clone() });
    }
    for family in &batch.metadata {
        let tenants = &by_family[family.0.as_str()];
        for tenant in tenants.iter().copied().chain(tenants.is_empty().then_some(sender)) {
            parts.entry(tenant).or_default().batch.metadata.push(family.clone());
        }
    }
    parts
}

impl TenantWrite {
    /// The label in which its series may name another tenant.
    pub fn split_label(&self) -> Option<&str> {
        self.tenancy.split_label_for(&self.scope)
    }

    /// The mark of the tenant that gets a series, and the labels that it has there. `None` if the series is refused.
    pub fn destination(&self, labels: Labels) -> Option<(Option<String>, Labels)> {
        let Some((label, tenant)) = self.split_label().and_then(|label| Some((label, labels.get(label)?)))
        else {
            return Some((self.scope.mark().map(str::to_owned), labels));
        };
        Some((
            self.tenancy.of_label(&self.scope, tenant)?.mark().map(str::to_owned),
            labels.without(&[label]),
        ))
    }
}

impl Receiver {
    /// `store` for a sender with a `split_label`.
    pub(crate) async fn store_split(
        &self,
        batch: &PushBatch,
        sender: &TenantWrite,
        label: &str,
        rate: RateCheck,
        account: &SampleAccount,
    ) -> Result<(PushOutcome, Vec<Limit>), PushError> {
        let mut parts = split(batch, label, sender.name()?).into_iter();
        let mut next =
            || parts.next().map(|(tenant, part)| self.store_part(sender, tenant, part, rate, account));
        let mut running = stream::FuturesUnordered::from_iter((0..TENANTS_IN_FLIGHT).map_while(|_| next()));
        let (mut all, mut rejected, mut limits, mut errors) =
            (PushOutcome::default(), Vec::new(), Vec::new(), Vec::new());
        while let Some(result) = running.next().await {
            running.extend(next());
            match result {
                Ok((mut outcome, reached)) => {
                    rejected.append(&mut outcome.rejected);
                    all = all.merged(outcome);
                    limits.extend(reached);
                }
                Err(error) => errors.push(error),
            }
        }
        // Some senders do not repeat a request after a rate limit, so other failures come first.
        match errors.into_iter().min_by_key(|error| matches!(error, PushError::RateLimited { .. })) {
            Some(error) => Err(error),
            None => Ok((all.merged(PushOutcome { rejected, ..PushOutcome::default() }), limits)),
        }
    }

    /// Fails only if a retry can help.
    async fn store_part(
        &self,
        sender: &TenantWrite,
        tenant: &str,
        TenantPart { batch, numbers }: TenantPart,
        rate: RateCheck,
        account: &SampleAccount,
    ) -> Result<(PushOutcome, Vec<Limit>), PushError> {
        let batch = Arc::new(batch);
        let refused = |reason, limit: Option<&Limit>| {
            let outcome = PushOutcome {
                rejected: (0..numbers.len() as u32).map(|number| (number, reason)).collect(),
                exemplars_rejected: batch.exemplars.len() as u32,
                ..PushOutcome::default()
            };
            account.count(numbers.len() as u64, 0, 0);
            outcome.count_rejected(&batch, account);
            Ok((outcome.renumbered(&numbers), Vec::from_iter(limit.cloned())))
        };
        let Some(scope) = sender.tenancy.of_label(&sender.scope, tenant) else {
            return refused(PushRejectReason::TenantDenied, None);
        };
        let tenant = TenantWrite { tenancy: sender.tenancy.clone(), scope };
        if tenant.admit(&batch, None).is_err() {
            return refused(PushRejectReason::TenantLimit, None);
        }
        match self.store_whole(&batch, Some(&tenant), rate, account).await {
            Err(PushError::TooLarge(_)) => {
                refused(PushRejectReason::TenantLimit, tenant.scope.limit(Resource::SampleBurst))
            }
            stored => stored.map(|(outcome, limits)| (outcome.renumbered(&numbers), limits)),
        }
    }
}
