//! One target that is scraped each 10 s, and a peer that confirms its scrapes or does not.

use koios_cluster::ClusterView;
use koios_store::CatalogueView;

use super::*;

const WHOLE: StoredScrape = StoredScrape { refused: 0, previous: 0, has_markers: false };

/// In seconds.
#[derive(Debug, Default, PartialEq)]
struct Run {
    /// When something that is not declared has one copy.
    single: Vec<i64>,
    declared: Vec<(i64, i64)>,
    doubted_from: Option<i64>,
}

fn round(open: &mut OpenScrapes, ledger: &mut Ledger, repair: &mut Repair, now: i64, contact: PeerContact) {
    let situation = Situation {
        now_ms: now * 1000,
        now: Duration::from_secs(now as u64),
        view: &ClusterView::default(),
        head: Some(TimeRange { from: 0, until: now * 1000 }),
        catalogue: &CatalogueView::default(),
        oldest_since_settled: i64::MAX,
        late_ms: 8_000,
        has_own_bucket: true,
        shares: true,
    };
    open.end_round(ledger, repair, &situation, &|_| contact);
}

/// `copy` returns by how much later the peer confirms the scrape of a time, and what.
fn run(
    seconds: i64,
    copy: impl Fn(i64) -> Option<(i64, StoredScrape)>,
    contact: impl Fn(i64) -> PeerContact,
) -> Run {
    let (mut open, mut ledger, mut repair, mut run) = <(OpenScrapes, Ledger, Repair, Run)>::default();
    for now in 0..seconds {
        let (t, due) = (now / 10 * 10, now / 10 * 10_000);
        if let Some((_, stored)) = copy(t).filter(|(delay, _)| t + delay == now) {
            open.confirm(7, due, stored, false);
        }
        if t == now {
            let (times, partner) = (TimeRange { from: due, until: due }, Some("b".to_owned()));
            open.add(
                7,
                due,
                HeldScrape { times, interval_ms: 10_000, stored: WHOLE, partner, partner_scrapes: false },
            );
        }
        round(&mut open, &mut ledger, &mut repair, now, contact(now));
        for range in ledger.declared().node {
            run.declared.push((range.from / 1000, range.until / 1000));
            ledger.apply(Event::RangeCompared { range, revision: 0, is_zone_safe: true });
        }
        run.single.extend((!ledger.unreplicated().node.is_empty()).then_some(now));
    }
    Run { doubted_from: repair.doubted_from().map(|ms| ms / 1000), ..run }
}

fn during(times: std::ops::Range<i64>, contact: PeerContact) -> impl Fn(i64) -> PeerContact {
    move |now| if times.contains(&now) { contact } else { PeerContact::Reached }
}

#[test]
fn a_scrape_that_the_peer_stores_a_little_later_has_its_copy() {
    assert_eq!(run(100, |_| Some((2, WHOLE)), |_| PeerContact::Reached), Run::default());
    let away = run(60, |_| Some((2, WHOLE)), during(20..22, PeerContact::Away));
    assert_eq!(away, Run { single: vec![20, 21], ..Run::default() }, "it had the scrape after all");
}

#[test]
fn a_scrape_that_the_peer_has_missed_or_refused_in_part_is_declared() {
    for copy in [None, Some((0, StoredScrape { refused: 5, ..WHOLE }))] {
        let run = run(60, |t| if t == 20 { copy } else { Some((0, WHOLE)) }, |_| PeerContact::Reached);
        assert_eq!(run, Run { single: vec![23, 24, 25, 26], declared: vec![(20, 20)], doubted_from: None });
    }
}

#[test]
fn a_copy_needs_the_same_samples_and_the_markers_of_the_same_scrape_or_a_later_one() {
    let stored = |refused, previous, has_markers| StoredScrape { refused, previous, has_markers };
    let copies = [stored(5, 10, false), stored(0, 20, true), stored(6, 10, true), stored(0, 0, true)];
    assert_eq!(copies.map(|copy| copy.covers(stored(5, 10, true))), [true, true, false, false]);
    assert!(stored(0, 0, false).covers(stored(0, 10, false)));
}

#[test]
fn a_node_that_is_heard_and_not_reached_is_presumed_to_scrape_for_some_time() {
    let cut = |times: std::ops::Range<i64>| move |t| (!times.contains(&t)).then_some((0, WHOLE));
    let back = run(120, cut(20..90), during(20..90, PeerContact::Heard));
    assert_eq!(back, Run { doubted_from: Some(20), ..Run::default() });
    assert_eq!(run(635, cut(20..999), during(20..999, PeerContact::Heard)).declared, [(20, 620)]);
    let dies = |now| if now < 22 { during(20..22, PeerContact::Heard)(now) } else { PeerContact::Away };
    assert_eq!(run(25, cut(20..999), dies).declared, [(20, 20)]);
}

#[test]
fn a_lasting_difference_counts_ahead_and_is_copied_less_often() {
    let Run { single, declared, .. } =
        run(1500, |t| (t >= 1000).then_some((0, WHOLE)), |_| PeerContact::Reached);
    assert!((18..1000).all(|now| single.contains(&now)) && single.last() < Some(&1250), "{single:?}");
    assert!((0..1000).step_by(10).all(|t| declared.iter().any(|r| r.0 <= t && t <= r.1)), "{declared:?}");
    assert!(declared.len() <= 11, "{declared:?}");
}

#[test]
fn what_the_last_process_left_open_is_compared_and_not_forgotten_meanwhile() {
    let (mut ledger, none) = (Ledger::default(), &UnreplicatedRanges::default());
    ledger.apply(Event::ScrapesCompared { due: none, recent: none, until: 40_000 });
    for now in [60, 70] {
        let (mut open, mut repair) = <(OpenScrapes, Repair)>::default();
        round(&mut open, &mut ledger, &mut repair, now, PeerContact::Reached);
        assert_eq!((repair.doubted_from(), &ledger.unreplicated()), (Some(40_000), none));
    }
}
