//! Examples and random sequences of hedging decisions.

use super::*;
use proptest::prelude::*;

#[test]
fn a_holder_is_late_after_what_most_take_within_bounds() {
    let mut j = HedgePolicy::default();
    assert_eq!(j.hedge_delay_ms(RequestClass::Blocks), LATE_UNKNOWN_MS);
    (0..100).for_each(|_| j.record_latency(RequestClass::Blocks, 400));
    assert_eq!(j.hedge_delay_ms(RequestClass::Blocks), LATE_FLOOR_MS);
    assert_eq!(j.hedge_delay_ms(RequestClass::Head), LATE_UNKNOWN_MS, "classes are apart");
    (0..100).for_each(|_| j.record_latency(RequestClass::Blocks, 100_000));
    assert!((100..130).contains(&j.hedge_delay_ms(RequestClass::Blocks)));
    (0..2000).for_each(|_| j.record_latency(RequestClass::Blocks, 60_000_000));
    assert_eq!(j.hedge_delay_ms(RequestClass::Blocks), LATE_CAP_MS);
    assert_eq!(j.head_timeout_ms(), LATE_UNKNOWN_MS * HEAD_FACTOR);
}

#[test]
fn a_node_that_is_late_again_and_again_is_asked_last_for_a_while() {
    let mut j = HedgePolicy::default();
    j.record_late("a", 0);
    j.record_late("a", 0);
    assert!(!j.should_avoid("a", 0));
    j.record_late("a", 5);
    assert!(j.should_avoid("a", 5) && !j.should_avoid("b", 5) && !j.should_avoid("a", 5 + MARK_MS));
    j.record_response("a", false, 5);
    assert!(!j.should_avoid("a", 5), "one good answer is enough");
    j.record_overloaded("b", 7);
    assert!(j.should_avoid("b", 7) && !j.should_avoid("b", 7 + MARK_MS));
}

#[test]
fn one_slow_node_is_hedged_around_and_many_are_not() {
    let mut j = HedgePolicy::default();
    let slow = |j: &mut HedgePolicy, peer: &str| (0..SLOW_AFTER).for_each(|_| j.record_late(peer, 0));
    slow(&mut j, "a");
    assert_eq!(j.try_hedge(3, 1), Ok(()), "of three one may be slow");
    slow(&mut j, "b");
    assert_eq!(j.try_hedge(3, 1), Err(HedgeDenied::TooManySlow));
    assert_eq!(j.try_hedge(10, 1), Ok(()), "two of ten are a fifth");
    j.record_overloaded("c", 0);
    assert_eq!(j.try_hedge(10, 1), Err(HedgeDenied::TooManySlow), "no room counts as slow");
    assert_eq!(j.try_hedge(10, 1 + MARK_MS), Ok(()), "later nobody is");
}

#[test]
fn when_most_nodes_answer_late_only_silent_ones_are_avoided() {
    let mut j = HedgePolicy::default();
    let avoided = |j: &HedgePolicy, now| ["a", "b", "c", "d"].map(|peer| j.should_avoid(peer, now));
    let all_late =
        |j: &mut HedgePolicy, now| ["a", "b", "c", "d"].repeat(3).iter().for_each(|p| j.record_late(p, now));
    j.record_sent(5);
    all_late(&mut j, 0);
    for peer in ["a", "b", "c"] {
        assert_eq!(avoided(&j, 900), [true; 4]);
        j.record_response(peer, true, 900);
    }
    assert_eq!(avoided(&j, 900), [false, false, false, true]);
    j.record_overloaded("a", 900);
    assert_eq!(avoided(&j, 900), [true, false, false, true]);
    all_late(&mut j, MARK_MS);
    assert_eq!(avoided(&j, 900 + MARK_MS), [true; 4], "they have stopped answering");
}

#[test]
fn a_cold_query_leaves_no_node_avoided_although_it_raises_the_delay() {
    let (clock, class) = (koios_model::ManualClock::at(0), RequestClass::Blocks);
    let hedger = Hedger::new(clock.clone(), true);
    let (begun, delay) = (hedger.now_us(), hedger.hedge_delay(class));
    hedger.record_sent(3);
    ["a", "b"].repeat(20).iter().for_each(|peer| hedger.record_late(peer));
    for peer in ["a", "b"] {
        clock.advance_ms(1000);
        (0..20).for_each(|_| hedger.record_latency(peer, class, begun, delay));
    }
    assert!(!hedger.should_avoid("a") && !hedger.should_avoid("b"));
    hedger.record_latency("a", class, hedger.now_us(), delay);
    assert!(!hedger.should_avoid("a") && hedger.should_avoid("b"), "now it alone is late");
}

#[test]
fn what_is_remembered_is_bounded() {
    let mut j = HedgePolicy::default();
    (0..3 * PEERS_MAX).for_each(|i| j.record_late(&i.to_string(), 0));
    assert!(j.peers.len() <= PEERS_MAX);
}

proptest! {
    /// For any sequence of events: hedged requests stay within 5 % and their burst, retries within 10 % and theirs.
    #[test]
    fn extras_stay_within_their_budgets(events in proptest::collection::vec((0u8..6, 0u8..5), 0..4000)) {
        let mut j = HedgePolicy::default();
        let (mut sent, mut hedged, mut retried) = (0u64, 0u64, 0u64);
        for (now, (event, peer)) in events.into_iter().enumerate() {
            let (now, peer) = (now as u64 * 50, format!("n{peer}"));
            match event {
                0 | 1 => { j.record_sent(5); sent += 1; }
                2 => { j.record_latency(RequestClass::Blocks, now % 70_000); j.record_response(&peer, now % 3 == 0, now); }
                3 => j.record_late(&peer, now),
                4 => hedged += u64::from(j.try_hedge(5, now).is_ok()),
                _ => { j.record_overloaded(&peer, now); retried += u64::from(j.try_retry()); }
            }
            prop_assert!(hedged <= HEDGE_BURST + sent * HEDGE_PERCENT / 100);
            prop_assert!(retried <= RETRY_BURST + sent * RETRY_PERCENT / 100);
            prop_assert!((LATE_FLOOR_MS..=LATE_CAP_MS).contains(&j.hedge_delay_ms(RequestClass::Blocks)));
        }
    }
}

#[test]
fn a_node_that_is_behind_again_and_again_is_left_out_until_it_answers_in_time() {
    let mut policy = HedgePolicy::default();
    (0..9).for_each(|_| policy.record_behind("b", 0, 300));
    policy.record_behind("b", 1_000, 1_300);
    policy.record_in_time("b", 1_400);
    assert!(!policy.is_left_out("b", 1_400), "one pause counts once");
    policy.record_behind("b", 2_000, 2_300);
    assert!(policy.is_left_out("b", 2_300) && policy.should_avoid("b", 2_300) && !policy.lags("c", 2_300));
    assert!(!policy.is_left_out("b", 20_000) && policy.lags("b", 20_000), "it is tried again");
    policy.record_behind("b", 20_000, 20_300);
    assert!(policy.is_left_out("b", 20_300), "once is enough now");
    [40_000, 43_000].into_iter().for_each(|now| policy.record_in_time("b", now));
    assert!(!policy.lags("b", 43_000));
}
