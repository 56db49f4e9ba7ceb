//! The fields of a test file of `promtool test rules`.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::yaml::{YamlDuration, items, number, or_default, texts};

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawFile {
    #[serde(default, deserialize_with = "items")]
    pub rule_files: Vec<String>,
    pub evaluation_interval: Option<YamlDuration>,
    #[serde(default, deserialize_with = "items")]
    pub group_eval_order: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    pub fuzzy_compare: bool,
    #[serde(default, deserialize_with = "items")]
    pub tests: Vec<RawTest>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawTest {
    #[serde(default, deserialize_with = "or_default")]
    pub name: String,
    pub interval: Option<YamlDuration>,
    /// Unix seconds, or RFC 3339.
    pub start_timestamp: Option<String>,
    #[serde(default, deserialize_with = "items")]
    pub input_series: Vec<RawSeries>,
    #[serde(default, deserialize_with = "items")]
    pub alert_rule_test: Vec<RawAlertTest>,
    #[serde(default, deserialize_with = "items")]
    pub promql_expr_test: Vec<RawExprTest>,
    #[serde(default, deserialize_with = "texts")]
    pub external_labels: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "or_default")]
    pub external_url: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawSeries {
    #[serde(default, deserialize_with = "or_default")]
    pub series: String,
    #[serde(default, deserialize_with = "or_default")]
    pub values: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawAlertTest {
    #[serde(default, deserialize_with = "or_default")]
    pub eval_time: YamlDuration,
    #[serde(default, deserialize_with = "or_default")]
    pub alertname: String,
    #[serde(default, deserialize_with = "items")]
    pub exp_alerts: Vec<RawAlert>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawAlert {
    #[serde(default, deserialize_with = "texts")]
    pub exp_labels: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "texts")]
    pub exp_annotations: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawExprTest {
    #[serde(default, deserialize_with = "or_default")]
    pub expr: String,
    #[serde(default, deserialize_with = "or_default")]
    pub eval_time: YamlDuration,
    #[serde(default, deserialize_with = "items")]
    pub exp_samples: Vec<RawSample>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawSample {
    #[serde(default, deserialize_with = "or_default")]
    pub labels: String,
    #[serde(default, deserialize_with = "number")]
    pub value: f64,
    #[serde(default, deserialize_with = "or_default")]
    pub histogram: String,
}
