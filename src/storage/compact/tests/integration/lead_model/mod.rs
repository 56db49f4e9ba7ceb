//! Model check: all interleavings of compactors on one bucket, with the decision functions of the product.
//!
//! There are two leaders that both think that they hold the lease, a cleaner that removes abandoned uploads and marks
//! superseded blocks, and two workers that delete. Reading and acting are separate steps, so each may pause in between,
//! a leader also for ever. There is no clock, so no delay protects anything. The store may have one fault: an
//! incomplete upload, or a block that loses files. The search is breadth first.
//!
//! With all rules nothing is lost, and no partial upload, partial deletion or mark is left at the end. Without any one
//! rule there is a loss, and the search finds the shortest path to it.

mod model;
mod search;

use model::{Fault, Rule, World};
use search::{Found, search};

/// Most states of one search.
const STATES_MAX: usize = 40_000_000;

fn check(world: &World) -> Found {
    let found = search(world, STATES_MAX);
    println!("{world:?}: {found}");
    found
}

fn holds(plans: model::Plans, fault: Fault) {
    let found = check(&World { plans, fault, without: None });
    assert!(found.loss.is_none(), "{found}");
    assert!(found.left_behind.is_none(), "{found}");
    assert!(found.states > 100_000, "hardly anything was tried: {found}");
}

#[test]
fn with_all_rules_two_that_do_the_same_lose_nothing_and_leave_nothing_behind() {
    holds(model::SAME, Fault::None);
    holds(model::SAME, Fault::ShortUpload);
}

#[test]
fn with_all_rules_two_that_overlap_lose_nothing_and_leave_nothing_behind() {
    holds(model::CROSSED, Fault::None);
    holds(model::CROSSED, Fault::Rot);
}

/// 45 million states: too many for every run. `KOIOS_TEST_ALL_CASES=1` asks for them.
#[test]
fn with_all_rules_the_large_worlds_hold_too() {
    let all = std::env::var_os("KOIOS_TEST_ALL_CASES").is_some();
    for (plans, fault) in [
        (model::CROSSED, Fault::ShortUpload),
        (model::SAME, Fault::Rot),
        (model::MORE, Fault::None),
        (model::MORE, Fault::ShortUpload),
        (model::MORE, Fault::Rot),
    ]
    .into_iter()
    .take(if all { usize::MAX } else { 1 })
    {
        holds(plans, fault);
    }
}

#[test]
fn without_any_one_rule_there_is_a_loss() {
    for (rule, fault) in [
        (Rule::DecisionKey, Fault::None),
        (Rule::SoundBeforeMark, Fault::ShortUpload),
        (Rule::TotalOrder, Fault::None),
        (Rule::ResolveBeforeDeletion, Fault::Rot),
    ] {
        let found = check(&World { plans: model::SAME, fault, without: Some(rule) });
        assert!(found.loss.is_some(), "{rule:?} is not needed: {found}");
    }
}
