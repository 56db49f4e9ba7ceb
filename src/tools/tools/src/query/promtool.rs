//! Results as the text that `promtool query` prints.

use serde_json::Value;

use super::{items, labels_of, ms_of, samples_of, text_of};
use crate::output::printable;

/// `data` is that of a response.
pub(super) fn lines(data: &Value) -> Vec<String> {
    let at = |ms: i64| format!("@[{}]", ms as f64 / 1000.0);
    let sample = |(ms, value): (i64, &Value)| format!("{} {}", value_text(value), at(ms));
    let result = &data["result"];
    match text_of(&data["resultType"]) {
        "scalar" => vec![format!("scalar: {}", sample((ms_of(&result[0]), &result[1])))],
        "string" => vec![printable(text_of(&result[1]))],
        "" => items(data).iter().map(list_item).collect(),
        kind => {
            let between = if kind == "matrix" { "\n" } else { " " };
            let series = |series: &Value| {
                let samples = String::from_iter(
                    samples_of(series).into_iter().map(|s| between.to_owned() + &sample(s)),
                );
                format!("{} =>{samples}", labels_of(&series["metric"]))
            };
            items(result).iter().map(series).collect()
        }
    }
}

/// A value of a label, or a series with its name as a label.
fn list_item(item: &Value) -> String {
    item.as_str().map_or_else(
        || {
            let labels = labels_of(item);
            let pairs = labels
                .iter()
                .map(|(name, value)| format!("{}={}", printable(name), koios_model::format::go_quote(value)));
            format!("{{{}}}", Vec::from_iter(pairs).join(", "))
        },
        printable,
    )
}

/// A number, or count and sum of a histogram.
pub(super) fn value_text(value: &Value) -> String {
    let histogram = || format!("Count: {}, Sum: {}", text_of(&value["count"]), text_of(&value["sum"]));
    printable(&value.as_str().map_or_else(histogram, str::to_owned))
}
