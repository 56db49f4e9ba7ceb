//! Overviews of hand-made clusters, and the history of events.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_block::{BlockMeta, BlockMetaExtras};
use koios_cluster::view::events::{ClusterEvent, EventDetails, EventKind};
use koios_cluster::{ClusterView, Liveness, TimeRange};
use koios_model::BlockId;
use koios_store::CatalogueView;

use super::compaction::{CompactionGroup, GroupList, GroupState};
use super::events::{COMPACTION, Event, EventLevel};
use super::report::{BucketReport, NodeReport, StopVerdict};
use super::spans::{Axis, Span, SpanKind};
use super::*;
use crate::testing::{member, quiet, view};

const HOUR: i64 = 3_600_000;
const DAY: i64 = 24 * HOUR;
const NOW: i64 = 20_000 * DAY;

fn block(from: i64, until: i64) -> BlockMeta {
    BlockMeta::new(BlockId::from_parts(from as u64, 1), from, until, BlockMetaExtras::default())
}

fn event(at: i64, observer: &str, kind: &str, what: &str) -> Event {
    let node = what.split(' ').next().unwrap().to_owned();
    Event { at, observer: observer.into(), kind: kind.into(), node, what: what.into(), ..Event::default() }
}

fn texts(history: &EventHistory) -> Vec<String> {
    history.newest(usize::MAX, |_| true).into_iter().map(|event| event.what).collect()
}

/// Three nodes on one bucket, which has a block of the day that began six days ago.
struct Cluster {
    view: ClusterView,
    catalogue: CatalogueView,
    reports: BTreeMap<&'static str, NodeReport>,
    history: EventHistory,
    _dir: tempfile::TempDir,
}

impl Cluster {
    fn new() -> Self {
        let old = block(NOW - 6 * DAY, NOW - 5 * DAY);
        let spans = Span::of_blocks(SpanKind::Blocks, [&old].into_iter(), NOW);
        let report = NodeReport {
            spans: Vec::from_iter(Span::head(NOW - HOUR, NOW - 1000)),
            bucket: Some(BucketReport { spans, groups: None }),
            ..NodeReport::default()
        };
        let node = |name| {
            let mut m = member(name, "shared");
            m.record.head.min_time = Some(NOW - HOUR);
            m
        };
        let dir = tempfile::tempdir().unwrap();
        Self {
            view: view("a", ["a", "b", "c"].map(node).into()),
            catalogue: CatalogueView::new([(old.ulid, Arc::new(old))].into(), BTreeMap::new()),
            reports: ["a", "b", "c"].map(|name| (name, report.clone())).into(),
            history: EventHistory::open(dir.path(), NOW),
            _dir: dir,
        }
    }

    fn change(&mut self, name: &str, change: impl FnOnce(&mut Member)) {
        change(Arc::make_mut(self.view.members.get_mut(name).unwrap()));
    }

    fn kill(&mut self, name: &str) {
        self.change(name, |m| m.liveness = Liveness::Dead { since: NOW - 1000 });
    }

    fn at(&self, time: i64) -> Overview {
        let reports =
            Reports(self.reports.iter().map(|(name, r)| (name.to_string(), (1, Ok(r.clone())))).collect());
        let timeline = TimelineRequest { time: Some(time), ..TimelineRequest::default() };
        let request = OverviewRequest { timeline, ..OverviewRequest::default() };
        Overview::new(&quiet(&self.view, &self.catalogue, NOW), &reports, &self.history, &request)
    }

    /// The cover of a time on the axis and in the explanation, and what the nodes would read.
    fn answer(&self, time: i64) -> (&'static str, Vec<String>) {
        let holdings = self.at(time).holdings;
        let selected = holdings.selected;
        let drawn = holdings.copies.iter().find(|c| (c.from..c.until).contains(&time)).unwrap();
        assert_eq!(drawn.cover, selected.copies.cover);
        (drawn.cover, selected.answerers.into_iter().map(|answerer| answerer.reads).collect())
    }
}

#[test]
fn a_time_is_answered_by_those_that_hold_it() {
    let mut c = Cluster::new();
    let (old, recent) = (NOW - 5 * DAY - 12 * HOUR, NOW - HOUR / 2);
    assert_eq!(c.answer(old), ("covered", vec!["1 block of the bucket (raw)".to_owned()]));
    assert_eq!(c.answer(NOW - DAY), ("none", vec![]));
    assert_eq!(c.answer(recent), ("covered", vec!["its head".to_owned(); 3]));
    assert_eq!(c.at(NOW).holdings.selected.answerers.len(), 3, "the reports are older than the present");
    c.kill("c");
    assert_eq!(c.answer(recent), ("single", vec!["its head".to_owned(); 2]));
    c.kill("b");
    assert_eq!((c.answer(recent).0, c.answer(old).0), ("missing", "covered"));
    let overview = c.at(recent);
    assert_eq!(overview.nodes["b"].no_report.as_deref(), Some("it sends no heartbeats"));
    assert_eq!(overview.holdings.lanes[2].spans, [Span::new(SpanKind::Away, NOW - HOUR, NOW - 1000)]);
    let text = overview.holdings_text(NOW);
    assert!(
        text.contains("a: from its head") && text.contains("b and c are dead") && text.contains("xxx"),
        "{text}"
    );
}

#[test]
fn a_node_without_a_report_is_no_proof_of_data() {
    let mut c = Cluster::new();
    c.reports.remove("c");
    c.change("c", |m| m.record.head.min_time = Some(NOW - 2 * DAY));
    assert_eq!(c.answer(NOW - DAY), ("unknown", vec!["its own data, if it has any".to_owned()]));
}

#[test]
fn years_of_blocks_are_few_spans_that_keep_their_gaps() {
    let is_gap = |n: &i64| (2..4).contains(n) || (5000..9000).contains(n);
    let blocks =
        (0..20_000).filter(|n| !is_gap(n)).map(|n| block(NOW - (n + 1) * 2 * HOUR, NOW - n * 2 * HOUR));
    let blocks = Vec::from_iter(blocks);
    let spans = Span::of_blocks(SpanKind::Blocks, blocks.iter(), NOW);
    assert!(spans.len() <= 512, "{}", spans.len());
    assert_eq!(spans.iter().map(|span| span.blocks).sum::<u64>(), blocks.len() as u64);
    let has = |from, until| spans.iter().any(|span| span.overlaps(from, until));
    assert!(blocks.iter().all(|b| has(b.min_time, b.min_time + 1) && has(b.max_time - 1, b.max_time)));
    assert!(!has(NOW - 8 * HOUR, NOW - 4 * HOUR) && !has(NOW - 18_000 * HOUR, NOW - 10_000 * HOUR));
    for is_logarithmic in [false, true] {
        let axis = Axis { start: NOW - 900 * DAY, end: NOW, is_logarithmic };
        for time in [axis.start, NOW - DAY, NOW - 1000, NOW] {
            assert!(axis.time_at(axis.position(time)).abs_diff(time) <= 1, "{time} on {axis:?}");
        }
    }
}

#[test]
fn a_group_follows_its_leaders() {
    let mut c = Cluster::new();
    let led = |leader: &str, term| CompactionGroup {
        name: "g".into(),
        state: GroupState::Running,
        leader: Some(leader.into()),
        term: Some(term),
        ..CompactionGroup::default()
    };
    let group = |c: &Cluster| c.at(NOW).compaction.groups.remove(0);
    let list = GroupList { at: NOW - 9000, groups: vec![led("b", 1)], omitted: 0 };
    c.reports.get_mut("a").unwrap().bucket.as_mut().unwrap().groups = Some(list);
    c.reports.get_mut("b").unwrap().compactions = vec![led("b", 1)];
    assert_eq!(group(&c), led("b", 1));
    c.reports.get_mut("a").unwrap().compactions = vec![led("a", 2)];
    assert_eq!(group(&c), led("a", 2), "the higher term counts");
    c.reports.get_mut("a").unwrap().compactions.clear();
    c.kill("b");
    assert_eq!(group(&c).waits.as_deref(), Some("b is dead; another node takes over when the lease expires"));
    c.history
        .add([Event { group: Some("g".into()), ..event(NOW - 10, "a", COMPACTION, "a compacted g") }], NOW);
    assert_eq!((group(&c).state, group(&c).leader), (GroupState::Idle, Some("a".into())));
}

#[test]
fn a_node_may_stop_unless_it_is_needed_or_another_goes_first() {
    let verdict =
        |c: &Cluster, holder| MayStop::of(&quiet(&c.view, &c.catalogue, NOW), holder).unwrap().verdict;
    let mut c = Cluster::new();
    assert_eq!(
        [None, Some("a"), Some("b")].map(|h| verdict(&c, h)),
        [StopVerdict::Yes, StopVerdict::Yes, StopVerdict::No]
    );
    for name in ["a", "b", "c"] {
        c.change(name, |m| {
            (m.record.bucket, m.record.departure) =
                (name.into(), koios_cluster::view::departure::Departure::Stays);
            m.record.head.unreplicated = vec![TimeRange::EVER];
        });
    }
    assert_eq!(verdict(&c, None), StopVerdict::AfterHandover);
    c.kill("c");
    assert_eq!(verdict(&c, None), StopVerdict::No);
}

#[test]
fn a_yes_that_relies_on_a_dead_node_is_shown_as_no() {
    let mut c = Cluster::new();
    let report = NodeReport {
        may_stop: Some(MayStop { verdict: StopVerdict::Yes, reasons: Vec::new() }),
        ready_peers: vec!["a".into(), "c".into()],
        ..NodeReport::default()
    };
    let shown = |c: &Cluster| report.checked_may_stop(&quiet(&c.view, &c.catalogue, NOW)).unwrap();
    assert_eq!(shown(&c).verdict, StopVerdict::Yes);
    c.kill("c");
    assert_eq!(shown(&c).verdict, StopVerdict::No);
    assert!(shown(&c).reasons[0].contains("relies on c"));
}

#[test]
fn a_node_without_a_majority_may_not_stop() {
    let mut c = Cluster::new();
    c.view = view("a", ["a", "b", "c", "d"].map(|name| member(name, "shared")).into());
    let mut lacks_votes = |dead| {
        c.kill(dead);
        let answer = MayStop::of(&quiet(&c.view, &c.catalogue, NOW), None).unwrap();
        answer.reasons.iter().any(|reason| reason.starts_with("too few nodes respond"))
    };
    assert_eq!([lacks_votes("d"), lacks_votes("c")], [false, true]);
}

#[test]
fn what_several_nodes_see_is_one_event() {
    let c = Cluster::new();
    let seen_by = |observer, delay| {
        [(0, "c ready → dead"), (9000, "c dead → ready"), (20_000, "c ready → dead")]
            .map(|(at, what)| event(NOW + at + delay, observer, "member", what))
    };
    for events in [seen_by("a", 0), seen_by("b", 700), seen_by("a", 0)] {
        c.history.add(events, NOW);
    }
    c.history.add([event(NOW + 8000, "c", "member", "c joining → ready")], NOW);
    assert_eq!(texts(&c.history), ["c ready → dead", "c dead → ready", "c ready → dead"]);
}

#[test]
fn nodes_that_ran_before_this_one_are_not_new() {
    let mut c = Cluster::new();
    c.change("a", |m| m.generation = 2);
    c.change("c", |m| m.generation = 3);
    let kept = |node: &str, what: &str| {
        let details = EventDetails {
            kind: EventKind::Member,
            node: node.into(),
            what: what.into(),
            why: String::new(),
        };
        Event::from_log(&ClusterEvent { seq: 1, at_ms: NOW, details }, &c.view, true)
            .map(|e| (e.what, e.level))
    };
    assert_eq!(
        kept("a", "a is new and ready"),
        Some(("a started again and is ready".into(), EventLevel::Notice))
    );
    assert_eq!(kept("b", "b is new and ready"), None);
    assert_eq!(kept("c", "c is new and ready"), Some(("c is new and ready".into(), EventLevel::Notice)));
    assert_eq!(kept("b", "b ready → dead").unwrap().1, EventLevel::Problem);
}

#[test]
fn events_outlive_restarts_and_torn_files_for_30_days() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("events.jsonl");
    let first_version = "{\"version\":1}\n{\"at\":1728000000000,\"observer\":\"a\",\"kind\":\"node\",\"level\":\"notice\",\
                         \"node\":\"a\",\"what\":\"one\",\"why\":\"\"}\n{\"at\":17";
    std::fs::write(&file, first_version).unwrap();
    for (day, what) in [(1, "two\nlines"), (2, "three")] {
        let history = EventHistory::open(dir.path(), NOW + day * DAY);
        history.add([event(NOW + day * DAY, "a", "node", what)], NOW + day * DAY);
        history.save().unwrap();
    }
    assert_eq!(texts(&EventHistory::open(dir.path(), NOW + 30 * DAY)), ["one", "two\nlines", "three"]);
    let history = EventHistory::open(dir.path(), NOW + 31 * DAY + 1);
    assert_eq!(texts(&history), ["three"]);
    for round in 0..5 {
        let at = |n: i64| NOW + 3 * DAY + (round * 4000 + n) * 60_000;
        history.add((0..4000).map(|n| event(at(n), "a", "reach", "flood")), NOW + 20 * DAY);
        history.save().unwrap();
    }
    assert_eq!((texts(&history).len(), texts(&history)[0].as_str()), (4001, "three"));
    assert!(std::fs::read_to_string(&file).unwrap().lines().count() < 14_000);
}
