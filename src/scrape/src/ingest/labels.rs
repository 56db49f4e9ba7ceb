//! Computes the stored labels of an exposed series: target labels, metric relabelling, checks, limits.

use koios_config::ScrapeLimits;
use koios_model::{Labels, LabelsBuilder};

use super::{IngestSettings, ScrapeFailure};
use crate::parse::{Kind, ParsedSample, empty_labels, labels_of_series};

/// Prefix for an exposed label whose name a target label uses.
const EXPORTED: &str = "exported_";

/// Final labels of a sample; `None` when relabelling drops it. An error fails the scrape.
pub(super) fn sample_labels(
    sample: &ParsedSample<'_>,
    target: &Labels,
    settings: &IngestSettings,
) -> Result<Option<Labels>, ScrapeFailure> {
    let mut builder = LabelsBuilder::new();
    labels_of_series(sample.series, sample.kind, &mut builder)?;
    add_target(&mut builder, sample.series, target, settings.honor_labels);
    if !koios_relabel::process_builder(&mut builder, &settings.metric_relabel) {
        return Ok(None);
    }
    let labels = builder.build();
    if labels.is_empty() {
        return Ok(None);
    }
    if labels.metric_name().is_empty() {
        return Err("missing metric name (__name__ label)".to_owned().into());
    }
    let scheme = settings.name_scheme;
    if !scheme.metric_ok(labels.metric_name()) || !labels.iter().all(|(n, _)| scheme.label_ok(n)) {
        return Err(format!("invalid metric name or label names: {labels}").into());
    }
    check_limits(&labels, &settings.limits)?;
    Ok(Some(labels))
}

/// Adds the target labels. They win, and an exposed label with the same name becomes `exported_…`. With `honor_labels`
/// the exposed label wins, also an empty one: `/federate` writes `instance=""` so that an aggregated series does not get
/// the address of the server.
fn add_target(builder: &mut LabelsBuilder, series: &[u8], target: &Labels, honor: bool) {
    if honor {
        let empty = empty_labels(series);
        for (name, value) in target {
            if builder.get(name).is_empty() && !empty.iter().any(|e| e == name) {
                builder.set(name, value);
            }
        }
        return;
    }
    let mut displaced: Vec<(String, String)> = Vec::new();
    for (name, value) in target {
        let existing = builder.get(name);
        if !existing.is_empty() {
            displaced.push((name.to_owned(), existing.to_owned()));
        }
        builder.set(name, value);
    }
    // Rename short names first. A longer name that looks like a renamed short one is then renamed too.
    displaced.sort_by_key(|(name, _)| name.len());
    for (name, value) in displaced {
        let mut renamed = format!("{EXPORTED}{name}");
        while !builder.get(&renamed).is_empty() {
            renamed.insert_str(0, EXPORTED);
        }
        builder.set(&renamed, &value);
    }
}

fn check_limits(labels: &Labels, limits: &ScrapeLimits) -> Result<(), String> {
    let metric: String = labels.metric_name().chars().take(50).collect();
    let count = labels.len() as u64;
    if limits.labels > 0 && count > limits.labels {
        let limit = limits.labels;
        return Err(format!(
            "label_limit exceeded (metric: {metric}, number of labels: {count}, limit: {limit})"
        ));
    }
    for (name, value) in labels {
        let (n, v) = (name.len() as u64, value.len() as u64);
        let short: String = name.chars().take(50).collect();
        if limits.label_name_length > 0 && n > limits.label_name_length {
            let limit = limits.label_name_length;
            return Err(format!(
                "label_name_length_limit exceeded (metric: {metric}, label name: {short}, length: {n}, limit: {limit})"
            ));
        }
        if limits.label_value_length > 0 && v > limits.label_value_length {
            let (limit, value) = (limits.label_value_length, value.chars().take(50).collect::<String>());
            return Err(format!(
                "label_value_length_limit exceeded (metric: {metric}, label name: {short:?}, value: {value:?}, length: {v}, limit: {limit})"
            ));
        }
    }
    Ok(())
}

/// Labels of an exemplar from its raw label list; `None` when they are invalid.
pub(super) fn exemplar_labels(raw: &[u8]) -> Option<Labels> {
    let series = [b"e{", raw, b"}"].concat();
    let mut builder = LabelsBuilder::new();
    labels_of_series(&series, Kind::Unknown, &mut builder).ok()?;
    builder.del(koios_model::METRIC_NAME);
    Some(builder.build())
}
