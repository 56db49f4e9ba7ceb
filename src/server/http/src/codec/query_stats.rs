//! `data.stats`: statistics of a query in the format of Prometheus.
//!
//! Koios does not have all stages of Prometheus. Sorting is part of the evaluation, so its own time is 0. The
//! preparation time is the time for fetching series.

use koios_frontend::FrontendResponse;
use koios_model::format::push_json_float;
use koios_promql::QueryStats;
use koios_query::QueryTimings;
use serde_json::{Value, json};

use super::params::Params;

/// Warning if `stats` is neither `true` nor `all`.
pub fn deprecation(params: &Params) -> String {
    format!(
        "value {} for parameter \"stats\" is deprecated and will be rejected in the next major release, use \"true\" or \"all\"",
        koios_model::format::go_quote(params.first("stats").unwrap_or_default())
    )
}

/// Value of the parameter `stats`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatsParam {
    /// No statistics.
    No,
    /// Statistics.
    Yes,
    /// Statistics, requested with a deprecated value.
    Deprecated,
}

/// Reads `stats`. `true` and `all` request statistics. Other values do so too, but are deprecated.
pub fn stats_param(params: &Params) -> StatsParam {
    match params.first("stats") {
        None => StatsParam::No,
        Some("true" | "all") => StatsParam::Yes,
        Some(_) => StatsParam::Deprecated,
    }
}

/// The fields that `stats=all` adds: where the answer came from, what it lacks, and why a pushdown was not used.
pub fn sources(answer: &FrontendResponse) -> String {
    let sources = answer.trace.sources().into_iter().map(|((node, kind), cost)| {
        json!({
            "kind": kind,
            "node": node,
            "blocks": Value::from_iter(cost.blocks.iter().map(ToString::to_string)),
            "requests": cost.requests,
            "series": cost.series,
            "bytes": cost.bytes,
            "seconds": cost.micros as f64 / 1e6,
            "error": cost.error,
        })
    });
    let missing = answer.response.gaps.iter().map(|gap| {
        let (from, until) = (gap.from as f64 / 1000.0, gap.until as f64 / 1000.0);
        json!({ "from": from, "until": until, "nodes": gap.holders, "reason": gap.reason_text() })
    });
    let (sources, missing) = (Value::from_iter(sources), Value::from_iter(missing));
    let reasons = answer.trace.fallbacks();
    let fallbacks =
        if reasons.is_empty() { String::new() } else { format!(",\"fallbacks\":{}", json!(reasons)) };
    format!(",\"sources\":{sources},\"cache\":{},\"missing\":{missing}{fallbacks}", json!(answer.cache))
}

/// Writes `,"stats":{…}`, the last field of `data`, with `more` at its end.
pub fn push(data: &mut String, stats: &QueryStats, timings: &QueryTimings, more: &str) {
    data.push_str(",\"stats\":{\"timings\":{");
    let run = timings.fetch_ns + timings.eval_ns;
    let fields = [
        ("evalTotalTime", run),
        ("resultSortTime", 0),
        ("queryPreparationTime", timings.fetch_ns),
        ("innerEvalTime", timings.eval_ns),
        ("execQueueTime", timings.queue_ns),
        ("execTotalTime", run + timings.queue_ns),
    ];
    for (i, (name, ns)) in fields.iter().enumerate() {
        let comma = if i > 0 { "," } else { "" };
        data.push_str(&format!("{comma}\"{name}\":"));
        push_json_float(data, *ns as f64 / 1e9);
    }
    data.push_str(&format!(
        "}},\"samples\":{{\"totalQueryableSamples\":{},\"samplesRead\":{},\"peakSamples\":{}}}{more}}}",
        stats.samples_queryable, stats.samples_read, stats.samples_peak
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statistics_go_into_the_data_object() {
        let mut data = String::new();
        let stats =
            QueryStats { samples_read: 3, samples_queryable: 2, samples_peak: 1, ..QueryStats::default() };
        let timings = QueryTimings { queue_ns: 500_000_000, fetch_ns: 1_000_000_000, eval_ns: 2_000_000_000 };
        push(&mut data, &stats, &timings, "");
        assert_eq!(
            data,
            ",\"stats\":{\"timings\":{\
             \"evalTotalTime\":3,\"resultSortTime\":0,\"queryPreparationTime\":1,\"innerEvalTime\":2,\
             \"execQueueTime\":0.5,\"execTotalTime\":3.5},\"samples\":{\"totalQueryableSamples\":2,\
             \"samplesRead\":3,\"peakSamples\":1}}"
        );
    }

    #[test]
    fn the_parameter() {
        let of = |v: &str| stats_param(&Params::new(vec![("stats".to_owned(), v.to_owned())]));
        assert_eq!(
            [of("true"), of("all"), of(""), of("1")],
            [StatsParam::Yes, StatsParam::Yes, StatsParam::No, StatsParam::Deprecated]
        );
    }
}
