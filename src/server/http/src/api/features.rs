//! `/api/v1/features`: what this node can do, by category, as Prometheus lists it.

use actix_web::{HttpResponse, web};
use koios_promql::syntax::functions::FUNCTIONS;
use serde_json::{Map, Value, json};

use crate::api_state::ApiState;
use crate::codec::response::{ResponseNotes, success};

const KEYWORDS: [&str; 18] = [
    "anchored",
    "at_modifier",
    "bool",
    "by",
    "duration_expr",
    "fill",
    "fill_left",
    "fill_right",
    "group_left",
    "group_right",
    "ignoring",
    "negative_offset",
    "offset",
    "on",
    "per_query_lookback_delta",
    "smoothed",
    "subqueries",
    "without",
];
const OPERATORS: [&str; 35] = [
    "@",
    "!=",
    "!~",
    "%",
    "*",
    "+",
    "-",
    "/",
    "<",
    "<=",
    "==",
    "=~",
    ">",
    ">=",
    "^",
    "and",
    "atan2",
    "avg",
    "bottomk",
    "count",
    "count_values",
    "group",
    "limit_ratio",
    "limitk",
    "max",
    "min",
    "or",
    "quantile",
    "stddev",
    "stdvar",
    "sum",
    "topk",
    "unless",
    "</",
    ">/",
];

/// Category, and the features that every node has. Those that none can have are left out.
const FIXED: [(&str, &str); 6] = [
    (
        "api",
        "exclude_alerts label_values_match openapi_3.1 openapi_3.2 query_stats query_warnings search \
         search_fuzz_alg_jarowinkler search_fuzz_alg_subsequence time_range_labels time_range_series",
    ),
    ("prometheus", "server_mode"),
    ("rules", "keep_firing_for query_offset"),
    ("scrape", "extra_scrape_metrics"),
    ("tsdb", "exemplar_storage native_histograms xor2_encoding"),
    ("ui", "ui_v3"),
];

fn enabled<'a>(names: impl IntoIterator<Item = &'a str>) -> Value {
    Value::Object(names.into_iter().map(|n| (n.to_owned(), Value::Bool(true))).collect::<Map<_, _>>())
}

/// Answers GET.
pub async fn handle(state: web::Data<ApiState>) -> HttpResponse {
    let mut data = json!({
        "api": { "admin": state.admin, "lifecycle": state.lifecycle, "remote_write_receiver": state.receiver.is_some() },
        "templating_functions": enabled(koios_template::function_names()),
        "promql": enabled(KEYWORDS),
        "promql_functions": enabled(FUNCTIONS.iter().map(|f| f.name)),
        "promql_operators": enabled(OPERATORS),
    });
    data["api"]["otlp_write_receiver"] = state.otlp.is_some().into();
    for (category, present) in FIXED {
        present.split_whitespace().for_each(|name| data[category][name] = true.into());
    }
    for &(category, name, is_on) in &state.pages.features {
        data[category][name] = is_on.into();
    }
    success(&data.to_string(), ResponseNotes::default())
}
