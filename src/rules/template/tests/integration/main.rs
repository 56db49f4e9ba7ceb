//! Tests of templates through the crate's interface, and the data that they share.

mod comparison;
mod limits;
mod newer_features;

use koios_model::Labels;
use koios_template::{AlertData, ConsoleData, Environment, Sample, SampleValue, Template, TemplateError};

const EXTERNAL_URL: &str = "http://monitor.example:9090/prefix";
const ENVIRONMENT: Environment =
    Environment { time_ms: 1_700_000_000_500, external_url: EXTERNAL_URL, query: &query };

/// Answers as Prometheus does with the series of `comparison`.
fn query(expression: &str) -> Result<Vec<Sample>, TemplateError> {
    let disk = |device, value| Sample {
        labels: Labels::from_pairs([("__name__", "disk"), ("device", device)]),
        value: SampleValue::Float(value),
    };
    match expression {
        "sort(disk)" => Ok(vec![disk("c", 1.0), disk("a", 2.5), disk("b", 3e6)]),
        "vector(2)" => Ok(vec![Sample { labels: Labels::empty(), value: SampleValue::Float(2.0) }]),
        "failing" => Err("no quorum".into()),
        _ => Ok(Vec::new()),
    }
}

fn alert_with(name: &str, text: &str, value: SampleValue) -> Result<String, TemplateError> {
    let labels =
        &Labels::from_pairs([("__name__", "load"), ("instance", "db1.example.org:9100"), ("job", "nöde")]);
    let external_labels = &Labels::from_pairs([("site", "north")]);
    let data = AlertData { labels, value, external_labels, external_url: EXTERNAL_URL };
    Template::parse_alert(&format!("__alert_{name}"), text)?.expand_alert(&data, &ENVIRONMENT)
}

fn alert(name: &str, text: &str) -> Result<String, TemplateError> {
    alert_with(name, text, SampleValue::Float(1234.5678))
}

const LIBRARY: &str = r#"{{define "bold"}}<b>{{.}}</b>{{end}}{{define "plain"}}{{.}}{{end}}"#;
const PARAMS: [(&str, &str); 5] =
    [("x", "a<b> & \"c\" 'd' +/\\é=%20"), ("js", "javascript:go()"), ("n", "1"), ("n", "2"), ("word", "red")];

fn console(path: &str, text: &str) -> Result<String, TemplateError> {
    let params = &PARAMS.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let data = ConsoleData { path, params, external_labels: &Labels::empty() };
    Template::parse_console(&format!("__console_/{path}"), text, &[("a.lib".to_owned(), LIBRARY.to_owned())])?
        .expand_console(&data, &ENVIRONMENT)
}

/// One template per line; `⏎` stands for a line break.
fn cases(file: &str) -> Vec<String> {
    file.lines().map(|line| line.replace('⏎', "\n")).collect()
}
