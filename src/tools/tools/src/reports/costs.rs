//! `koios cluster costs`: what the series with each value of a label cost.

use clap::Args;
use indicatif::HumanBytes;
use serde_json::Value;

use super::{fetch, list, print, table};
use crate::ToolResult;
use crate::bucket::table::separated;
use crate::client::ClientArgs;

/// The fields of a value. All but the last have a figure of a week ago.
const FIELDS: [&str; 5] =
    ["series", "newSeriesPerHour", "samplesPerSecond", "estimatedBytesOfWeek", "estimatedBytes"];

#[derive(Args, Debug)]
pub struct CostsArgs {
    /// The label, such as team, job or __name__.
    #[arg(default_value = "job")]
    label: String,
    /// A node's HTTP address.
    #[arg(long, default_value = "http://127.0.0.1:9090")]
    url: String,
    /// Count only the series of this selector.
    #[arg(long = "match", value_name = "SELECTOR")]
    selector: Option<String>,
    /// Most values in the list, those with most series first. One row has the sums of the others.
    #[arg(long, default_value_t = 50, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Print CSV.
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    /// Print the data of the API as JSON.
    #[arg(long)]
    json: bool,
}

impl CostsArgs {
    pub(crate) async fn run(self, client: &ClientArgs) -> ToolResult {
        let mut params = vec![("label", self.label), ("limit", self.limit.to_string())];
        params.extend(self.selector.map(|selector| ("match[]", selector)));
        let data = fetch(client, &self.url, "/api/v1/cluster/costs", &params).await?;
        print(&match (self.json, self.csv) {
            (true, _) => data.to_string(),
            (_, true) => csv(&data),
            _ => text(&data),
        })
    }
}

fn name(entry: &Value) -> &str {
    match entry["value"].as_str() {
        None => "(others)",
        Some("") => "(none)",
        Some(value) => value,
    }
}

fn csv(data: &Value) -> String {
    let earlier = &FIELDS[..4];
    let header = ["value"].iter().chain(&FIELDS).map(|field| (*field).to_owned());
    let header = header.chain(earlier.iter().map(|field| format!("{field}WeekAgo"))).collect();
    let row = |entry: &Value| {
        // A spreadsheet would run such a text as a formula.
        let guard = if name(entry).starts_with(['=', '+', '-', '@', '\t', '\r']) { "'" } else { "" };
        let figures = FIELDS
            .iter()
            .map(|field| &entry[field])
            .chain(earlier.iter().map(|field| &entry["weekAgo"][field]));
        let figures = figures.map(|figure| figure.as_number().map(ToString::to_string).unwrap_or_default());
        [format!("{guard}{}", name(entry))].into_iter().chain(figures).collect()
    };
    let rows = [header].into_iter().chain(list(&data["values"]).map(row));
    rows.map(|row: Vec<String>| separated(&row, ',') + "\n").collect()
}

fn text(data: &Value) -> String {
    let row = |entry: &Value| {
        let [series, new, samples, week, bytes] = FIELDS.map(|field| {
            let now = entry[field].as_f64().unwrap_or_default();
            let figure = match field {
                "samplesPerSecond" => format!("{now:.2}"),
                _ if field.contains("Bytes") => HumanBytes(now as u64).to_string(),
                _ => now.to_string(),
            };
            match entry["weekAgo"][field].as_f64().filter(|before| *before > 0.0) {
                Some(before) => format!("{figure} ({:+.0}%)", (now / before - 1.0) * 100.0),
                None => figure,
            }
        });
        [name(entry).to_owned(), series, new, samples, week, bytes]
    };
    let header = ["VALUE", "SERIES", "NEW/HOUR", "SAMPLES/S", "LAST WEEK", "IN BLOCKS"];
    table(header, list(&data["values"]).map(row)) + "\nBytes are estimates. Changes are against a week ago."
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_stays_text_and_has_its_growth() {
        let data =
            serde_json::json!({ "values": [{ "value": "=a,b", "series": 30, "weekAgo": { "series": 20 } }] });
        assert_eq!(csv(&data).lines().nth(1), Some(r#""'=a,b",30,,,,,20,,,"#));
        assert!(text(&data).contains("30 (+50%)"), "{}", text(&data));
    }
}
