//! Reads the response of `/api/v1/query`, for rules that another server evaluates. Pure.

use std::collections::BTreeMap;

use koios_model::Labels;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{RuleAnswer, RuleFailure, float_sample};

/// Most characters of a text of the server that are kept.
const TEXT_CHARS_MAX: usize = 1000;

/// All but the result, whose form depends on its type.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Envelope {
    status: String,
    error_type: Option<String>,
    error: Option<String>,
    warnings: Option<Vec<String>>,
    data: Option<ResultType>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ResultType {
    result_type: String,
}

#[derive(Deserialize)]
struct Response<T> {
    data: Data<T>,
}

#[derive(Deserialize)]
struct Data<T> {
    result: T,
}

/// Time and value.
type Point = (IgnoredAny, String);

#[derive(Deserialize)]
struct Element {
    metric: BTreeMap<String, String>,
    /// A native histogram has another field instead.
    value: Option<Point>,
}

fn unreadable(why: impl std::fmt::Display) -> RuleFailure {
    RuleFailure::Unavailable(format!("the response is not that of a query API: {:.200}", why.to_string()))
}

fn result<T: for<'a> Deserialize<'a>>(body: &[u8]) -> Result<T, RuleFailure> {
    serde_json::from_slice(body).map(|response: Response<T>| response.data.result).map_err(unreadable)
}

/// The result of an instant query at `t_ms`. Warnings other than those of PromQL say that data may be missing.
///
/// # Errors
/// `Invalid` if the server refuses the expression, or if a rule cannot use the result.
pub fn read_query_response(body: &[u8], t_ms: i64) -> Result<RuleAnswer, RuleFailure> {
    let envelope: Envelope = serde_json::from_slice(body).map_err(unreadable)?;
    let short = |text: &str| text.chars().take(TEXT_CHARS_MAX).collect::<String>();
    if envelope.status != "success" {
        let why = short(envelope.error.as_deref().unwrap_or("no error message"));
        // Thanos reports a store that is missing as an error of execution, so only `bad_data` is certain to stay.
        let is_final = envelope.error_type.as_deref() == Some("bad_data");
        return Err(if is_final { RuleFailure::Invalid(why) } else { RuleFailure::Unavailable(why) });
    }
    let sample =
        |labels, (_, value): Point| Ok(float_sample(labels, t_ms, value.parse().map_err(unreadable)?));
    let element = |Element { metric, value }| {
        let why = "the result has native histograms, which JSON does not carry exactly. Use --endpoint or --join \
                   instead of --query";
        sample(Labels::from_pairs(metric), value.ok_or_else(|| RuleFailure::Invalid(why.to_owned()))?)
    };
    let samples = match envelope.data.ok_or_else(|| unreadable("it has no data"))?.result_type.as_str() {
        "scalar" => vec![sample(Labels::empty(), result(body)?)?],
        "vector" => result::<Option<Vec<Element>>>(body)?
            .into_iter()
            .flatten()
            .map(element)
            .collect::<Result<_, _>>()?,
        _ => return Err(RuleFailure::Invalid("rule result is not a vector or scalar".to_owned())),
    };
    let warning = envelope.warnings.into_iter().flatten().find(|text| !text.starts_with("PromQL "));
    Ok(RuleAnswer { samples, warning: warning.as_deref().map(short), ..RuleAnswer::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::float_value;

    fn read(kind: &str, result: &str) -> Result<Vec<String>, RuleFailure> {
        let body = format!(r#"{{"status":"success","data":{{"result":{result},"resultType":"{kind}"}}}}"#);
        let samples = read_query_response(body.as_bytes(), 7)?.samples;
        Ok(samples.iter().map(|s| format!("{} {} {}", s.labels, float_value(s), s.t_ms)).collect())
    }

    #[test]
    fn vectors_and_scalars_are_read() {
        let two = r#"[{"metric":{"a":"b"},"value":[1.5,"+Inf"]},{"metric":{},"value":[1,"NaN"]}]"#;
        assert_eq!(read("vector", two).unwrap(), [r#"{a="b"} inf 7"#, "{} NaN 7"]);
        assert_eq!(read("scalar", r#"[1,"2e3"]"#).unwrap(), ["{} 2000 7"]);
        assert_eq!(read("vector", "null"), Ok(Vec::new()));
    }

    #[test]
    fn only_a_clear_refusal_is_final() {
        assert!(matches!(read("matrix", "[]"), Err(RuleFailure::Invalid(_))));
        assert!(matches!(
            read("vector", r#"[{"metric":{},"histogram":[1,{}]}]"#),
            Err(RuleFailure::Invalid(_))
        ));
        let refusal = br#"{"status":"error","errorType":"bad_data","error":"no"}"#;
        assert_eq!(read_query_response(refusal, 0).unwrap_err(), RuleFailure::Invalid("no".into()));
        for body in ["", "<html>", r#"{"status":"success"}"#, r#"{"status":"error","errorType":"execution"}"#]
        {
            assert!(
                matches!(read_query_response(body.as_bytes(), 0), Err(RuleFailure::Unavailable(_))),
                "{body}"
            );
        }
    }

    #[test]
    fn warnings_of_promql_are_no_sign_of_missing_data() {
        let body = br#"{"status":"success","data":{"resultType":"vector","result":[]},
            "warnings":["PromQL info: not a counter","a store is down"]}"#;
        assert_eq!(read_query_response(body, 0).unwrap().warning.as_deref(), Some("a store is down"));
    }
}
