//! WAL recovery: the actions one by one, and every interleaving of a returning node with two recovering peers.

use super::*;
use std::collections::BTreeSet;

const S: u64 = 1_000_000_000;

fn log() -> WalId {
    WalId { node: "a".into(), log: 7 }
}

fn decision(verdict: RecoveryVerdict, by: &str, generation: u64) -> RecoveryDecision {
    RecoveryDecision { verdict, by: by.into(), generation, cluster: None }
}

impl RecoveryWatcher {
    /// With the wait of a node that has this rank among the candidates.
    pub(crate) fn update(
        &mut self,
        now_ns: u64,
        log: &WalId,
        seen: ArchivedWalState,
        alive: bool,
        rank: u64,
    ) -> Option<RecoveryAction> {
        self.update_with_wait(now_ns, log, seen, alive, SILENCE_NS + rank * RANK_NS)
    }
}

#[test]
fn keys_sort_by_number_and_decisions_read_back() {
    assert_eq!(log().segment_key(3), "_koios/wal/a/00000000000000000007/00000003");
    assert!(log().decision_key(9) < log().decision_key(10) && log().decision_key(10) < log().commit_key());
    for d in [
        decision(RecoveryVerdict::Resumed, "a", 1),
        decision(RecoveryVerdict::Recovered { through: 4 }, "b", 2),
    ] {
        let text = serde_json::to_string(&d).unwrap();
        assert_eq!(serde_json::from_str::<RecoveryDecision>(&text).unwrap(), d);
    }
    let commit = RecoveryCommit { block: Some("nonsense".into()), meta: String::new(), by: "b".into() };
    assert_eq!(commit.block_id(), None);
}

#[test]
fn only_silence_is_recovered() {
    let mut w = RecoveryWatcher::default();
    let mut seen = ArchivedWalState { last_segment: Some(2), ..ArchivedWalState::default() };
    assert_eq!(w.update(0, &log(), seen.clone(), false, 0), None);
    assert_eq!(w.update(599 * S, &log(), seen.clone(), false, 0), None);
    assert_eq!(w.update(600 * S, &log(), seen.clone(), false, 1), None, "the next in rank waits longer");
    assert_eq!(
        w.update(600 * S, &log(), seen.clone(), false, 0),
        Some(RecoveryAction::Recover { term: 0, through: 2 })
    );
    assert_eq!(w.update(601 * S, &log(), seen.clone(), true, 0), None, "gossip hears it");
    assert_eq!(w.update(1200 * S, &log(), seen.clone(), false, 0), None);
    seen.last = Some((0, decision(RecoveryVerdict::Resumed, "a", 3)));
    assert_eq!(w.update(1210 * S, &log(), seen.clone(), false, 0), None, "it came back: from the start");
    assert_eq!(
        w.update(1810 * S, &log(), seen.clone(), false, 0),
        Some(RecoveryAction::Recover { term: 1, through: 2 })
    );
    seen.last = Some((1, decision(RecoveryVerdict::Recovered { through: 2 }, "b", 1)));
    assert_eq!(w.update(1811 * S, &log(), seen.clone(), true, 0), None, "b works on it");
    assert_eq!(
        w.update(3000 * S, &log(), seen.clone(), false, 0),
        Some(RecoveryAction::FinishRecovery { through: 2 })
    );
    seen.commit = Some(RecoveryCommit { block: None, meta: String::new(), by: "b".into() });
    assert_eq!(w.update(3001 * S, &log(), seen.clone(), false, 0), None);
    assert_eq!(w.update(9000 * S, &log(), seen, false, 0), None, "done");
    w.retain(|_| false);
    assert_eq!(w.update(9001 * S, &log(), ArchivedWalState::default(), false, 0), None);
    assert_eq!(
        w.update(99_000 * S, &log(), ArchivedWalState::default(), false, 0),
        None,
        "nothing was shipped"
    );
}

#[test]
fn a_returning_node_resumes_or_obeys() {
    let mut seen = ArchivedWalState::default();
    assert_eq!(resume_action(&log(), 5, &seen), ResumeAction::Resume { term: 0 });
    seen.last = Some((0, decision(RecoveryVerdict::Resumed, "a", 5)));
    assert_eq!(resume_action(&log(), 5, &seen), ResumeAction::Continue);
    assert_eq!(
        resume_action(&log(), 6, &seen),
        ResumeAction::Resume { term: 1 },
        "each start is a sign of life"
    );
    seen.last = Some((1, decision(RecoveryVerdict::Recovered { through: 9 }, "b", 1)));
    assert_eq!(resume_action(&log(), 6, &seen), ResumeAction::AcceptRecovery { through: 9, block: None });
}

#[test]
fn lost_replies_and_transient_refusals_are_judged_by_reading() {
    let mine = decision(RecoveryVerdict::Recovered { through: 1 }, "b", 2);
    assert_eq!(decide_outcome(&mine, &CreateResult::Won), DecisionOutcome::Won);
    assert_eq!(decide_outcome(&mine, &CreateResult::Holds(mine.clone())), DecisionOutcome::Won);
    assert_eq!(
        decide_outcome(&mine, &CreateResult::Holds(decision(RecoveryVerdict::Resumed, "a", 2))),
        DecisionOutcome::Lost
    );
    assert_eq!(decide_outcome(&mine, &CreateResult::Absent), DecisionOutcome::Retry);
}

/// The bucket and three nodes. Each node reads the chain, then creates a decision under the next number; any time may
/// pass between the two. State: the decisions, and what each node has read.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Model {
    chain: Vec<u8>,
    saw: [Option<usize>; 3],
    won: [u8; 3],
}

const NODE: usize = 0;

/// In every interleaving, a chain has at most one `adopted` with nothing after it, and no node believes that it won a
/// decision of another node.
#[test]
fn exactly_one_wins_in_every_interleaving() {
    let start = Model { chain: Vec::new(), saw: [None; 3], won: [0; 3] };
    let mut known: BTreeSet<Model> = BTreeSet::new();
    let mut todo = vec![start];
    while let Some(m) = todo.pop() {
        if !known.insert(m.clone()) || m.chain.len() > 4 {
            continue;
        }
        let recovered: Vec<usize> = (0..m.chain.len()).filter(|i| m.chain[*i] != NODE as u8).collect();
        assert!(recovered.len() <= 1, "{:?}", m.chain);
        assert!(recovered.first().is_none_or(|i| i + 1 == m.chain.len()), "{:?}", m.chain);
        assert_eq!(m.won.iter().map(|w| usize::from(*w)).sum::<usize>(), m.chain.len());
        for who in 0..3 {
            let mut next = m.clone();
            match m.saw[who] {
                None => next.saw[who] = Some(m.chain.len()),
                Some(term) => {
                    next.saw[who] = None;
                    act(&mut next, who, term);
                }
            }
            todo.push(next);
        }
    }
    assert!(known.len() > 100, "{} states", known.len());
}

fn act(m: &mut Model, who: usize, term: usize) {
    let decision_of = |i: usize| match m.chain[i] as usize {
        NODE => decision(RecoveryVerdict::Resumed, "a", i as u64),
        other => decision(RecoveryVerdict::Recovered { through: 1 }, &format!("peer {other}"), 0),
    };
    let last = term.checked_sub(1).map(|i| (i as u64, decision_of(i)));
    let seen = ArchivedWalState { last_segment: Some(1), last, commit: None };
    let wants = if who == NODE {
        matches!(resume_action(&log(), 99, &seen), ResumeAction::Resume { .. })
    } else {
        let mut w = RecoveryWatcher::default();
        w.update_with_wait(0, &log(), seen.clone(), false, 0);
        matches!(w.update_with_wait(0, &log(), seen.clone(), false, 0), Some(RecoveryAction::Recover { .. }))
    };
    assert!(!wants || seen.next_term() == term as u64);
    // Create-if-absent.
    if wants && m.chain.len() == term {
        m.chain.push(who as u8);
        m.won[who] += 1;
    }
}
