//! Relabels pushed series before they are stored: `--receive.relabel-config` of Thanos Receive, then the rules of their tenant.
//!
//! The rules never see or change the mark of a tenant. A series that they drop counts as stored, so that its sender
//! goes on. One that they leave without a metric name is refused. Results of rules do not pass here.

use std::sync::Arc;

use koios_config::RelabelRule;
use koios_config::relabel::process;
use koios_model::Labels;
use koios_remote_api::{
    PreparedBatch, PushBatch, PushError, PushExemplar, PushOutcome, PushRejectReason, PushSeries,
};
use koios_tenant::names::stored_labels;
use koios_tenant::{LimitTable, STORED_LABEL, Tenancy};

/// A batch with more series is relabelled off the network threads. That many take about a millisecond.
const INLINE_SERIES_MAX: usize = 500;

/// As in Mimir, a tenant's `metric_relabel_configs` can read its name in this label.
const META_TENANT: &str = "__meta_tenant_id";

/// Where the rules come from.
#[derive(Clone)]
pub struct Relabelling {
    /// For all series.
    pub rules: Arc<[RelabelRule]>,
    /// Has those of each tenant.
    pub tenancy: Option<Arc<Tenancy>>,
}

/// The rules at one time.
pub(crate) struct CurrentRules {
    for_all: Arc<[RelabelRule]>,
    /// With the name of the default tenant. `None` if no tenant has rules.
    of_tenants: Option<(Arc<LimitTable>, String)>,
}

impl Relabelling {
    pub(crate) fn current(&self) -> CurrentRules {
        let of_tenants =
            self.tenancy.as_ref().map(|tenancy| (tenancy.limits.get(), tenancy.default_tenant.clone()));
        CurrentRules {
            for_all: self.rules.clone(),
            of_tenants: of_tenants.filter(|(table, _)| table.has_relabel_rules()),
        }
    }

    /// Applies the rules to all parts.
    pub(crate) async fn apply(&self, mut prepared: PreparedBatch) -> Result<PreparedBatch, PushError> {
        let rules = self.current();
        if rules.for_all.is_empty() && rules.of_tenants.is_none() {
            return Ok(prepared);
        }
        let series: usize = prepared.parts.iter().map(|part| part.batch.series.len()).sum();
        let work = move || {
            for part in &mut prepared.parts {
                let Relabelled { batch, numbers, refused } = relabel(&part.batch, &rules);
                prepared.left_out = prepared.left_out.merged(part.replace(batch, numbers, refused));
            }
            prepared
        };
        if series <= INLINE_SERIES_MAX {
            return Ok(work());
        }
        let done = tokio::task::spawn_blocking(work).await;
        done.map_err(|e| PushError::Internal(format!("relabelling failed: {e}")))
    }
}

/// What the rules have made of a batch.
#[derive(Default)]
struct Relabelled {
    batch: PushBatch,
    /// For each sample, its number in the original batch.
    numbers: Vec<u32>,
    refused: PushOutcome,
}

pub(crate) fn new_labels(stored: &Labels, rules: &CurrentRules) -> Option<Labels> {
    let mark = stored.get(STORED_LABEL);
    let apply = |labels: Labels, list: &[RelabelRule]| {
        if list.is_empty() { Some(labels) } else { process(&labels, list) }
    };
    let mut labels = apply(stored.without(&[STORED_LABEL]), &rules.for_all)?;
    if let Some((table, default)) = &rules.of_tenants {
        let tenant = mark.unwrap_or(default);
        let [relabel, drop_labels] = table.relabel_rules(tenant);
        if !relabel.is_empty() {
            labels = process(&labels.with(META_TENANT, tenant), relabel)?.without(&[META_TENANT]);
        }
        labels = apply(labels, drop_labels)?;
    }
    Some(stored_labels(labels, mark))
}

fn relabel(original: &PushBatch, rules: &CurrentRules) -> Relabelled {
    let mut out = Relabelled::default();
    let Relabelled { batch, numbers, refused } = &mut out;
    batch.metadata.clone_from(&original.metadata);
    let mut positions = vec![None; original.series.len()];
    for (series, position) in original.series.iter().zip(&mut positions) {
        let Some(labels) = new_labels(series.labels(), rules) else {
            refused.relabelled += series.samples.len() as u32;
            continue;
        };
        if labels.metric_name().is_empty() {
            refused
                .rejected
                .extend(series.samples.clone().map(|number| (number, PushRejectReason::InvalidLabels)));
            continue;
        }
        let start = numbers.len() as u32;
        numbers.extend(series.samples.clone());
        batch.samples.extend(series.samples.clone().map(|number| original.samples[number as usize].clone()));
        // An unchanged series keeps its entry in the series cache.
        let mut kept =
            if labels == *series.labels() { series.clone() } else { PushSeries::new(labels, 0..0) };
        kept.samples = start..numbers.len() as u32;
        *position = Some(batch.series.len() as u32);
        batch.series.push(kept);
    }
    let moved = |e: &PushExemplar| Some(PushExemplar { series: positions[e.series as usize]?, ..e.clone() });
    batch.exemplars = original.exemplars.iter().filter_map(moved).collect();
    out
}

#[cfg(test)]
mod tests {
    use koios_model::Exemplar;
    use koios_remote_api::{PushSample, PushValue};

    use super::*;

    #[test]
    fn samples_and_exemplars_follow_their_series_and_the_tenant_stays() {
        let mut batch = PushBatch::default();
        for (name, at) in ["dropped", "nameless", "kept"].into_iter().zip(0..) {
            let labels = Labels::from_pairs([("__name__", name), (STORED_LABEL, "shop"), ("pod", "p")]);
            batch.series.push(PushSeries::new(labels, at..at + 1));
            batch.samples.push(PushSample { t: at.into(), v: PushValue::Float(1.0), start: 0 });
            let exemplar = Exemplar { labels: Labels::empty(), t: at.into(), v: 1.0 };
            batch.exemplars.push(PushExemplar { series: at, exemplar });
        }
        let yaml = "[{action: drop, source_labels: [__name__], regex: dropped}, {action: labelkeep, regex: __name__}, \
                    {source_labels: [__name__], regex: nameless, target_label: __name__, replacement: ''}]";
        let for_all = koios_config::parse_relabel_list(yaml, "").unwrap().into();
        let out = relabel(&batch, &CurrentRules { for_all, of_tenants: None });
        let want = PushSeries::new(Labels::from_pairs([("__name__", "kept"), (STORED_LABEL, "shop")]), 0..1);
        assert_eq!((out.batch.series, out.numbers, out.batch.samples[0].t), (vec![want], vec![2], 2));
        assert_eq!(Vec::from_iter(out.batch.exemplars.iter().map(|e| (e.series, e.exemplar.t))), [(0, 2)]);
        assert_eq!(out.refused.relabelled, 1);
        assert_eq!(out.refused.rejected, [(1, PushRejectReason::InvalidLabels)]);
    }
}
