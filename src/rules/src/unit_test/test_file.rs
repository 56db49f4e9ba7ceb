//! The fields of a test file of `promtool test rules`.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::yaml::{YamlDuration, or_default, texts};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawFile {
    #[serde(default, deserialize_with = "or_default")]
    pub rule_files: Vec<String>,
    pub evaluation_interval: Option<YamlDuration>,
    #[serde(default, deserialize_with = "or_default")]
    pub group_eval_order: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    pub fuzzy_compare: bool,
    #[serde(default, deserialize_with = "or_default")]
    pub tests: Vec<RawTest>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawTest {
    #[serde(default, deserialize_with = "or_default")]
    pub name: String,
    pub interval: Option<YamlDuration>,
    pub start_timestamp: Option<RawTime>,
    #[serde(default, deserialize_with = "or_default")]
    pub input_series: Vec<RawSeries>,
    #[serde(default, deserialize_with = "or_default")]
    pub alert_rule_test: Vec<RawAlertTest>,
    #[serde(default, deserialize_with = "or_default")]
    pub promql_expr_test: Vec<RawExprTest>,
    #[serde(default, deserialize_with = "texts")]
    pub external_labels: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "or_default")]
    pub external_url: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawSeries {
    pub series: String,
    pub values: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawAlertTest {
    #[serde(default, deserialize_with = "or_default")]
    pub eval_time: YamlDuration,
    pub alertname: String,
    #[serde(default, deserialize_with = "or_default")]
    pub exp_alerts: Vec<RawAlert>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawAlert {
    #[serde(default, deserialize_with = "texts")]
    pub exp_labels: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "texts")]
    pub exp_annotations: BTreeMap<String, String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawExprTest {
    pub expr: String,
    #[serde(default, deserialize_with = "or_default")]
    pub eval_time: YamlDuration,
    #[serde(default, deserialize_with = "or_default")]
    pub exp_samples: Vec<RawSample>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawSample {
    #[serde(default, deserialize_with = "or_default")]
    pub labels: String,
    #[serde(default, deserialize_with = "or_default")]
    pub value: f64,
    #[serde(default, deserialize_with = "or_default")]
    pub histogram: String,
}

/// Seconds since the epoch, or RFC 3339.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum RawTime {
    Number(f64),
    Text(String),
}
