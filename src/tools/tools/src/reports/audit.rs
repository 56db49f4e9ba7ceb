//! `koios cluster audit`: who has changed data or settings, and who was refused.

use clap::Args;
use koios_model::timestamp::rfc3339;
use serde_json::Value;

use super::{fetch, list, print, table};
use crate::client::ClientArgs;
use crate::output::printable;
use crate::{ToolResult, times};

#[derive(Args, Debug)]
pub struct AuditArgs {
    /// Only entries with all of these words, such as the name of a user or of a metric.
    words: Vec<String>,
    /// A node's HTTP address.
    #[arg(long, default_value = "http://127.0.0.1:9090")]
    url: String,
    /// Only this action, such as delete or reload.
    #[arg(long)]
    action: Option<String>,
    /// Only this result.
    #[arg(long, value_parser = ["done", "failed", "refused", "unfinished"])]
    result: Option<String>,
    /// Only entries after this time, such as 7d for a week ago.
    #[arg(long, value_parser = times::time, allow_hyphen_values = true)]
    start: Option<i64>,
    /// Only entries before this time.
    #[arg(long, value_parser = times::time, allow_hyphen_values = true)]
    end: Option<i64>,
    /// Number of entries; the newest count.
    #[arg(long, default_value_t = 50)]
    limit: usize,
    /// Print all fields as JSON.
    #[arg(long)]
    json: bool,
}

impl AuditArgs {
    pub(crate) async fn run(self, client: &ClientArgs) -> ToolResult {
        let given = [
            ("words", Some(self.words.join(" "))),
            ("action", self.action),
            ("result", self.result),
            ("start", self.start.map(times::api_time)),
            ("end", self.end.map(times::api_time)),
            ("limit", Some(self.limit.to_string())),
        ];
        let params = Vec::from_iter(given.into_iter().filter_map(|(name, value)| Some((name, value?))));
        let data = fetch(client, &self.url, "/api/v1/cluster/audit", &params).await?;
        print(&if self.json { format!("{data:#}") } else { text(&data) })
    }
}

fn row(entry: &Value) -> [String; 7] {
    let field = |name: &str| printable(entry[name].as_str().unwrap_or_default());
    let labelled =
        |label: &str, name: &str| Some(field(name)).filter(|t| !t.is_empty()).map(|t| format!("{label}{t}"));
    let at = entry["at"].as_i64().unwrap_or(0);
    let address = labelled(" at ", "address").filter(|_| entry["address"] != entry["who"]);
    let count = entry["count"].as_u64().filter(|count| *count > 1).map(|count| format!(" {count} times"));
    let details = [
        labelled("", "what"),
        labelled("tenant ", "tenant"),
        labelled("change ", "change"),
        labelled("", "why"),
    ];
    [
        rfc3339(at - at % 1000),
        field("node"),
        field("who") + &address.unwrap_or_default(),
        field("action"),
        field("result") + &count.unwrap_or_default(),
        entry["series"].as_u64().map_or_else(|| "-".to_owned(), |series| series.to_string()),
        Vec::from_iter(details.into_iter().flatten()).join("; "),
    ]
}

/// The newest entry is last, where a terminal shows it.
fn text(data: &Value) -> String {
    let rows = Vec::from_iter(list(&data["entries"]).map(row));
    let older = data["total"].as_u64().unwrap_or(0).saturating_sub(rows.len() as u64);
    if rows.is_empty() {
        return "No entry matches".to_owned();
    }
    let shown = table(["TIME", "NODE", "WHO", "ACTION", "RESULT", "SERIES", "WHAT"], rows.into_iter().rev());
    if older == 0 { shown } else { format!("{shown}Older entries: {older}. Raise --limit to see them") }
}
