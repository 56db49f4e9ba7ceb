//! Quorum writes: every outcome of small batches, and properties of random ones.

use super::*;
use koios_cluster::ownership::replica_placement::{
    QuorumUnavailable, place_series, quorum, replication_factor,
};
use koios_test_members::member;
use proptest::prelude::*;

fn ring(zones: &[&str]) -> Vec<Arc<Member>> {
    zones.iter().enumerate().map(|(i, z)| Arc::new(member(&format!("n{i}"), z, 1))).collect()
}

fn placed(ring: &[Arc<Member>], series: usize) -> Vec<Result<ReplicaPlacement, QuorumUnavailable>> {
    (0..series as u64).map(|key| place_series(ring, key, &|_| true)).collect()
}

/// Nodes whose answer for an undecided series is still missing.
fn pending_nodes<R>(q: &QuorumWrite<R>) -> std::collections::BTreeSet<String> {
    let open =
        q.state_of.iter().map(|at| &q.states[*at as usize]).filter(|s| s.state == SeriesWriteState::Open);
    open.flat_map(|s| &s.pending).map(|m| m.name.clone()).collect()
}

fn outcome(code: usize) -> ReplicaResult<&'static str> {
    [ReplicaResult::Stored, ReplicaResult::Refused("conflict"), ReplicaResult::Failed][code].clone()
}

impl<R> WriteOutcome<R> {
    /// Whether every series is stored.
    pub(crate) fn is_stored(&self) -> bool {
        self.refused.is_empty() && self.unavailable.is_empty()
    }
}

/// All answers of all replicas of one series, in every order, for rings of one to three nodes.
#[test]
fn every_outcome_of_one_series() {
    for n in 1..=3usize {
        let w = quorum(replication_factor(n));
        for code in 0..3usize.pow(n as u32) {
            for turn in 0..n {
                let answers: Vec<usize> = (0..n).map(|i| code / 3usize.pow(i as u32) % 3).collect();
                let (mut q, first) = QuorumWrite::new(placed(&ring(&["a", "b", "c"][..n]), 1));
                assert_eq!(first.len(), n);
                for i in (0..n).map(|i| (i + turn) % n) {
                    q.record_response(&format!("n{i}"), &[(0, outcome(answers[i]))]);
                }
                let count = |what: usize| answers.iter().filter(|a| **a == what).count();
                let v = q.outcome().expect("all answered");
                let case = format!("{n} nodes, {answers:?}, turn {turn}");
                assert_eq!(v.is_stored(), count(0) >= w, "{case}");
                let hopeless = count(0) < w && count(0) + count(2) < w;
                assert_eq!(!v.refused.is_empty(), hopeless, "{case}");
                assert_eq!(v.is_retryable(), count(0) < w && !hopeless, "{case}");
            }
        }
    }
}

#[test]
fn requests_are_not_series() {
    // Two nodes each store a different half: two requests succeeded in part, but no series has two replicas.
    let (mut q, _) = QuorumWrite::new(placed(&ring(&["a", "b", "c"]), 2));
    q.record_response("n0", &[(0, ReplicaResult::Stored), (1, ReplicaResult::Failed)]);
    q.record_response("n1", &[(0, ReplicaResult::Failed), (1, ReplicaResult::<&str>::Stored)]);
    assert!(q.outcome().is_none());
    q.record_failure("n2");
    assert_eq!(q.outcome().unwrap(), WriteOutcome { stored: 0, refused: vec![], unavailable: vec![0, 1] });
}

#[test]
fn spares_stand_in_and_late_answers_count() {
    let ring = ring(&["a", "b", "c", "c"]);
    let (mut q, first) = QuorumWrite::<&str>::new(placed(&ring, 1));
    let asked: Vec<&str> = first.iter().map(|s| s.node.name.as_str()).collect();
    let in_c = first.iter().find(|s| s.node.record.zone == "c").unwrap().node.name.clone();
    let more = q.record_failure(&in_c);
    assert_eq!(
        (more.len(), more[0].node.record.zone.as_str(), more[0].series.as_slice()),
        (1, "c", &[0][..])
    );
    assert!(!asked.contains(&more[0].node.name.as_str()));
    assert!(q.record_failure(&in_c).is_empty(), "given up once");
    q.record_response(&in_c, &[(0, ReplicaResult::Stored), (9, ReplicaResult::Stored)]);
    q.record_response(&in_c, &[(0, ReplicaResult::Stored)]);
    assert!(q.outcome().is_none(), "one node answering twice is one copy");
    q.record_response("stranger", &[(0, ReplicaResult::Stored)]);
    assert!(q.outcome().is_none());
    q.record_response("n0", &[(0, ReplicaResult::Stored)]);
    assert!(q.outcome().unwrap().is_stored());
}

#[test]
fn two_copies_in_one_zone_are_one() {
    let ring = ring(&["a", "a", "b", "c"]);
    let rule = ReplicaPlacement { nodes: ring[..3].to_vec(), spares: Vec::new(), quorum: 2, zones: 2 };
    let batch = || QuorumWrite::new(vec![Ok::<_, QuorumUnavailable>(rule.clone())]).0;
    let mut q: QuorumWrite<&str> = batch();
    q.record_response("n0", &[(0, ReplicaResult::Stored)]);
    q.record_response("n1", &[(0, ReplicaResult::Stored)]);
    assert!(q.outcome().is_none());
    q.record_failure("n2");
    assert!(q.outcome().unwrap().is_retryable());
    let mut q = batch();
    q.record_response("n2", &[(0, ReplicaResult::Refused("too old"))]);
    assert_eq!(q.outcome().unwrap().refused, [(0, "too old")], "no retry brings a second zone");
}

#[test]
fn what_has_no_place_is_unavailable_and_the_rest_goes_on() {
    let ring = ring(&["a", "b", "c"]);
    let none = place_series(&ring, 7, &|m| m.name == "n0");
    let (mut q, sends) = QuorumWrite::<&str>::new(vec![none, place_series(&ring, 8, &|_| true)]);
    assert!(sends.iter().all(|s| s.series == [1]));
    assert_eq!(pending_nodes(&q).len(), 3);
    q.record_response("n0", &[(1, ReplicaResult::Stored)]);
    q.record_response("n1", &[(1, ReplicaResult::Stored)]);
    assert_eq!(q.outcome().unwrap(), WriteOutcome { stored: 1, refused: vec![], unavailable: vec![0] });
    let (q, sends) = QuorumWrite::<&str>::new(Vec::<Result<ReplicaPlacement, QuorumUnavailable>>::new());
    assert!(sends.is_empty() && q.outcome().unwrap().is_stored());
}

proptest! {
    /// Whatever the nodes answer, in whatever order and however often: "stored" means that enough distinct nodes in
    /// enough distinct zones stored the series, "refused" means that the others could not be enough, and there is
    /// always an outcome.
    #[test]
    fn a_verdict_is_backed_by_nodes(
        zones in proptest::collection::vec(0u8..3, 1..7),
        series in 1usize..4,
        events in proptest::collection::vec((0usize..7, 0usize..4, 0usize..4), 0..60),
    ) {
        let text: Vec<String> = zones.iter().map(|z| format!("z{z}")).collect();
        let ring = ring(&text.iter().map(String::as_str).collect::<Vec<_>>());
        let placed = placed(&ring, series);
        let (mut q, mut sends) = QuorumWrite::new(placed.clone());
        let mut asked: Vec<(String, u32)> = Vec::new();
        let mut answers: Vec<(String, u32, bool)> = Vec::new();
        let mut note = |sends: &mut Vec<ReplicaWrite>| {
            for s in sends.drain(..) {
                for at in s.series {
                    assert!(!asked.contains(&(s.node.name.clone(), at)), "asked twice");
                    asked.push((s.node.name.clone(), at));
                }
            }
            asked.clone()
        };
        for (n, at, what) in events {
            let known = note(&mut sends);
            let (name, at) = (format!("n{}", n % ring.len()), (at % series) as u32);
            if q.outcome().is_some() || !known.contains(&(name.clone(), at)) {
                continue;
            }
            if what == 3 {
                sends = q.record_failure(&name);
            } else {
                // A node that answers again repeats its answer.
                let before = answers.iter().find(|(n, a, _)| *n == name && *a == at).map(|(_, _, yes)| *yes);
                let what = before.map_or(what, |yes| usize::from(!yes));
                if before.is_none() && what < 2 {
                    answers.push((name.clone(), at, what == 0));
                }
                sends = q.record_response(&name, &[(at, outcome(what))]);
            }
        }
        // Every node that does not answer is given up in the end.
        while q.outcome().is_none() {
            note(&mut sends);
            let next = pending_nodes(&q).pop_first().expect("an open series waits for a node");
            sends = q.record_failure(&next);
        }
        let v = q.outcome().unwrap();
        prop_assert_eq!(v.stored + v.refused.len() + v.unavailable.len(), series);
        for at in 0..series as u32 {
            let rule = placed[at as usize].as_ref().unwrap();
            let copies: Vec<Arc<Member>> =
                ring.iter().filter(|m| answers.contains(&(m.name.clone(), at, true))).cloned().collect();
            let open = !v.refused.iter().any(|(i, _)| *i == at) && !v.unavailable.contains(&at);
            if open {
                prop_assert!(rule.is_quorum(copies.iter()), "series {} without its copies", at);
            }
            if v.refused.iter().any(|(i, _)| *i == at) {
                prop_assert!(answers.iter().any(|(_, a, stored)| *a == at && !stored));
                prop_assert!(!rule.is_quorum(copies.iter()));
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..Default::default()
    })]

    #[test]
    fn sharing_a_placement_changes_nothing(
        placement_of in proptest::collection::vec(0u32..3, 12),
        answers in proptest::collection::vec((0usize..5, proptest::collection::vec((0u32..13, 0usize..3), 0..30)), 20),
    ) {
        let shared = placed(&ring(&["a", "a", "b", "c", "c"]), 4);
        let own = placement_of.iter().map(|at| shared[*at as usize].clone()).collect();
        let (mut alone, mut expected) = QuorumWrite::new(own);
        let (mut grouped, mut sends) = QuorumWrite::grouped(shared, placement_of);
        let shown = |sends: &[ReplicaWrite]| Vec::from_iter(sends.iter().map(|s| (s.node.name.clone(), s.series.clone())));
        for (node, results) in answers {
            prop_assert_eq!(shown(&sends), shown(&expected));
            let results = Vec::from_iter(results.into_iter().map(|(at, code)| (at, outcome(code))));
            [expected, sends] = [&mut alone, &mut grouped].map(|q| match results.len() {
                0..4 => q.record_failure(&format!("n{node}")),
                _ => q.record_response(&format!("n{node}"), &results),
            });
            prop_assert_eq!(grouped.outcome(), alone.outcome());
        }
    }
}
