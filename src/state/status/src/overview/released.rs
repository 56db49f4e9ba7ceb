//! A report for a node of version 0.1.0, which does not know `ReportCall`: what one reading of its metrics tells. Pure.

use koios_cluster::Member;

use super::load::Load;
use super::report::{ActorStatus, MayStop, NodeReport, StopVerdict};
use super::spans::{Span, SpanKind};

/// The labels and the value of each series of a metric.
fn series<'a>(metrics: &'a str, name: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
    metrics.lines().filter_map(move |line| {
        let (labels, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
        (labels.is_empty() || labels.starts_with('{')).then_some((labels, value.parse().ok()?))
    })
}

/// The report of `m`, from the text of its `/metrics`.
pub(super) fn report(m: &Member, metrics: &str, now_ms: i64) -> NodeReport {
    let value = |name: &str| series(metrics, name).map(|(_, value)| value).reduce(|a, b| a + b);
    let head = value("prometheus_tsdb_head_min_time").zip(value("prometheus_tsdb_head_max_time"));
    let head = head.and_then(|(min, max)| Span::head(min as i64, max as i64));
    let until = head.as_ref().map_or(now_ms, |head| head.from);
    let older = m.record.head.min_time.filter(|from| *from < until);
    let actor = |(labels, running): (&str, f64)| {
        let of =
            |name| series(metrics, name).find(|(other, _)| *other == labels).map_or(0.0, |found| found.1);
        Some(ActorStatus {
            name: labels.split('"').nth(1)?.to_owned(),
            running: running as usize,
            messages: of("koios_actor_mailbox_messages") as usize,
            restarts: of("koios_actor_restarts_total") as u64,
            ..ActorStatus::default()
        })
    };
    NodeReport {
        load: Load {
            series: value("prometheus_tsdb_head_series"),
            targets: value("koios_scrape_target_replicas"),
            rule_groups: Some(series(metrics, "prometheus_rule_group_rules").count() as f64),
            memory_bytes: value("process_resident_memory_bytes"),
            ..Load::default()
        },
        may_stop: value("koios_safe_to_stop").filter(|_| m.is_ready()).map(|safe| may_stop(m, safe == 1.0)),
        actors: series(metrics, "koios_actors_running").filter_map(actor).collect(),
        spans: older.map(|from| Span::new(SpanKind::Unknown, from, until)).into_iter().chain(head).collect(),
        is_partial: true,
        ..NodeReport::default()
    }
}

fn may_stop(m: &Member, is_safe: bool) -> MayStop {
    let (verdict, reason) = match (is_safe, m.record.head.unreplicated.is_empty()) {
        (true, true) => return MayStop { verdict: StopVerdict::Yes, reasons: Vec::new() },
        (true, false) => (StopVerdict::AfterHandover, "it may have the only copy of some data"),
        (false, _) => (StopVerdict::No, "run `koios cluster safe-to-stop` against it to see why"),
    };
    MayStop { verdict, reasons: vec![reason.to_owned()] }
}
