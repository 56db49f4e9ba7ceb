//! `koios cluster unused-metrics`: the metrics that nothing has read, their cost, and the rule that drops them.

use clap::Args;
use serde_json::Value;

use super::{duration, fetch, list, print, table};
use crate::ToolResult;
use crate::client::ClientArgs;

#[derive(Args, Debug)]
pub struct UnusedMetricsArgs {
    /// A node's HTTP address.
    #[arg(long, default_value = "http://127.0.0.1:9090")]
    url: String,
    /// How long nothing must have read a metric.
    #[arg(long, default_value = "30d", value_name = "DURATION")]
    unused_for: String,
    /// A selector from the output that does not count as a use. May be repeated.
    #[arg(long, value_name = "SELECTOR")]
    ignore_selector: Vec<String>,
    /// Most metrics in the list and in the relabel rule, those with most series first; 0 for all.
    #[arg(long, default_value_t = 50, value_name = "N")]
    limit: usize,
    /// Print only the relabel rule.
    #[arg(long, conflicts_with = "json")]
    relabel: bool,
    /// Print the data of the API as JSON.
    #[arg(long)]
    json: bool,
}

impl UnusedMetricsArgs {
    pub(crate) async fn run(self, client: &ClientArgs) -> ToolResult {
        let mut params = vec![("unused_for", self.unused_for), ("limit", self.limit.to_string())];
        params.extend(self.ignore_selector.into_iter().map(|selector| ("ignore_selector[]", selector)));
        let data = fetch(client, &self.url, "/api/v1/cluster/unused-metrics", &params).await?;
        print(&match (self.json, self.relabel) {
            (true, _) => data.to_string(),
            (_, true) => string(&data["relabelConfigs"]),
            _ => text(&data),
        })
    }
}

fn string(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Series, samples a second and bytes a day.
fn cost(of: &Value) -> [String; 3] {
    let [samples, bytes] = ["samplesPerSecond", "bytesPerDay"].map(|field| of[field].as_f64().unwrap_or(0.0));
    [of["series"].to_string(), format!("{samples:.2}"), indicatif::HumanBytes(bytes as u64).to_string()]
}

fn text(data: &Value) -> String {
    let (unused, [series, samples, bytes]) = (&data["unused"], cost(&data["unused"]));
    let mut text = format!(
        "Metrics not read for {}: {}, with {series} series, {samples} samples a second and {bytes} a day\n",
        duration(&data["unusedForSeconds"]),
        unused["count"]
    );
    let metric = |metric: &Value| {
        let [series, samples, bytes] = cost(metric);
        let jobs = Vec::from_iter(list(&metric["jobs"]).map(string)).join(",");
        let source = if metric["recorded"] == true { "a recording rule".to_owned() } else { jobs };
        [string(&metric["name"]), series, samples, bytes, source]
    };
    let shown = list(&unused["metrics"]).count() as u64;
    if shown > 0 {
        text += "\n";
        text += &table(
            ["METRIC", "SERIES", "SAMPLES/S", "PER DAY", "FROM"],
            list(&unused["metrics"]).map(metric),
        );
    }
    if let Some(more) = unused["count"].as_u64().filter(|count| *count > shown) {
        text += &format!("and {} more; --limit=0 lists all\n", more - shown);
    }
    if list(&data["selectors"]).next().is_some() {
        let selector = |s: &Value| {
            let reader = string(&s["reader"]) + if s["ignored"] == true { " (ignored)" } else { "" };
            [s["metrics"].to_string(), reader, string(&s["lastUsed"]), string(&s["selector"])]
        };
        text += &format!(
            "\nNot listed, because a selector without a fixed name reads them: {}. See --ignore-selector\n{}",
            data["matched"]["count"],
            table(["METRICS", "READ BY", "LAST USED", "SELECTOR"], list(&data["selectors"]).map(selector))
        );
    }
    format!("{text}\n{}", string(&data["relabelConfigs"]))
}
