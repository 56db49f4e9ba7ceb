//! Targets for text: exposition formats, PromQL, templates and rule files.

use koios_model::Labels;
use koios_promql::{QueryParams, QueryPlan};
use koios_scrape::parse::{ExpositionFormat, ParseOptions, ParsedSample, labels_of_series, parse};
use koios_template::{AlertData, Environment, Sample, SampleValue, Template};

pub fn bytes(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

pub fn exposition_seeds() -> Vec<Vec<u8>> {
    bytes(&[
        "# HELP a x\\n\n# TYPE a summary\na{quantile=\"0.5\",b=\"\\\"\"} 1e3 17\n{\"c.d\",e=\"é\"} NaN\n",
        "# TYPE h histogram\n# UNIT h \nh_bucket{le=\"1\"} 1 # {id=\"x\"} 0.5 1.5\nh_bucket{le=\"+Inf\"} 2\nh_sum 3\nh_count 2\nh_created 1.5\n# EOF\n",
    ])
}

pub fn exposition(input: &[u8]) -> bool {
    scrape(ExpositionFormat::Text, input) | scrape(ExpositionFormat::OpenMetrics, input)
}

/// Parses with all options off and with all on.
pub fn scrape(format: ExpositionFormat, input: &[u8]) -> bool {
    let mut sink = |s: ParsedSample<'_>| {
        let _ = labels_of_series(s.series, s.kind);
    };
    let options = |on| ParseOptions { native: on, convert_classic: on, classic: on, start_timestamps: on };
    [false, true].map(|on| parse(format, input, options(on), &mut sink).is_ok()) == [true; 2]
}

pub fn query_response_seeds() -> Vec<Vec<u8>> {
    let data =
        [r#""vector","result":[{"metric":{"a":"b"},"value":[1.5,"NaN"]}]"#, r#""scalar","result":[1,"2"]"#];
    data.map(|data| {
        format!(r#"{{"status":"success","data":{{"resultType":{data}}},"warnings":["w"]}}"#).into()
    })
    .into()
}

pub fn query_response(input: &[u8]) -> bool {
    koios_rules::backend::query_response::read_query_response(input, 0).is_ok()
}

pub fn promql_seeds() -> Vec<Vec<u8>> {
    bytes(&[
        r#"sum by (a, "b.c") (rate(x{d=~"(?i)e|[f-h]+\\d{2}",i!="\u00e9"}[5m] offset -1h)) / on (a) group_left (j) y"#,
        "max_over_time((-x @ 100 ^ 0x1f > bool 1e3)[1h:1m] @ end()) unless topk(3, y offset (2 * 1m)) # z",
        "label_replace(histogram_quantile(0.9, increase(h[1d2h] anchored)), 'a', `$1`, 'b', '(.*)')",
    ])
}

pub fn promql(input: &[u8]) -> bool {
    let Ok(expr) = koios_promql::parse(&String::from_utf8_lossy(input)) else { return false };
    let _ = (expr.to_string(), koios_promql::prettify(&expr), koios_promql::expr_to_json(&expr));
    QueryPlan::new(&expr, &QueryParams::range(1_700_000_000_000, 1_700_000_060_000, 1000)).is_ok()
}

pub fn template_seeds() -> Vec<Vec<u8>> {
    bytes(&[
        r#"{{ printf "%-8.2f %q %x %[1]e" $value $labels.a 255 }} {{ 1e9 | humanizeDuration }} {{ humanize1024 "12" }}"#,
        r#"{{ define "t" }}{{ .arg0 }}{{ end }}{{ range $i, $s := query "x" }}{{ if gt $i 0 }}{{ break }}{{ else -}} {{ template "t" args $s }}{{ end }}{{ end }}"#,
        r#"{{/* c */}}{{ (toTime 17).Format "2006-01-02 15:04" }}{{ slice "abc" 1 2 | reReplaceAll `(b)` "$1\n" | title }}{{ 'x' }}"#,
    ])
}

pub fn template(input: &[u8]) -> bool {
    let (labels, value) = (Labels::from_pairs([("a", "é")]), || SampleValue::Float(1.5));
    let query = |_: &str| Ok(vec![Sample { labels: labels.clone(), value: value() }]);
    let data = AlertData { labels: &labels, value: value(), external_labels: &labels, external_url: "" };
    let parsed = Template::parse_alert("__alert_A", &String::from_utf8_lossy(input));
    parsed
        .and_then(|t| t.expand_alert(&data, &Environment { time_ms: 0, external_url: "", query: &query }))
        .is_ok()
}

pub fn rule_file_seeds() -> Vec<Vec<u8>> {
    bytes(&[
        "groups:\n- name: g\n  interval: 1m\n  limit: 3\n  labels: &l {a: b}\n  rules:\n  - {record: r, expr: up}\n  \
             - alert: A\n    expr: |\n      r > 0\n    for: 5m\n    annotations: {<<: *l, c: '{{ $value }}'}\n",
    ])
}

pub fn rule_file(input: &[u8]) -> bool {
    koios_model::decode_text(input.to_vec()).is_ok_and(|text| koios_rules::read_rules("f", &text).is_ok())
}
