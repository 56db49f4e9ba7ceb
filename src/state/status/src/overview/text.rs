//! An `Overview` as text for a terminal. Pure.
//!
//! Each section begins with an empty line and a title, and its other lines are indented. Scripts find the lines of the
//! nodes and the events by that.

use std::collections::BTreeMap;

use koios_model::duration::format_duration;
use koios_model::format::counted;
use koios_model::timestamp::rfc3339;

use super::compaction::{CompactionGroup, GroupState};
use super::events::{Event, EventLevel};
use super::report::StopVerdict;
use super::spans::{Axis, Span, SpanKind};
use super::timeline::{self, CopiedRange, Lane, TimeExplanation};
use super::{NodeDetails, Overview};
use crate::CoverageLevel;

/// Columns of the lanes.
const COLUMNS: usize = 48;
/// Columns of a graph in the table of all nodes, and on the page of one.
const GRAPH_COLUMNS: (usize, usize) = (6, 60);
/// Maximum number of compaction groups.
const GROUPS_SHOWN: usize = 20;
const UNKNOWN: &str = "-";
const LEGEND: [&str; 2] = [
    "H head, █ raw blocks, ▓ 5m, ░ 1h, ─ loaded from the bucket, ? no details,",
    "x node is away, + several copies or a bucket, ! problem, * other event",
];

fn section(title: &str, lines: impl IntoIterator<Item = String>) -> String {
    let lines: String = lines.into_iter().map(|line| format!("  {}\n", line.trim_end())).collect();
    if lines.is_empty() { lines } else { format!("\n{title}\n{lines}") }
}

/// Rows with aligned columns. The last cell of a row does not widen its column.
fn table(rows: &[Vec<String>]) -> Vec<String> {
    let cell_width =
        |row: &Vec<String>, at: usize| if at + 1 < row.len() { row[at].chars().count() } else { 0 };
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let widths =
        Vec::from_iter((0..columns).map(|at| rows.iter().map(|row| cell_width(row, at)).max().unwrap_or(0)));
    let line = |row: &Vec<String>| {
        row.iter().zip(&widths).map(|(cell, &width)| format!("{cell:width$}  ")).collect()
    };
    rows.iter().map(line).collect()
}

fn titles(titles: &str) -> Vec<String> {
    titles.split('|').map(str::to_owned).collect()
}

fn scaled(value: f64, base: f64, units: [&str; 5]) -> String {
    let power = (1..units.len()).rfind(|power| value >= base.powi(*power as i32)).unwrap_or(0);
    let value = value / base.powi(power as i32);
    let decimals = if value >= 100.0 || value.fract() == 0.0 { 0 } else { 1 };
    format!("{value:.decimals$}{}", units[power])
}

fn count(value: Option<f64>) -> String {
    value.map_or(UNKNOWN.to_owned(), |value| scaled(value, 1000.0, ["", "k", "M", "G", "T"]))
}

fn bytes(value: Option<f64>) -> String {
    value.map_or(UNKNOWN.to_owned(), |value| scaled(value, 1024.0, ["B", "KiB", "MiB", "GiB", "TiB"]))
}

fn share(part: Option<f64>, whole: Option<f64>) -> String {
    part.zip(whole)
        .map_or(UNKNOWN.to_owned(), |(part, whole)| format!("{:.0}%", 100.0 * part / whole.max(1.0)))
}

/// A duration in its largest unit.
fn rough(ms: i64) -> String {
    let units = [(365 * 86_400_000, "y"), (86_400_000, "d"), (3_600_000, "h"), (60_000, "m")];
    let (unit, name) = units.into_iter().find(|(unit, _)| ms >= 2 * unit).unwrap_or((1000, "s"));
    format!("{}{name}", ms / unit)
}

/// The values from 0 to their maximum, in at most `columns` characters.
fn graph(values: &[f64], columns: usize) -> String {
    const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let parts = values.chunks(values.len().div_ceil(columns).max(1));
    let means = Vec::from_iter(parts.map(|part| part.iter().sum::<f64>() / part.len() as f64));
    let max = means.iter().copied().fold(f64::MIN_POSITIVE, f64::max);
    means.iter().map(|mean| BARS[((mean / max * 7.0).round() as usize).min(7)]).collect()
}

fn load_row(name: &str, node: &NodeDetails) -> Vec<String> {
    let (load, graphs) = (&node.load, &node.graphs);
    if let Some(why) = &node.no_report {
        return vec![name.to_owned(), format!("no figures: {why}")];
    }
    let with_graph =
        |text: String, values: &[f64]| format!("{} {text}", graph(values, GRAPH_COLUMNS.0)).trim().to_owned();
    let disk = load
        .disk_bytes
        .map(|size| format!("{} of {}", share(load.disk_used_bytes, Some(size)), bytes(Some(size))));
    let full_in = node.disk_forecast.map(|forecast| forecast.full_in_ms.map_or(">1y".to_owned(), rough));
    let may_stop = match node.may_stop.as_ref().map(|answer| answer.verdict) {
        Some(StopVerdict::Yes) => "yes",
        Some(StopVerdict::AfterHandover) => "after a handover",
        Some(StopVerdict::No) => "no",
        None => UNKNOWN,
    };
    // What calls for action comes first, because a narrow window cuts the line.
    vec![
        name.to_owned(),
        may_stop.to_owned(),
        disk.unwrap_or(UNKNOWN.to_owned()),
        full_in.unwrap_or(UNKNOWN.to_owned()),
        with_graph(share(load.used_cores, load.cores), &graphs.used_cores),
        bytes(load.memory_bytes),
        with_graph(count(load.series), &graphs.series),
        with_graph(count(load.samples_per_second), &graphs.samples_per_second),
        count(load.targets),
        count(load.rule_groups),
        count(load.queries_per_second),
        count(load.query_latency_ms),
        count(load.write_latency_ms),
    ]
}

/// The graphs, the problems and the actors of one node.
fn node_sections(name: &str, node: &NodeDetails) -> String {
    let g = &node.graphs;
    let row = |title: &str, values: &[f64], format: fn(Option<f64>) -> String| {
        let most = format(values.iter().copied().reduce(f64::max));
        vec![title.to_owned(), graph(values, GRAPH_COLUMNS.1), format!("at most {most}")]
    };
    let graphs = [
        row("series", &g.series, count),
        row("samples/s", &g.samples_per_second, count),
        row("queries/s", &g.queries_per_second, count),
        row("query ms", &g.query_latency_ms, count),
        row("write ms", &g.write_latency_ms, count),
        row("used cores", &g.used_cores, |cores| format!("{:.2}", cores.unwrap_or(0.0))),
        row("memory", &g.memory_bytes, bytes),
        row("disk", &g.disk_used_bytes, bytes),
    ];
    let mut actors = vec![titles("actor|running|mailbox|restarts|last error")];
    actors.extend(node.actors.iter().map(|actor| {
        let mailbox = if actor.capacity > 0 {
            format!("{} of {}", actor.messages, actor.capacity)
        } else {
            UNKNOWN.to_owned()
        };
        let at = actor.last_error_at.map(|at| rfc3339(at) + "  ").unwrap_or_default();
        let error = at + actor.last_error.as_deref().unwrap_or_default();
        vec![actor.name.clone(), actor.running.to_string(), mailbox, actor.restarts.to_string(), error]
    }));
    let span = g.at.last().zip(g.at.first()).map(|(last, first)| rough(last - first));
    span.map(|span| section(&format!("load of {name} in the last {span}"), table(&graphs)))
        .unwrap_or_default()
        + &section(&format!("problems of {name}"), node.problems.clone())
        + &section(&format!("actors of {name}"), table(&actors))
}

fn lane(lane: &Lane, axis: Axis) -> String {
    let glyph = |span: &Span| match (span.kind, span.resolution) {
        (SpanKind::Head, _) => (0, 'H'),
        (SpanKind::Blocks, 0) => (1, '█'),
        (SpanKind::Blocks, ..3_600_000) => (2, '▓'),
        (SpanKind::Blocks, _) => (3, '░'),
        (SpanKind::Loaded, _) => (4, '─'),
        (SpanKind::Away, _) => (5, 'x'),
        (SpanKind::Unknown, _) => (6, '?'),
    };
    let column = |(from, until)| lane.spans.iter().filter(|span| span.overlaps(from, until)).map(glyph).min();
    axis.columns(COLUMNS).map(|times| column(times).map_or('·', |(_, glyph)| glyph)).collect()
}

fn copies_row(copies: &[CopiedRange], axis: Axis) -> String {
    let glyphs = [
        (CoverageLevel::Missing.as_str(), '✖'),
        (CoverageLevel::SingleCopy.as_str(), '1'),
        (CoverageLevel::Covered.as_str(), '+'),
        (timeline::UNKNOWN, '?'),
    ];
    let column = |(from, until)| {
        let has = |cover: &str| copies.iter().any(|c| c.cover == cover && c.from < until && from < c.until);
        glyphs.iter().find(|(cover, _)| has(cover)).map_or('·', |(_, glyph)| *glyph)
    };
    axis.columns(COLUMNS).map(column).collect()
}

/// The age of every twelfth column.
fn ages(axis: Axis, now_ms: i64) -> String {
    let age =
        |time: i64| if time >= now_ms { "now".to_owned() } else { format!("-{}", rough(now_ms - time)) };
    let ticks: String =
        axis.columns(COLUMNS).step_by(12).map(|(from, _)| format!("{:12}", age(from))).collect();
    ticks + &age(axis.end)
}

fn explanation(selected: &TimeExplanation, has_events: bool) -> Vec<String> {
    let mut by_source = BTreeMap::<&str, Vec<&str>>::new();
    selected.answerers.iter().for_each(|one| by_source.entry(&one.reads).or_default().push(&one.node));
    let mut lines =
        Vec::from_iter(by_source.iter().map(|(reads, nodes)| format!("{}: from {reads}", nodes.join(", "))));
    if lines.is_empty() {
        lines.push("no running node has data of this time".to_owned());
    }
    let cause = selected.copies.cause.iter().filter(|_| selected.warnings.is_empty());
    lines.extend(cause.map(|cause| format!("one copy, because {cause}")));
    let events = selected.events.iter().filter(|_| has_events).map(event_line);
    lines.extend(selected.warnings.iter().cloned().chain(events));
    lines
}

fn group_row(group: &CompactionGroup) -> Vec<String> {
    let step = group.step.as_deref().unwrap_or_default();
    let work = match group.state {
        GroupState::Idle => "nothing to do".to_owned(),
        GroupState::Waiting => format!("waits to {step}: {}", group.waits.as_deref().unwrap_or_default()),
        GroupState::Running => {
            let percent = group.percent.map(|percent| format!(", {percent}%")).unwrap_or_default();
            let left = group
                .remaining_ms
                .map(|ms| format!(", about {} left", format_duration(ms as i64 / 1000 * 1000)));
            format!("{step}{percent}{}", left.unwrap_or_default())
        }
    };
    let backlog = group.backlog;
    let size = Some(backlog.uncompacted_bytes as f64).filter(|size| *size > 0.0);
    let size = size.map(|size| format!(" ({})", bytes(Some(size)))).unwrap_or_default();
    vec![
        group.name.clone(),
        group.leader.clone().unwrap_or(UNKNOWN.to_owned()),
        group.term.map_or(UNKNOWN.to_owned(), |term| term.to_string()),
        format!("{} of {}{size}", backlog.uncompacted_blocks, backlog.blocks),
        work,
    ]
}

fn event_line(event: &Event) -> String {
    let why = if event.why.is_empty() { String::new() } else { format!(" ({})", event.why) };
    format!("{}  {}{why}", rfc3339(event.at), event.what)
}

impl Overview {
    /// The load of the nodes in the order of `names`, and why they may not stop.
    pub fn load_text<'a>(&self, names: impl Iterator<Item = &'a str>) -> String {
        let nodes = Vec::from_iter(names.filter_map(|name| Some((name, self.nodes.get(name)?))));
        let mut rows = vec![titles(
            "node|may stop|disk|full in|cpu|memory|series|samples/s|targets|rule groups|queries/s|query ms|write ms",
        )];
        rows.extend(nodes.iter().map(|(name, node)| load_row(name, node)));
        let mut reasons: Vec<(&String, Vec<&str>)> = Vec::new();
        for (name, node) in &nodes {
            for reason in node.may_stop.iter().flat_map(|answer| &answer.reasons) {
                match reasons.iter_mut().find(|(known, _)| *known == reason) {
                    Some((_, names)) => names.push(name),
                    None => reasons.push((reason, vec![name])),
                }
            }
        }
        let reasons = reasons.iter().map(|(reason, names)| format!("{}: {reason}", names.join(", ")));
        let of_one = nodes.iter().filter(|(_, node)| !node.actors.is_empty());
        let spans =
            nodes.iter().filter_map(|(_, node)| Some(node.graphs.at.last()? - node.graphs.at.first()?));
        let span = spans.max().filter(|ms| *ms > 3_600_000).map_or("an hour".to_owned(), rough);
        section(&format!("load, with graphs of up to {span}"), table(&rows))
            + &section("why nodes may not just stop", reasons)
            + &of_one.map(|(name, node)| node_sections(name, node)).collect::<String>()
    }

    /// Who holds which time, and who would answer for the selected one.
    pub fn holdings_text(&self, now_ms: i64) -> String {
        let (holdings, axis) = (&self.holdings, self.holdings.axis);
        let mut marks = [' '; COLUMNS];
        for event in holdings.marks.iter().map(|mark| &mark.event) {
            let mark = &mut marks[((axis.position(event.at) * COLUMNS as f64) as usize).min(COLUMNS - 1)];
            *mark = if event.level == EventLevel::Problem || *mark == '!' { '!' } else { '*' };
        }
        let mut rows = vec![vec!["copies".to_owned(), copies_row(&holdings.copies, axis)]];
        rows.extend(holdings.lanes.iter().map(|one| vec![one.name.clone(), lane(one, axis)]));
        rows.push(vec!["marks".to_owned(), String::from_iter(marks)]);
        rows.push(vec![String::new(), ages(axis, now_ms)]);
        let (selected, time) = (&holdings.selected, holdings.selected.time);
        let time = if time == now_ms { "the present".to_owned() } else { rfc3339(time) };
        section("who holds which time", table(&rows).into_iter().chain(LEGEND.map(str::to_owned)))
            + &section(
                &format!("who would answer for {time}"),
                explanation(selected, selected.time != now_ms),
            )
    }

    /// The sites, each with its page below it.
    pub fn sites_text(&self, now_ms: i64) -> String {
        let age = |time: i64| format!("-{}", rough(now_ms.saturating_sub(time).max(0)));
        let mut rows =
            Vec::from_iter(self.sites.first().map(|_| titles("site|health|round trip|data|received")));
        for site in &self.sites {
            let range = format!(
                "{} to {}",
                site.from.map_or(UNKNOWN.to_owned(), age),
                site.until.map_or("now".to_owned(), age)
            );
            let (time, size) =
                (format!("{:.0}ms", site.round_trip_ms), bytes(Some(site.received_bytes as f64)));
            rows.push(vec![site.name.escape_debug().to_string(), site.health.clone(), time, range, size]);
            rows.push(vec![
                format!("  {}  {}", site.node, site.url.as_deref().unwrap_or_default())
                    .escape_debug()
                    .to_string(),
            ]);
        }
        section("sites", table(&rows))
    }

    /// Who compacts what, and the last results.
    pub fn compaction_text(&self) -> String {
        let compaction = &self.compaction;
        let mut rows = Vec::from_iter(compaction.groups.iter().take(GROUPS_SHOWN).map(group_row));
        let more = compaction.groups.len() - rows.len() + compaction.omitted_groups;
        if !rows.is_empty() {
            rows.insert(0, titles("group|leader|term|uncompacted blocks|work"));
        }
        let more = (more > 0).then(|| format!("and {more} more"));
        section("who compacts what", table(&rows).into_iter().chain(more))
            + &section("results of compaction, newest first", compaction.results.iter().map(event_line))
    }

    /// The events.
    pub fn events_text(&self) -> String {
        let more = self.history.total - self.history.events.len();
        let more = (more > 0)
            .then(|| format!("and {}; ask with ?limit={}", counted(more, "older one"), self.history.total));
        section("events, newest first", self.history.events.iter().map(event_line).chain(more))
    }
}
