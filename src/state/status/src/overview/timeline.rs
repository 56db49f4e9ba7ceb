//! Who holds which time: a lane for each shared bucket and each node, the number of copies, the events on the axis, and
//! who would answer for one time. Pure.
//!
//! Series are spread over the nodes, so the number of lanes with data is not the number of copies. Whether a time has one
//! copy or may be missing is decided by `coverage`, and who answers by the plan of queries.

use std::collections::{BTreeMap, BTreeSet};

use koios_cluster::{Liveness, Member};
use koios_model::duration::format_duration;
use koios_model::format::counted;
use serde::Serialize;

use super::collector::Reports;
use super::events::{Event, EventFilter, EventLevel};
use super::spans::{Axis, Span, SpanKind};
use crate::coverage::{UncoveredRange, uncovered};
use crate::explain::{NodeFragments, explain_range};
use crate::{CoverageLevel, StatusInput};

/// Columns in which spans and copies are told apart.
const COLUMNS: usize = 300;
/// Columns in which events are counted.
const MARK_COLUMNS: usize = 60;
/// Shortest axis that is chosen by default, milliseconds.
const RANGE_MS_MIN: i64 = 60_000;
/// The cover of a time for which no level of `coverage` can be given.
pub(super) const UNKNOWN: &str = "unknown";
/// Maximum number of events beside the explanation of a time.
const NEARBY_MAX: usize = 8;

/// The part of an `OverviewRequest` for the timeline.
#[derive(Clone, Copy, Debug, Default)]
pub struct TimelineRequest {
    /// Length of a linear axis. Without it the axis is logarithmic and has all data.
    pub range_ms: Option<i64>,
    /// End of the axis, and of the events; the present by default.
    pub end: Option<i64>,
    /// The time to explain; the end of the axis by default.
    pub time: Option<i64>,
}

/// The data of a node or of a shared bucket.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Lane {
    /// Name of the node, or a name for the bucket.
    pub name: String,
    /// Whether it is a shared bucket.
    pub is_bucket: bool,
    /// What it has on the axis.
    pub spans: Vec<Span>,
}

/// A time range in which the copies do not change.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CopiedRange {
    /// First millisecond.
    pub from: i64,
    /// First millisecond after it.
    pub until: i64,
    /// `covered` for two copies or more, or a shared bucket; `single`; `missing`; `none`; or `unknown` if only
    /// nodes that give no details may have data.
    pub cover: &'static str,
    /// Whether a shared bucket has blocks of this time.
    pub in_bucket: bool,
    /// Running nodes that have data of this time on their own disk.
    pub nodes: usize,
    /// Why there is one copy, or data may be missing.
    pub cause: Option<String>,
}

/// The events of one column.
#[derive(Clone, Debug, Serialize)]
pub struct EventMark {
    /// Their number.
    pub count: usize,
    /// The last of those with the highest level.
    pub event: Event,
}

/// A node that would answer, and from what.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Answerer {
    /// Name of the node.
    pub node: String,
    /// Its sources, as text.
    pub reads: String,
}

/// Who would answer for one time.
#[derive(Clone, Debug, Serialize)]
pub struct TimeExplanation {
    /// The time.
    pub time: i64,
    /// The nodes that a query would ask, without those that have nothing of this time.
    pub answerers: Vec<Answerer>,
    /// The copies at this time.
    pub copies: CopiedRange,
    /// The warnings that the result would have.
    pub warnings: Vec<String>,
    /// Events near this time on the axis, newest first.
    pub events: Vec<Event>,
}

/// See the module documentation.
#[derive(Clone, Debug, Serialize)]
pub struct Timeline {
    /// The axis of all other fields.
    pub axis: Axis,
    /// Shared buckets, and then the nodes by zone and name.
    pub lanes: Vec<Lane>,
    /// The whole axis, in time order.
    pub copies: Vec<CopiedRange>,
    /// In time order.
    pub marks: Vec<EventMark>,
    /// The time of the request.
    pub selected: TimeExplanation,
}

impl Timeline {
    pub(super) fn new(
        input: &StatusInput<'_>,
        reports: &Reports,
        events: &[Event],
        filter: &EventFilter,
        request: &TimelineRequest,
    ) -> Self {
        let mut lanes = lanes(input, reports);
        let events = Vec::from_iter(events.iter().filter(|event| filter.matches(event)));
        let end = request.end.unwrap_or(input.now_ms);
        let starts = lanes.iter().flat_map(|lane| &lane.spans).map(|span| span.from);
        let oldest =
            starts.chain(events.first().map(|event| event.at)).min().unwrap_or(end).clamp(0, end.max(0));
        let range_ms = request.range_ms.unwrap_or(((end - oldest) / 10 * 11).max(RANGE_MS_MIN));
        let axis = Axis { start: end - range_ms, end, is_logarithmic: request.range_ms.is_none() };
        let selected = explain(input, &lanes, &events, axis, request.time.unwrap_or(end));
        for lane in &mut lanes {
            lane.spans.retain(|span| span.overlaps(axis.start, axis.end));
            lane.spans = axis.thin(std::mem::take(&mut lane.spans), COLUMNS);
        }
        let weak = uncovered(input, (axis.start, end.min(input.now_ms)));
        let mut copies = Vec::from_iter(axis.columns(COLUMNS).map(|column| copies(&lanes, &weak, column)));
        copies.dedup_by(|next, last| {
            let is_same = CopiedRange { from: last.from, until: last.until, ..next.clone() } == *last;
            last.until = if is_same { next.until } else { last.until };
            is_same
        });
        Self { axis, lanes, copies, marks: marks(&events, axis), selected }
    }
}

fn lanes(input: &StatusInput<'_>, reports: &Reports) -> Vec<Lane> {
    let mut members = Vec::from_iter(input.view.members.values());
    members.sort_by_key(|m| m.name != input.view.me);
    let mut buckets = BTreeMap::new();
    for m in &members {
        if let Some(bucket) = reports.of(m).and_then(|report| report.bucket.as_ref()) {
            buckets.entry(&m.record.bucket).or_insert((&m.name, &bucket.spans));
        }
    }
    let name =
        |node: &str| if buckets.len() == 1 { "bucket".to_owned() } else { format!("bucket of {node}") };
    let shared = buckets.values().map(|(node, spans)| Lane {
        name: name(node),
        is_bucket: true,
        spans: spans.to_vec(),
    });
    members.sort_by_key(|m| (&m.record.zone, &m.name));
    let of_node = |m: &Member| {
        let spans = reports.of(m).map_or_else(
            || Vec::from_iter(gossiped(m, input)),
            |report| report.spans.iter().map(|span| span.at_present(input.now_ms)).collect(),
        );
        Lane { name: m.name.clone(), is_bucket: false, spans }
    };
    shared.chain(members.iter().map(|m| of_node(m))).collect()
}

/// What gossip says of the data of a node without a report.
fn gossiped(m: &Member, input: &StatusInput<'_>) -> Option<Span> {
    let from = m.record.head.min_time?;
    Some(match m.liveness {
        Liveness::Dead { since } => Span::new(SpanKind::Away, from, since),
        Liveness::Alive if input.is_unreached(m) => Span::new(SpanKind::Away, from, input.now_ms + 1),
        Liveness::Alive => Span::new(SpanKind::Unknown, from, input.now_ms + 1),
    })
}

fn copies(lanes: &[Lane], weak: &[UncoveredRange], (from, until): (i64, i64)) -> CopiedRange {
    let has = |lane: &Lane, kinds: &[SpanKind]| {
        lane.spans.iter().any(|span| kinds.contains(&span.kind) && span.overlaps(from, until))
    };
    let on_disk = [SpanKind::Head, SpanKind::Blocks, SpanKind::Unknown];
    let nodes = lanes.iter().filter(|lane| !lane.is_bucket && has(lane, &on_disk)).count();
    let in_bucket = lanes.iter().any(|lane| lane.is_bucket && has(lane, &on_disk));
    // The ranges that may be missing come first.
    let worst = weak.iter().find(|range| range.from < until && from <= range.until);
    let (cover, cause) = match worst {
        Some(range) if range.cover == CoverageLevel::Missing || nodes > 0 => {
            (range.cover, Some(range.cause.clone()))
        }
        _ if in_bucket || nodes > 1 => (CoverageLevel::Covered, None),
        _ if nodes == 1 => (CoverageLevel::SingleCopy, None),
        _ => (CoverageLevel::Empty, None),
    };
    let is_known = cover == CoverageLevel::Missing
        || nodes == 0
        || lanes.iter().any(|lane| has(lane, &[SpanKind::Head, SpanKind::Blocks]));
    let (cover, cause) = if is_known { (cover.as_str(), cause) } else { (UNKNOWN, None) };
    CopiedRange { from, until, cover, in_bucket, nodes, cause }
}

fn marks(events: &[&Event], axis: Axis) -> Vec<EventMark> {
    let column =
        |event: &Event| ((axis.position(event.at) * MARK_COLUMNS as f64) as usize).min(MARK_COLUMNS - 1);
    let shown = Vec::from_iter(events.iter().copied().filter(|event| event.at >= axis.start));
    let mark = |events: &[&Event]| {
        let event = events.iter().max_by_key(|event| event.level)?;
        Some(EventMark { count: events.len(), event: (*event).clone() })
    };
    shown.chunk_by(|a, b| column(a) == column(b)).filter_map(mark).collect()
}

fn explain(
    input: &StatusInput<'_>,
    lanes: &[Lane],
    events: &[&Event],
    axis: Axis,
    time: i64,
) -> TimeExplanation {
    let plan = explain_range(input, time, time);
    let answerer = |asked: &NodeFragments| {
        let lane = lanes.iter().find(|lane| !lane.is_bucket && lane.name == asked.node)?;
        let reads = sources(asked, lane, lanes, time);
        (!reads.is_empty()).then(|| Answerer { node: asked.node.clone(), reads: reads.join(" and ") })
    };
    let distance =
        |event: &Event| (axis.position(event.at) - axis.position(time)).abs() * MARK_COLUMNS as f64;
    let is_near = |event: &&Event| event.at >= axis.start && time >= axis.start && distance(event) <= 1.0;
    let mut nearby = Vec::from_iter(events.iter().copied().filter(is_near));
    nearby.sort_by_key(|event| (event.level != EventLevel::Problem, event.at.abs_diff(time)));
    nearby.truncate(NEARBY_MAX);
    nearby.sort_by_key(|event| std::cmp::Reverse(event.at));
    TimeExplanation {
        time,
        answerers: plan.asked.iter().filter_map(answerer).collect(),
        copies: copies(lanes, &uncovered(input, (time, time)), (time, time + 1)),
        warnings: plan.gaps.iter().map(|gap| gap.to_warning()).collect(),
        events: nearby.into_iter().cloned().collect(),
    }
}

/// `raw`, or the time between samples.
fn resolution_text(resolution: i64) -> String {
    if resolution == 0 { "raw".to_owned() } else { format_duration(resolution) }
}

/// What a node that is asked has of this time.
fn sources(asked: &NodeFragments, lane: &Lane, lanes: &[Lane], time: i64) -> Vec<String> {
    let spans = |lane: &Lane, kind: SpanKind| {
        let found = lane.spans.iter().filter(|span| span.kind == kind && span.overlaps(time, time + 1));
        let resolutions = BTreeSet::from_iter(found.map(|span| span.resolution));
        let names = Vec::from_iter(resolutions.into_iter().map(resolution_text));
        if names.len() > 1 { format!("stored as {}", names.join(", ")) } else { names.concat() }
    };
    let mut reads = Vec::new();
    if asked.own && !spans(lane, SpanKind::Head).is_empty() {
        reads.push("its head".to_owned());
    }
    let own_blocks = spans(lane, SpanKind::Blocks);
    let mut in_buckets = lanes.iter().filter(|lane| lane.is_bucket).map(|lane| spans(lane, SpanKind::Blocks));
    if !own_blocks.is_empty() {
        reads.push(format!("its blocks ({own_blocks})"));
    } else if !asked.blocks.is_empty() {
        let blocks = counted(asked.blocks.len(), "block");
        let resolutions = in_buckets.find(|text| !text.is_empty()).map(|text| format!(" ({text})"));
        reads.push(format!("{blocks} of the bucket{}", resolutions.unwrap_or_default()));
    } else if asked.whole_bucket && !spans(lane, SpanKind::Loaded).is_empty() {
        reads.push("its bucket".to_owned());
    }
    if reads.is_empty() && !spans(lane, SpanKind::Unknown).is_empty() {
        reads.push("its own data, if it has any".to_owned());
    }
    reads
}
