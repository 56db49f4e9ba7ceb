//! Computes the stored labels of an exposed series: target labels, metric relabelling, checks, limits.

use std::sync::Arc;

use koios_config::{NameScheme, ScrapeLimits};
use koios_model::Labels;

use super::{IngestSettings, ScrapeFailure};
use crate::parse::{ExposedLabels, Kind, labels_of_series};

/// Prefix for an exposed label whose name a target label uses.
const EXPORTED: &str = "exported_";

/// The last `UNIT` line of a page.
#[derive(Default)]
pub(super) struct FamilyUnit {
    pub family: String,
    pub unit: String,
}

impl FamilyUnit {
    fn applies_to(&self, metric: &str) -> bool {
        const SUFFIXES: [&str; 8] =
            ["", "_total", "_created", "_bucket", "_sum", "_count", "_gsum", "_gcount"];
        metric.strip_prefix(&self.family).is_some_and(|rest| SUFFIXES.contains(&rest))
    }
}

/// Makes the labels of the series of one target. The same series always gets the same labels.
#[derive(Debug)]
pub(super) struct Labeller {
    pub target: Labels,
    pub settings: Arc<IngestSettings>,
}

impl Labeller {
    /// Final labels of a raw series; `None` when relabelling drops it. An error fails the scrape.
    pub fn labels(
        &self,
        series: &[u8],
        kind: Kind,
        unit: &FamilyUnit,
    ) -> Result<Option<Labels>, ScrapeFailure> {
        let settings = &self.settings;
        let mut exposed = labels_of_series(series, kind)?;
        if settings.type_and_unit_labels && kind != Kind::Unknown {
            exposed.replace("__type__".into(), kind.as_str().into());
        }
        if !unit.unit.is_empty() && unit.applies_to(exposed.get(koios_model::METRIC_NAME)) {
            exposed.replace("__unit__".into(), unit.unit.as_str().into());
        }
        add_target(&mut exposed, &self.target, settings.honor_labels);
        let mut labels = exposed.build();
        if !settings.metric_relabel.is_empty() {
            labels = koios_config::relabel::process(&labels, &settings.metric_relabel).unwrap_or_default();
        }
        if labels.is_empty() {
            return Ok(None);
        }
        let (name, scheme) = (labels.metric_name(), settings.name_scheme);
        if name.is_empty() {
            return Err("missing metric name (__name__ label)".to_owned().into());
        }
        // In UTF-8 only an empty name is invalid, and it would be the first.
        let checked = if scheme == NameScheme::Utf8 { 1 } else { usize::MAX };
        if !scheme.metric_ok(name) || !labels.iter().take(checked).all(|(n, _)| scheme.label_ok(n)) {
            return Err(format!("invalid metric name or label names: {labels}").into());
        }
        check_limits(&labels, &settings.limits)?;
        Ok(Some(labels))
    }
}

/// Adds the target labels. They win, and an exposed label with the same name becomes `exported_…`. With `honor_labels`
/// the exposed label wins, also an empty one: `/federate` writes `instance=""` so that an aggregated series does not get
/// the address of the server.
fn add_target<'a>(labels: &mut ExposedLabels<'a>, target: &'a Labels, honor: bool) {
    let mut displaced = Vec::new();
    for (name, value) in target {
        match labels.replace(name.into(), value.into()) {
            Some(exposed) if honor => drop(labels.replace(name.into(), exposed)),
            Some(exposed) if !exposed.is_empty() => displaced.push((name, exposed)),
            _ => {}
        }
    }
    // Rename short names first. A longer name that looks like a renamed short one is then renamed too.
    displaced.sort_by_key(|(name, _)| name.len());
    for (name, value) in displaced {
        let mut renamed = format!("{EXPORTED}{name}");
        while !labels.get(&renamed).is_empty() {
            renamed.insert_str(0, EXPORTED);
        }
        labels.replace(renamed.into(), value);
    }
}

/// Checks the labels of a series against the limits of its job.
///
/// # Errors
/// Why its scrape fails.
pub fn check_limits(labels: &Labels, limits: &ScrapeLimits) -> Result<(), ScrapeFailure> {
    exceeded_limit(labels, limits).map_err(|cause| super::ScrapeLimit::Labels.exceeded(cause))
}

fn exceeded_limit(labels: &Labels, limits: &ScrapeLimits) -> Result<(), String> {
    let short = |text: &str| text.chars().take(50).collect::<String>();
    let metric = || short(labels.metric_name());
    if limits.labels > 0 && labels.len() as u64 > limits.labels {
        let (metric, count, limit) = (metric(), labels.len(), limits.labels);
        return Err(format!(
            "label_limit exceeded (metric: {metric}, number of labels: {count}, limit: {limit})"
        ));
    }
    if limits.label_name_length == 0 && limits.label_value_length == 0 {
        return Ok(());
    }
    for (name, value) in labels {
        let (n, v) = (name.len() as u64, value.len() as u64);
        if limits.label_name_length > 0 && n > limits.label_name_length {
            let (metric, name, limit) = (metric(), short(name), limits.label_name_length);
            return Err(format!(
                "label_name_length_limit exceeded (metric: {metric}, label name: {name}, length: {n}, limit: {limit})"
            ));
        }
        if limits.label_value_length > 0 && v > limits.label_value_length {
            let (metric, name, value, limit) =
                (metric(), short(name), short(value), limits.label_value_length);
            return Err(format!(
                "label_value_length_limit exceeded (metric: {metric}, label name: {name:?}, value: {value:?}, length: {v}, limit: {limit})"
            ));
        }
    }
    Ok(())
}

/// Labels of an exemplar from its raw label list; `None` when they are invalid.
pub(super) fn exemplar_labels(raw: &[u8]) -> Option<Labels> {
    let series = [b"e{", raw, b"}"].concat();
    Some(labels_of_series(&series, Kind::Unknown).ok()?.build().drop_metric_name())
}
