//! The status of hand-made views.

use std::collections::BTreeMap;

use koios_cluster::{ClusterView, Liveness, Member, NodeState, TimeRange};
use koios_store::CatalogueView;

use super::*;
use crate::testing::{member, quiet, view};

const NOW: i64 = 100_000_000;
const HOUR: i64 = 3_600_000;

fn read() -> CatalogueView {
    CatalogueView::new(BTreeMap::new(), BTreeMap::new())
}

fn node(name: &str) -> Member {
    let mut m = member(name, &format!("bucket of {name}"));
    m.record.head.min_time = Some(NOW - HOUR);
    m
}

fn dead(name: &str, ago_ms: i64) -> Member {
    let mut m = node(name);
    m.liveness = Liveness::Dead { since: NOW - ago_ms };
    m
}

/// A view in which all members see the same.
fn agreed(members: Vec<Member>) -> ClusterView {
    let hash = view("a", members.clone()).ring_hash();
    let same = |mut m: Member| {
        m.record.ring_hash = hash;
        m
    };
    view("a", members.into_iter().map(same).collect())
}

fn with<T>(v: &ClusterView, ejected: &[&str], f: impl FnOnce(&StatusInput<'_>) -> T) -> T {
    let catalogue = read();
    let is = |m: &Member| ejected.contains(&m.name.as_str());
    f(&StatusInput { ejected: &is, ..quiet(v, &catalogue, NOW) })
}

fn sentence(v: &ClusterView, ejected: &[&str]) -> (HealthLevel, String) {
    let h = with(v, ejected, health::health);
    (h.level, h.sentence)
}

#[test]
fn the_sentence_says_while_data_waits_for_its_second_copy() {
    let with_one_copy = |name, (from, until)| {
        let mut m = node(name);
        m.record.head.unreplicated = vec![koios_cluster::TimeRange { from, until }];
        m
    };
    let says = |a, b| sentence(&agreed(vec![with_one_copy("a", a), with_one_copy("b", b), node("c")]), &[]);
    let open = (0, i64::MAX);
    let brief = (NOW - 9_000, NOW);
    assert_eq!(says(open, open), (HealthLevel::Healthy, "all 3 nodes are ready".into()));
    let text = "all 3 nodes are ready; data of a waits for its second copy";
    assert_eq!(says(brief, open), (HealthLevel::Healthy, text.into()));
    let text = "3 of 3 nodes are ready; data of 2 nodes waits for its second copy: stop no node until that has ended";
    assert_eq!(says(brief, (NOW - 600_000, NOW)), (HealthLevel::Degraded, text.into()));
}

#[test]
fn a_well_cluster_has_nothing_to_say() {
    let v = agreed(vec![node("a"), node("b"), node("c")]);
    assert_eq!(sentence(&v, &[]), (HealthLevel::Healthy, "all 3 nodes are ready".to_owned()));
    assert_eq!(health::agreement(&v).line, "all views agree (3/3)");
    let mut left = dead("d", 5000);
    left.record.state = NodeState::Leaving;
    left.record.head.min_time = None;
    let v = agreed(vec![node("a"), left]);
    let (level, text) = sentence(&v, &[]);
    assert!(level == HealthLevel::Healthy && text.contains("no second copy"), "{text}");
    assert_eq!(sentence(&ClusterView::default(), &[]).0, HealthLevel::Broken);
}

#[test]
fn one_dead_node_degrades_and_says_what_to_do() {
    let v = agreed(vec![node("a"), node("b"), dead("c", 65_000)]);
    let (level, text) = sentence(&v, &[]);
    assert_eq!(level, HealthLevel::Degraded);
    assert!(text.starts_with("2 of 3 nodes are ready; c is dead for 1m5s"), "{text}");
    assert!(text.contains("start it again"), "{text}");
}

#[test]
fn two_dead_nodes_break_it_with_the_range_and_the_quorum() {
    let v = agreed(vec![node("a"), dead("b", 65_000), dead("c", 5000)]);
    let h = with(&v, &[], health::health);
    assert_eq!(h.level, HealthLevel::Broken);
    assert!(h.sentence.contains("to now may be missing because b and c are dead"), "{}", h.sentence);
    assert!(h.sentence.contains("start b or c again"), "{}", h.sentence);
    assert!(h.issues.iter().any(|i| i.cause.contains("remote write is refused: 1 of 3")), "{:?}", h.issues);
}

#[test]
fn who_is_not_reached_or_sees_otherwise_is_named() {
    let mut v = agreed(vec![node("a"), node("b"), node("c")]);
    let (level, text) = sentence(&v, &["b"]);
    assert!(
        level == HealthLevel::Degraded && text.contains("b is alive but cannot be reached from a"),
        "{text}"
    );
    let mut c = node("c");
    c.record.ring_hash = 1;
    v.members.insert("c".into(), std::sync::Arc::new(c));
    let line = health::agreement(&v).line;
    assert_eq!(line, "views differ (2/3 agree): c see a different set of ready nodes than a");
    assert!(sentence(&v, &[]).1.contains("c see a different set of ready nodes than a"));
}

fn covers(
    v: &ClusterView,
    hours: i64,
    columns: usize,
) -> (Vec<CoverageLevel>, Vec<coverage::UncoveredRange>) {
    let c = with(v, &[], |f| coverage::compute(f, hours * HOUR, columns));
    assert!(c.columns.windows(2).all(|w| w[0].until + 1 == w[1].from), "columns without holes");
    assert!(c.columns.last().is_some_and(|l| l.from <= NOW && l.until >= NOW), "the last one is now");
    (c.columns.into_iter().map(|c| c.cover).collect(), c.weak)
}

#[test]
fn the_strip_tells_empty_covered_single_and_missing_apart() {
    let (strip, weak) = covers(&agreed(vec![node("a"), node("b")]), 4, 8);
    assert_eq!((strip[0], strip[7], weak.len()), (CoverageLevel::Empty, CoverageLevel::Covered, 0));

    let mut b = node("b");
    b.record.head.unreplicated = vec![TimeRange { from: NOW - HOUR, until: NOW - HOUR / 2 }];
    let (strip, weak) = covers(&agreed(vec![node("a"), b.clone()]), 1, 4);
    assert_eq!((strip[0], strip[3]), (CoverageLevel::SingleCopy, CoverageLevel::Covered));
    assert_eq!(weak[0].cause, "only b holds it");

    b.liveness = Liveness::Dead { since: NOW - 1000 };
    let (strip, weak) = covers(&agreed(vec![node("a"), b]), 1, 4);
    assert_eq!((strip[0], strip[3]), (CoverageLevel::Missing, CoverageLevel::SingleCopy));
    assert_eq!((weak[0].cover, weak[0].cause.as_str()), (CoverageLevel::Missing, "b is dead"));
}

#[test]
fn a_dead_node_that_said_nothing_of_its_head_leaves_empty_times_empty() {
    let mut b = dead("b", 1000);
    b.record.head.min_time = None;
    let (strip, weak) = covers(&agreed(vec![node("a"), b]), 4, 8);
    assert_eq!((strip[0], strip[7]), (CoverageLevel::Empty, CoverageLevel::SingleCopy));
    assert_eq!(weak[0].from, NOW - HOUR, "as far as anything was stored");
}

#[test]
fn an_unread_bucket_may_have_all_that_is_older_than_the_node() {
    let mut a = node("a");
    a.record.since = NOW - HOUR / 2;
    let v = agreed(vec![a]);
    let unread = CatalogueView::default();
    let input = quiet(&v, &unread, NOW);
    let c = coverage::compute(&input, HOUR, 4);
    let missing = |at: usize| c.columns[at].cover == CoverageLevel::Missing;
    assert_eq!((missing(0), missing(3)), (true, false));
    assert_eq!(coverage::compute(&input, HOUR, usize::MAX).columns.len(), coverage::COLUMNS_MAX);
    assert_eq!(coverage::compute(&input, 0, 0).columns.len(), 1);
}

#[test]
fn stopping_is_safe_with_a_quorum_and_replicas_only() {
    let reasons = |v: &ClusterView| with(v, &[], safe_to_stop::blocking_reasons);
    assert_eq!(reasons(&agreed(vec![node("a"), node("b"), node("c")])), Vec::<String>::new());
    let one = reasons(&agreed(vec![node("a"), node("b"), dead("c", 5000)]));
    assert!(one[0].contains("remote write would be refused: 1 of 3"), "{one:?}");
    assert!(one[0].ends_with("bring back c first") && one[1].contains("c is away too"), "{one:?}");
    assert!(reasons(&agreed(vec![node("a")]))[0].contains("no other node is ready"));
    assert!(reasons(&ClusterView::default())[0].contains("wait"));

    let mut a = node("a");
    a.record.head.unreplicated = vec![TimeRange { from: NOW - HOUR, until: NOW - HOUR / 2 }];
    let unreplicated = reasons(&agreed(vec![a.clone(), node("b"), node("c")]));
    assert!(
        unreplicated.len() == 1 && unreplicated[0].contains("this node has the only copy of some of it"),
        "{unreplicated:?}"
    );
    a.record.head.unreplicated[0].until = i64::MAX;
    let lasting = with(&agreed(vec![a.clone(), node("b"), node("c")]), &[], safe_to_stop::reasons_to_return);
    assert!(lasting[0].contains("a job that differs between nodes"), "{lasting:?}");
    let mut b = node("b");
    b.record.bucket.clone_from(&a.record.bucket);
    assert_eq!(reasons(&agreed(vec![a, b, node("c")])), Vec::<String>::new(), "a drain uploads it for b");
}

#[test]
fn a_plan_says_who_is_asked_and_who_is_not() {
    let mut young = node("c");
    young.record.head.min_time = Some(NOW);
    young.record.bucket = node("a").record.bucket;
    let v = agreed(vec![node("a"), node("b"), young, dead("d", 10)]);
    let e = with(&v, &["b"], |f| explain::explain_range(f, NOW - HOUR, NOW - 45 * 60_000));
    assert!(
        e.asked
            .iter()
            .any(|a| a.node == "b" && a.own && a.why.iter().any(|w| w.contains("could not be reached")))
    );
    let not: Vec<(&str, &str)> = e.not_asked.iter().map(|(n, w)| (n.as_str(), w.as_str())).collect();
    assert_eq!(not, [("c", "it has no data in this time range"), ("d", "it is dead")]);
    let (owners, rank) = explain::explain_target(&v, 7, 2);
    assert_eq!((owners.len(), rank.len()), (2, 3));
    assert!(rank[0].starts_with(&owners[0]), "{rank:?} {owners:?}");
}

#[test]
fn targets_that_nobody_scrapes_are_a_problem_and_who_knew_them_is_named() {
    let keys: koios_cluster::view::known_targets::TargetKeys = [1, 2].into_iter().collect();
    let mut gone = dead("b", 65_000);
    gone.record.targets = Some(keys.digest());
    let mut v = agreed(vec![node("a"), node("c"), gone]);
    let mut learner = koios_cluster::view::known_targets::TargetLearner::default();
    learner.set_own(koios_cluster::view::known_targets::TargetKeys::default());
    std::sync::Arc::make_mut(v.members.get_mut("c").expect("a member")).record.targets = Some(0);
    learner.update(0, &v);
    learner.record_targets("b", keys);
    learner.update(1, &v);
    v.known = learner.known();
    let issues = with(&v, &[], health::health).issues;
    let issue = issues.iter().find(|i| i.cause.contains("scraped by nobody")).expect("an issue");
    assert_eq!(issue.cause, "2 targets are scraped by nobody: only b, which is dead, knows them");
    assert_eq!(issue.advice, "start b again, or give its configuration to another node");
}

#[test]
fn a_busy_node_is_busy_and_not_away() {
    let v = agreed(vec![node("a"), node("b")]);
    let health_with = |waiting, oldest_ms| {
        let catalogue = read();
        let queue = |m: &Member| match m.name.as_str() {
            "b" => QueueLength { waiting, oldest_ms },
            _ => QueueLength::default(),
        };
        health::health(&StatusInput { queue: &queue, ..quiet(&v, &catalogue, NOW) })
    };
    assert_eq!(health_with(40, 900).level, HealthLevel::Healthy, "they have their turn soon");
    let health = health_with(40, 3100);
    assert_eq!(health.level, HealthLevel::Degraded);
    assert_eq!(
        health.sentence,
        "2 of 2 nodes are ready; b is busy: 40 requests of other nodes wait there, the first for 3s: run fewer or \
         smaller queries at a time, or add nodes"
    );
}

#[test]
fn a_prometheus_that_is_away_is_named() {
    let v = agreed(vec![node("a"), node("b")]);
    let health_with = |is_covered| {
        let (name, error) = ("the Prometheus of sidecar b".to_owned(), "connection refused".to_owned());
        let away = [AbsentEndpoint { name, error, last_seen_ms: Some(NOW - 180_000), is_covered }];
        let catalogue = read();
        let health = health::health(&StatusInput { endpoints: &away, ..quiet(&v, &catalogue, NOW) });
        (health.level, health.issues[0].cause.clone())
    };
    let (level, cause) = health_with(true);
    assert_eq!(level, HealthLevel::Degraded);
    assert_eq!(
        cause,
        "the Prometheus of sidecar b does not respond for 3m and its replica answers (connection refused)"
    );
    assert_eq!(health_with(false).0, HealthLevel::Broken);
}

#[test]
fn problems_of_peers_come_once_and_name_their_node() {
    let of = |cause: &str| Problem { is_failing: true, cause: cause.into(), advice: String::new() };
    let peers = [("b", vec![of("no bucket"), of("b is full")]), ("c", vec![of("cannot upload")])];
    let all = all_problems(vec![of("no bucket")], peers.into_iter());
    assert_eq!(all, [of("no bucket"), of("b is full"), of("c reports: cannot upload")]);
}
