//! Tests of the order of turns. Nobody gets a turn for having waited long during the first 100 ms.

use super::*;

const MS: u64 = 1_000_000;

type Queue = RunQueue<&'static str>;

fn ticket(rank: u8) -> Ticket {
    Ticket { rank, busy_tenant: None, begun_ns: 0 }
}

fn enter(queue: &mut Queue, now_ns: u64, rank: u8, who: &'static str) -> Option<&'static str> {
    queue.push(ticket(rank), who);
    queue.pop(now_ns).map(|(_, who)| who)
}

fn finish_slice(queue: &mut Queue, now_ns: u64) -> Option<&'static str> {
    queue.finish_slice(Ticket { begun_ns: queue.running[0], ..ticket(0) });
    queue.pop(now_ns).map(|(_, who)| who)
}

fn end_slice(queue: &mut Queue, now_ns: u64, rank: u8, who: &'static str) -> Option<&'static str> {
    queue.finish_slice(Ticket { begun_ns: queue.running[0], ..ticket(0) });
    enter(queue, now_ns, rank, who)
}

#[test]
fn short_work_runs_before_long_work_and_merges_come_last() {
    let mut q = Queue::new(1);
    assert_eq!(enter(&mut q, 0, rank(Work::Query, 0), "running"), Some("running"));
    for (who, work, used) in [
        ("merge", Work::Background, 0),
        ("long", Work::Query, 900 * MS),
        ("short", Work::Query, 0),
        ("page", Work::Scrape, 0),
        ("second", Work::Query, 0),
        ("large page", Work::Scrape, 30 * MS),
    ] {
        assert_eq!(enter(&mut q, MS, rank(work, used), who), None);
    }
    let order: Vec<_> = std::iter::from_fn(|| finish_slice(&mut q, 2 * MS)).collect();
    assert_eq!(order, ["page", "short", "second", "large page", "long", "merge"]);
}

#[test]
fn a_slice_ends_only_for_equal_or_better_ranks() {
    let mut q = Queue::new(1);
    enter(&mut q, 0, 1, "a");
    assert_eq!(end_slice(&mut q, MS, 3, "a"), Some("a"), "nobody waits");
    enter(&mut q, MS, 4, "b");
    assert_eq!(end_slice(&mut q, MS, 3, "a"), Some("a"), "b ranks lower");
    assert_eq!(end_slice(&mut q, MS, 4, "a"), Some("b"));
    assert_eq!(end_slice(&mut q, MS, 4, "b"), Some("a"), "they take turns");
    enter(&mut q, MS, 1, "small");
    assert_eq!(end_slice(&mut q, MS, 4, "a"), Some("small"));
    assert_eq!(finish_slice(&mut q, MS), Some("b"));
}

#[test]
fn nothing_starves() {
    let mut q = Queue::new(1);
    enter(&mut q, 0, 1, "query");
    enter(&mut q, 0, 5, "merge");
    let mut merged = 0;
    for now in 1..=1000 {
        enter(&mut q, now * MS, 1, "query");
        merged += u32::from(finish_slice(&mut q, now * MS) == Some("merge"));
        if merged > 0 && q.waiting.keys().all(|(rank, _)| *rank < 5) {
            enter(&mut q, now * MS, 5, "merge");
        }
    }
    // The queries that wait are as old as the merge, so it does not get every tenth of a second.
    assert!((1..=10).contains(&merged), "{merged} turns in a second");
}

#[test]
fn one_more_runs_when_the_others_cannot_be_paused() {
    let mut q = Queue::new(2);
    enter(&mut q, 0, 1, "a");
    enter(&mut q, 0, 1, "b");
    enter(&mut q, MS, 1, "c");
    assert_eq!(q.pop_if_stalled(STALLED_NS - 1), None);
    assert_eq!(q.pop_if_stalled(STALLED_NS), Some((Ticket { begun_ns: STALLED_NS, ..ticket(1) }, "c")));
    enter(&mut q, STALLED_NS, 1, "d");
    assert_eq!(q.pop_if_stalled(STALLED_NS + MS), None, "one at a time");
    assert_eq!(end_slice(&mut q, STALLED_NS + MS, 2, "a"), None, "back to two");
    assert_eq!((finish_slice(&mut q, STALLED_NS + 2 * MS), q.waiting()), (Some("d"), 1));
}

#[test]
fn a_blocked_computation_takes_no_processor() {
    let mut q = Queue::new(1);
    enter(&mut q, 0, 5, "blocked");
    assert!(!q.has_free_processor(BLOCKED_NS - 1, None));
    assert_eq!(enter(&mut q, BLOCKED_NS, 1, "a"), Some("a"));
    assert_eq!(enter(&mut q, BLOCKED_NS, 1, "b"), None);
    assert_eq!(finish_slice(&mut q, BLOCKED_NS + MS), None, "its end frees none either");
    assert_eq!(finish_slice(&mut q, BLOCKED_NS + MS), Some("b"));
}

/// Runs 20 s of slices of 5 ms on four processors. Each of `backlogs` is a tenant with so many endless computations.
/// Returns the processors that each has used in the second half.
fn shares(backlogs: &[usize], has_light_tenant: bool) -> Vec<f64> {
    let mut q = RunQueue::<TenantId>::new(4);
    for (tenant, count) in (0..).zip(backlogs) {
        (0..*count).for_each(|_| q.push(ticket(1), tenant));
    }
    let mut used = vec![0.0; backlogs.len()];
    for now in (0..20_000).step_by(5).map(|ms| ms * MS) {
        if has_light_tenant {
            q.tenants.charge(99, now, 1);
        }
        let running: Vec<_> = std::iter::from_fn(|| q.pop(now)).collect();
        for (held, tenant) in running {
            q.tenants.charge(tenant, now, 5 * MS);
            q.finish_slice(held);
            q.push(q.ticket(now, 1, Some(tenant)), tenant);
            used[tenant as usize] += if now >= 10_000 * MS { 1.0 / 2000.0 } else { 0.0 };
        }
    }
    used.into_iter().map(|processors: f64| (processors * 10.0).round() / 10.0).collect()
}

#[test]
fn busy_tenants_get_equal_shares_and_leave_a_quarter_to_light_ones() {
    assert_eq!(shares(&[100], false), [4.0]);
    assert_eq!(shares(&[100], true), [3.0]);
    assert_eq!(shares(&[100, 4], false), [2.0, 2.0]);
    assert_eq!(shares(&[100, 4], true), [1.5, 1.5]);
}

#[test]
fn work_that_cannot_be_paused_gives_a_busy_tenant_no_further_processor() {
    let mut q = Queue::new(2);
    q.tenants.charge(1, 0, 5000 * MS);
    q.tenants.charge(2, 0, MS);
    for who in ["busy", "busy too"] {
        q.push(q.ticket(0, 1, Some(1)), who);
    }
    assert!(q.pop(0).is_some());
    assert_eq!(q.pop_if_stalled(10 * STALLED_NS), None);
    assert_eq!([1, 2].map(|tenant| q.has_free_processor(0, Some(tenant))), [false, true]);
    assert!(q.pop_if_stalled(BUSY_STALLED_NS).is_some());
}
