//! Service discovery in Kubernetes, with a server of the tests as API server. Relabelling sends every scrape to a
//! server of the test.

mod failures;
mod labels;
mod objects;
mod operator;
mod proxies;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use koios_cluster_tests::Api;
use serde_json::Value;

type LabelMap = BTreeMap<String, String>;

fn write_config(dir: &Path, config: &Value) -> PathBuf {
    std::fs::write(dir.join("config.yml"), config.to_string()).unwrap();
    dir.join("config.yml")
}

/// Whatever warnings the response has.
async fn active_targets(api: &Api) -> Result<Vec<Value>, String> {
    let (_, text) = api.get("/api/v1/targets", &[("state", "active")]).await?;
    let response: Value = serde_json::from_str(&text).unwrap_or_default();
    response["data"]["activeTargets"].as_array().cloned().ok_or(text)
}

/// The labels of the active targets, without empty ones, sorted.
async fn target_labels(api: &Api) -> Result<Vec<LabelMap>, String> {
    let labels = active_targets(api).await?.into_iter().map(|mut target| target["labels"].take());
    let mut all: Vec<LabelMap> = serde_json::from_value(labels.collect()).map_err(|e| e.to_string())?;
    all.iter_mut().for_each(|labels| labels.retain(|_, value| !value.is_empty()));
    all.sort();
    Ok(all)
}

/// Whether the response of `/api/v1/targets`, with its warnings, has a text.
async fn targets_mention(api: &Api, text: &str) -> Result<bool, String> {
    Ok(api.get("/api/v1/targets", &[("state", "active")]).await?.1.contains(text))
}
