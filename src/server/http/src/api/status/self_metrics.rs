//! `/api/v1/status/self_metrics`: the metrics of this node as `io.prometheus.client.MetricFamily` in ProtoJSON.
//!
//! Reads the text of `/metrics`, in which each family begins with HELP and TYPE and the lines of a metric are adjacent.

use actix_web::{HttpResponse, web};
use koios_model::Regexp;
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Answers GET.
///
/// # Errors
/// `bad_data` if `metric_name_pattern` is not a regular expression.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let pattern = Regexp::new(params.first("metric_name_pattern").unwrap_or(".*"))
        .map_err(|e| ApiError::bad_data(format!("invalid metric_name_pattern: {e}")))?;
    Ok(success(&families(&state.node.metrics(), &pattern).to_string(), ResponseNotes::default()))
}

fn families(text: &str, pattern: &Regexp) -> Value {
    format!("\n{text}").split("\n# HELP ").filter_map(|lines| family(lines, pattern)).collect()
}

fn family(text: &str, pattern: &Regexp) -> Option<Value> {
    let mut lines = text.lines();
    let (name, help) = lines.next()?.split_once(' ').filter(|(name, _)| pattern.is_match(name))?;
    let kind = lines.next()?.rsplit(' ').next()?;
    let (mut metrics, mut fields, mut parts) = (Vec::new(), json!({}), Vec::new());
    for line in lines {
        let (series, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
        let (suffix, labels) = series.split_at(series.find('{').unwrap_or(series.len()));
        let mut labels = koios_promql::parse_selector(&format!("m{labels}")).ok()?;
        labels.retain(|label| label.name != koios_model::METRIC_NAME);
        // ProtoJSON writes 64-bit integers as strings.
        let count = value.parse::<f64>().ok()?.to_string();
        match (kind, suffix) {
            // Client libraries leave the last bucket out, because it equals the count.
            (_, "_bucket") if labels.last()?.value == "+Inf" => {}
            (_, "_bucket") => {
                parts.push(json!({ "cumulativeCount": count, "upperBound": double(&labels.last()?.value) }))
            }
            ("summary", "") => {
                parts.push(json!({ "quantile": double(&labels.last()?.value), "value": double(value) }))
            }
            (_, "_sum") => fields["sampleSum"] = double(value),
            _ => {
                match suffix {
                    "_count" => fields["sampleCount"] = count.into(),
                    _ => fields["value"] = double(value),
                }
                if !parts.is_empty() {
                    fields[if kind == "summary" { "quantile" } else { "bucket" }] =
                        std::mem::take(&mut parts).into();
                }
                let mut metric = json!({ kind: fields.take() });
                if !labels.is_empty() {
                    labels.sort_by(|a, b| a.name.cmp(&b.name));
                    metric["label"] =
                        labels.iter().map(|l| json!({ "name": l.name, "value": l.value })).collect();
                }
                metrics.push(metric);
            }
        }
    }
    (!metrics.is_empty())
        .then(|| json!({ "name": name, "help": help, "type": kind.to_uppercase(), "metric": metrics }))
}

fn double(text: &str) -> Value {
    match text {
        "+Inf" => "Infinity".into(),
        "-Inf" => "-Infinity".into(),
        "NaN" => text.into(),
        _ => text.parse::<f64>().ok().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_have_the_fields_of_their_type() {
        let registry = koios_telemetry::Registry::new();
        registry.gauge("g", "A gauge.").set(f64::INFINITY);
        registry.gauge("g2", "Not asked for.").set(1.0);
        registry.histogram_vec("h", "A histogram.", &["l"], &[1.0]).with(&["a \"b\"\n}"]).observe(0.5);
        let text = registry.render_text()
            + "# HELP s A summary.\n# TYPE s summary\ns{quantile=\"0.5\"} NaN\ns_sum 3\ns_count 1e+06\n";
        let found = families(&text, &Regexp::new("g|h|s").unwrap());
        let gauge = json!([{ "gauge": { "value": "Infinity" } }]);
        assert_eq!(found[0], json!({ "name": "g", "help": "A gauge.", "type": "GAUGE", "metric": gauge }));
        let bucket = json!([{ "cumulativeCount": "1", "upperBound": 1.0 }]);
        assert_eq!(
            found[1]["metric"][0]["histogram"],
            json!({ "sampleCount": "1", "sampleSum": 0.5, "bucket": bucket })
        );
        assert_eq!(found[1]["metric"][0]["label"], json!([{ "name": "l", "value": "a \"b\"\n}" }]));
        let quantile = json!([{ "quantile": 0.5, "value": "NaN" }]);
        assert_eq!(
            found[2]["metric"][0]["summary"],
            json!({ "sampleCount": "1000000", "sampleSum": 3.0, "quantile": quantile })
        );
    }
}
