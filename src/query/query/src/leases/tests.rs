//! Both sides of leases, with messages in any order and clocks that jump.

use koios_model::{Clock, ManualClock, Matcher};
use proptest::prelude::*;

use super::*;
use crate::request::fragment::FragmentRequest;
use crate::request::select_params::SelectParams;
use crate::testing::{member, view};

fn cluster(nodes: usize) -> ClusterView {
    view("a", ["a", "b", "c", "d"][..nodes].iter().map(|name| member(name, "B")).collect())
}

fn holder() -> Holder {
    ("b".to_owned(), 1)
}

fn lacks(value: usize) -> Promise {
    Promise("n".to_owned(), value.to_string())
}

fn label(value: usize) -> Matcher {
    Matcher::equal("n", value.to_string())
}

fn head() -> FragmentRequest {
    SelectParams::default().fragment(true, Vec::new(), false)
}

#[test]
fn a_write_waits_for_the_confirmation_or_the_end_of_the_lease() {
    let (view, mut granted, now) = (cluster(4), GrantedLeases::new(0), 10 * TERM_NS);
    assert_eq!(granted.grant(&view, &holder(), lacks(1), now), Some(0));
    assert_eq!(granted.revoke(now, &|promise| *promise == lacks(2)), []);
    let number = granted.revoke(now, &|_| true)[0].number;
    assert_eq!(granted.blocked_until(&view, number, now), Some(now + TERM_NS));
    assert_eq!(granted.blocked_until(&view, number - 1, now), None, "an earlier write");
    granted.confirm(number);
    assert_eq!(granted.blocked_until(&view, number, now), None);

    granted.grant(&view, &holder(), lacks(2), now);
    let number = granted.revoke(now, &|_| true)[0].number;
    assert_eq!(granted.blocked_until(&view, number, now + TERM_NS), None);
    assert_eq!(granted.grant(&view, &holder(), lacks(3), now + TERM_NS), None, "it did not confirm");
    assert_eq!(granted.grant(&view, &holder(), lacks(3), 100 * TERM_NS), Some(number));
}

#[test]
fn a_new_process_waits_for_the_leases_of_the_last_one() {
    let mut granted = GrantedLeases::new(5);
    assert_eq!(granted.blocked_until(&cluster(4), 0, 6), Some(5 + TERM_NS));
    assert_eq!(granted.blocked_until(&cluster(3), 0, 6), None);
    assert_eq!(granted.grant(&cluster(3), &holder(), lacks(1), 6), None);
    assert_eq!(granted.grant(&cluster(4), &("b".to_owned(), 2), lacks(1), 6), None, "it could not be told");
}

#[test]
fn a_lease_is_about_one_label_in_the_head_of_one_process() {
    let (clock, mut held, mut a) = (ManualClock::at(0), HeldLeases::default(), member("a", "B"));
    let now = LeaseTime::now(&*clock);
    held.add(&a, &label(1), Lease { number: 0, asked: now }, now);
    assert!(held.excludes(&a, &head(), &[Matcher::equal("job", "x"), label(1)], now));
    assert!(!held.excludes(&a, &head(), &[label(2)], now));
    assert!(!held.excludes(&a, &FragmentRequest { whole_bucket: true, ..head() }, &[label(1)], now));
    clock.step_wall_to(60_000);
    assert!(!held.excludes(&a, &head(), &[label(1)], LeaseTime::now(&*clock)), "the machine was suspended");
    a.generation += 1;
    assert!(!held.excludes(&a, &head(), &[label(1)], now));
}

#[test]
fn gossip_covers_the_samples_that_are_not_announced() {
    let mut a = member("a", "B");
    a.record.head.min_time = Some(0);
    assert!(a.record.may_hold_from().unwrap() <= -old_samples::COVERED_MS);
}

enum Message {
    Lease(usize, Lease),
    Revoke(u64),
    Confirm(u64),
}

proptest! {
    #[test]
    fn no_acknowledged_series_is_excluded(events in proptest::collection::vec((0..8, 0..6usize), 0..200)) {
        let (view, a, clock) = (cluster(4), member("a", "B"), ManualClock::at(0));
        let (mut granted, mut held) = (GrantedLeases::new(0), HeldLeases::default());
        let (mut written, mut network) = (Vec::<(usize, u64)>::new(), Vec::new());
        clock.advance_ms(5_000);
        for (event, n) in events {
            let (now, now_ns) = (LeaseTime::now(&*clock), clock.mono_ns());
            match event {
                0 | 1 if written.iter().all(|(value, _)| *value != n) => {
                    let number = granted.grant(&view, &holder(), lacks(n), now_ns);
                    network.extend(number.map(|number| Message::Lease(n, Lease { number, asked: now })));
                }
                2 => {
                    let revocations = granted.revoke(now_ns, &|promise| *promise == lacks(n));
                    network.extend(revocations.iter().map(|r| Message::Revoke(r.number)));
                    written.push((n, granted.number()));
                }
                3 => clock.advance_ms(n as u64 * 150),
                4.. if !network.is_empty() => match network.swap_remove(n % network.len()) {
                    Message::Lease(value, lease) => held.add(&a, &label(value), lease, now),
                    Message::Revoke(number) => {
                        held.revoke("a", 1, number, now);
                        network.push(Message::Confirm(number));
                    }
                    Message::Confirm(number) => granted.confirm(number),
                },
                _ => {}
            }
            for (value, number) in &written {
                let is_acknowledged = granted.blocked_until(&view, *number, clock.mono_ns()).is_none();
                let is_excluded = held.excludes(&a, &head(), &[label(*value)], LeaseTime::now(&*clock));
                prop_assert!(!(is_acknowledged && is_excluded));
            }
        }
    }
}
