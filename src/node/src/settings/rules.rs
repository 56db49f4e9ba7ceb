//! The flags for rules, with the names of Prometheus and of Thanos Ruler.

use std::path::PathBuf;

use clap::Args;
use koios_model::duration::parse_duration;
use koios_ruler::EXPRESSION;
use koios_rules::RuleOptions;

/// Flags for rules.
#[derive(Args, Clone, Debug)]
pub struct RuleArgs {
    /// Rule files in addition to rule_files. May be a pattern, and may be repeated.
    #[arg(long = "rule-file", value_name = "FILE")]
    pub rule_files: Vec<PathBuf>,
    /// Rules read only the data of this cluster, and no endpoints. The default if the cluster has data of its own.
    #[arg(long = "rules.own-cluster")]
    own_cluster: bool,
    /// Rules read all endpoints too, although the cluster has data of its own.
    #[arg(long = "rules.all-sites", conflicts_with = "own_cluster")]
    all_sites: bool,
    /// Interval of rule groups that state none. Default: global.evaluation_interval.
    #[arg(long = "eval-interval", value_name = "DURATION", value_parser = parse_duration)]
    pub eval_interval_ms: Option<i64>,
    /// Least time before an alert is sent to the Alertmanagers again.
    #[arg(long = "rules.alert.resend-delay", alias = "resend-delay", default_value = "1m", value_name = "DURATION", value_parser = parse_duration)]
    resend_ms: i64,
    /// Longest outage after which alerts continue their `for` period.
    #[arg(long = "rules.alert.for-outage-tolerance", alias = "for-outage-tolerance", default_value = "1h", value_name = "DURATION", value_parser = parse_duration)]
    outage_tolerance_ms: i64,
    /// Least time that an alert stays pending after an outage, if its `for` is at least as long.
    #[arg(long = "rules.alert.for-grace-period", alias = "for-grace-period", default_value = "10m", value_name = "DURATION", value_parser = parse_duration)]
    grace_ms: i64,
    /// Independent rules of one group that run at a time, with --enable-feature=concurrent-rule-eval.
    #[arg(long = "rules.max-concurrent-evals", default_value_t = 4, value_name = "N")]
    concurrent_evals: usize,
    /// Most series that one recording rule may write.
    #[arg(long = "rules.max-series", default_value_t = 500_000, value_name = "N")]
    rule_series_max: usize,
    /// Most alerts that one alerting rule may have.
    #[arg(long = "rules.max-alerts", default_value_t = 20_000, value_name = "N")]
    rule_alerts_max: usize,
    /// Start of the link in alerts. Default: --web.external-url, or the address of this node.
    #[arg(long = "alert.query-url", value_name = "URL")]
    alert_query_url: Option<String>,
    /// Rest of the link in alerts.
    #[arg(long = "alert.query-template", default_value = "/graph?g0.expr={{.Expr}}&g0.tab=1", value_name = "TEXT", value_parser = link_template)]
    alert_query_template: String,
}

fn link_template(text: &str) -> Result<String, String> {
    let text = text.replace("{{ .Expr", "{{.Expr").replace(".Expr }}", ".Expr}}");
    if text.replace(EXPRESSION, "").contains("{{") {
        Err(format!("only {EXPRESSION} is replaced in it"))
    } else {
        Ok(text)
    }
}

impl RuleArgs {
    /// Whether rules read all sites, if a flag says so.
    pub fn all_sites(&self) -> Option<bool> {
        (self.all_sites || self.own_cluster).then_some(self.all_sites)
    }

    /// The settings for a node that users reach at `url`.
    pub fn options(&self, url: &str, is_concurrent: bool) -> RuleOptions {
        RuleOptions {
            external_url: url.to_owned(),
            resend_ms: self.resend_ms,
            outage_tolerance_ms: self.outage_tolerance_ms,
            grace_ms: self.grace_ms,
            series_max: self.rule_series_max,
            alerts_max: self.rule_alerts_max,
            concurrency: if is_concurrent { self.concurrent_evals } else { 1 },
            ..RuleOptions::default()
        }
    }

    /// The link in alerts, with `EXPRESSION` in it.
    pub fn generator_url(&self, url: &str) -> String {
        let start = self.alert_query_url.as_deref().filter(|u| !u.is_empty()).unwrap_or(url);
        format!("{}{}", start.trim_end_matches('/'), self.alert_query_template)
    }
}
