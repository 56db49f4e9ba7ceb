//! Queries that the benchmark sends to all servers over HTTP.
//!
//! Each query goes to one server after the other, in several rounds, so that other load on the machine
//! affects all of them. The median counts. An empty result or an error is not timed: from Koios it ends the
//! run, and for another server the cell stays empty.

use std::time::Duration;

use koios_model::Clock;
use serde_json::Value;

use crate::ToolResult;

/// Scrapes within a query window.
const SCRAPES: u64 = 4;
/// Rounds per query.
const ROUNDS: usize = 15;
/// Time limit per query. At least one round is measured.
const BUDGET_NS: u64 = 2_500_000_000;
const TIMEOUT: Duration = Duration::from_secs(120);

/// A query. `range` selects a range query with a step of 1 s. `WINDOW` in the expression stands for the
/// duration of some scrapes.
pub struct BenchQuery {
    pub expr: &'static str,
    pub range: bool,
}

/// Instant and range queries, over the series of one container up to all series.
pub const QUERIES: [BenchQuery; 7] = [
    BenchQuery { expr: "sum(container_8_memory_bytes)", range: false },
    BenchQuery { expr: "count by (__name__) ({__name__=~\"container_.+\"})", range: false },
    BenchQuery { expr: "container_8_memory_bytes / on (pod) container_0_limit_bytes", range: false },
    BenchQuery { expr: "{node=\"node-0\",container=\"service-3\"}", range: true },
    BenchQuery { expr: "sum by (namespace) (rate(container_7_seconds_total[WINDOW]))", range: true },
    BenchQuery { expr: "topk(5, max_over_time(container_9_load[WINDOW]))", range: true },
    BenchQuery { expr: "sum by (namespace) ({__name__=~\".+_events_total\"})", range: true },
];

impl BenchQuery {
    /// The expression for a scrape interval of `interval` seconds.
    pub(super) fn text(&self, interval: u64) -> String {
        self.expr.replace("WINDOW", &format!("{}s", (interval * SCRAPES).max(10)))
    }
}

/// A query as sent to all servers, with its time range in milliseconds.
pub struct QueryRound {
    pub expr: String,
    pub range: bool,
    pub span: (i64, i64),
}

/// Sends one query to every address in turn. Returns the median milliseconds of each, or NaN if there was no
/// result.
///
/// # Errors
/// If the first address (Koios) returns no result.
pub(super) async fn measure_query(
    clock: &dyn Clock,
    client: &reqwest::Client,
    bases: &[String],
    round: &QueryRound,
) -> ToolResult<Vec<f64>> {
    let mut took: Vec<Vec<u64>> = vec![Vec::new(); bases.len()];
    let mut silent = vec![false; bases.len()];
    for (i, base) in bases.iter().enumerate() {
        match whole(client, base, round).await {
            Ok(()) => {}
            Err(why) if i == 0 => return Err(why),
            Err(why) => {
                eprintln!("koios bench: {why}");
                silent[i] = true;
            }
        }
    }
    let begin = clock.mono_ns();
    for n in 0..ROUNDS {
        if n > 0 && clock.mono_ns() - begin > BUDGET_NS {
            break;
        }
        for (i, base) in bases.iter().enumerate().filter(|(i, _)| !silent[*i]) {
            let start = clock.mono_ns();
            fetch(client, base, round).await?;
            took[i].push(clock.mono_ns() - start);
        }
    }
    Ok(took.into_iter().map(|times| median(times) / 1e6).collect())
}

/// Checks that the result is complete and not empty.
async fn whole(client: &reqwest::Client, base: &str, round: &QueryRound) -> ToolResult {
    let body = fetch(client, base, round).await?;
    let json: Value = serde_json::from_slice(&body).map_err(|e| format!("{base}: {e}"))?;
    let answered = json["data"]["result"].as_array().is_some_and(|r| !r.is_empty());
    if answered && json.get("warnings").is_none() {
        return Ok(());
    }
    let start = String::from_utf8_lossy(&body).chars().take(300).collect::<String>();
    Err(format!("{base} returned an incomplete result for {}: {start}", round.expr).into())
}

async fn fetch(client: &reqwest::Client, base: &str, round: &QueryRound) -> ToolResult<Vec<u8>> {
    let (start, end) = round.span;
    let seconds = |ms: i64| format!("{}.{:03}", ms / 1000, ms % 1000);
    let (start, end) = (seconds(start), seconds(end));
    let mut params = vec![("query", round.expr.as_str())];
    let path = if round.range {
        params.extend([("start", start.as_str()), ("end", end.as_str()), ("step", "1")]);
        "query_range"
    } else {
        params.push(("time", end.as_str()));
        "query"
    };
    let url = reqwest::Url::parse_with_params(&format!("{base}/api/v1/{path}"), &params)?;
    let request = client.get(url).timeout(TIMEOUT).header("Accept-Encoding", "identity");
    // A repeat would measure the result cache.
    let request = request.header("Cache-Control", "no-store");
    let response = request.send().await.map_err(|e| format!("{base}: {e}"))?;
    Ok(response.bytes().await.map_err(|e| format!("{base}: {e}"))?.to_vec())
}

fn median(mut times: Vec<u64>) -> f64 {
    times.sort_unstable();
    times.get(times.len() / 2).map_or(f64::NAN, |ns| *ns as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_middle_counts() {
        assert_eq!(median(vec![9, 1, 5]), 5.0);
        assert!(median(Vec::new()).is_nan(), "nothing was measured");
        for q in &QUERIES {
            assert!(koios_promql::parse(&q.text(1)).is_ok(), "{}", q.expr);
        }
    }
}
