//! The fields of a test file of `promtool test rules`.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::yaml::YamlDuration;

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RawFile {
    pub rule_files: Vec<String>,
    pub evaluation_interval: Option<YamlDuration>,
    pub group_eval_order: Vec<String>,
    pub fuzzy_compare: bool,
    pub tests: Vec<RawTest>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RawTest {
    pub name: String,
    pub interval: Option<YamlDuration>,
    /// Unix seconds, or RFC 3339.
    pub start_timestamp: Option<String>,
    pub input_series: Vec<RawSeries>,
    pub alert_rule_test: Vec<RawAlertTest>,
    pub promql_expr_test: Vec<RawExprTest>,
    pub external_labels: BTreeMap<String, String>,
    pub external_url: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RawSeries {
    pub series: String,
    pub values: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RawAlertTest {
    pub eval_time: YamlDuration,
    pub alertname: String,
    pub exp_alerts: Vec<RawAlert>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RawAlert {
    pub exp_labels: BTreeMap<String, String>,
    pub exp_annotations: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RawExprTest {
    pub expr: String,
    pub eval_time: YamlDuration,
    pub exp_samples: Vec<RawSample>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RawSample {
    pub labels: String,
    pub value: f64,
    pub histogram: String,
}
