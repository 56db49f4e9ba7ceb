//! Relabels pushed series before they are stored: `--receive.relabel-config` of Thanos Receive.
//!
//! The rules never see or change the mark of a tenant. A series that they drop counts as stored, so that its sender
//! goes on. One that they leave without a metric name is refused. Results of rules do not pass here.

use std::sync::Arc;

use koios_config::RelabelRule;
use koios_model::Labels;
use koios_remote_api::{
    PushBatch, PushError, PushExemplar, PushOutcome, PushRejectReason, PushSeries, WriteBackend,
};
use koios_tenant::STORED_LABEL;
use koios_tenant::names::stored_labels;

/// A batch with more series is relabelled off the network threads. That many take about a millisecond.
const INLINE_SERIES_MAX: usize = 500;

struct RelabelledWrites {
    backend: Arc<dyn WriteBackend>,
    rules: Arc<[RelabelRule]>,
}

/// A backend that applies `rules` first.
pub fn with_relabelling(backend: Arc<dyn WriteBackend>, rules: &[RelabelRule]) -> Arc<dyn WriteBackend> {
    if rules.is_empty() { backend } else { Arc::new(RelabelledWrites { backend, rules: rules.into() }) }
}

/// What the rules have made of a batch.
#[derive(Default)]
struct Relabelled {
    batch: PushBatch,
    /// For each sample, its number in the original batch.
    numbers: Vec<u32>,
    refused: PushOutcome,
}

pub(crate) fn new_labels(stored: &Labels, rules: &[RelabelRule]) -> Option<Labels> {
    let labels = koios_config::relabel::process(&stored.without(&[STORED_LABEL]), rules)?;
    Some(stored_labels(labels, stored.get(STORED_LABEL)))
}

fn relabel(original: &PushBatch, rules: &[RelabelRule]) -> Relabelled {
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

#[async_trait::async_trait]
impl WriteBackend for RelabelledWrites {
    async fn push(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        let Relabelled { batch, numbers, refused } = if batch.series.len() <= INLINE_SERIES_MAX {
            relabel(&batch, &self.rules)
        } else {
            let rules = self.rules.clone();
            let work = tokio::task::spawn_blocking(move || relabel(&batch, &rules));
            work.await.map_err(|e| PushError::Internal(format!("relabelling failed: {e}")))?
        };
        if batch.is_empty() {
            return Ok(refused);
        }
        Ok(self.backend.push(Arc::new(batch)).await?.renumbered(&numbers).merged(refused))
    }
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
        let out = relabel(&batch, &koios_config::parse_relabel_list(yaml, "").unwrap());
        let want = PushSeries::new(Labels::from_pairs([("__name__", "kept"), (STORED_LABEL, "shop")]), 0..1);
        assert_eq!((out.batch.series, out.numbers, out.batch.samples[0].t), (vec![want], vec![2], 2));
        assert_eq!(Vec::from_iter(out.batch.exemplars.iter().map(|e| (e.series, e.exemplar.t))), [(0, 2)]);
        assert_eq!(out.refused.relabelled, 1);
        assert_eq!(out.refused.rejected, [(1, PushRejectReason::InvalidLabels)]);
    }
}
