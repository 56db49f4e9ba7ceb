//! Events, and what the ledger publishes after them.

use koios_block::BlockMetaExtras;

use super::*;

fn range(from: i64, until: i64) -> TimeRange {
    TimeRange { from, until }
}

fn losses(ledger: &Ledger) -> [Vec<TimeRange>; 2] {
    let mut head = HeadSummary::default();
    ledger.describe(&mut head);
    [head.lost, head.lost_unreplicated]
}

#[test]
fn a_range_is_open_while_the_node_has_no_peer() {
    let mut ledger = Ledger::default();
    let scope = Scope::Node;
    ledger.apply(Event::PeersAbsent { scope, now_ms: 100_000 });
    ledger.apply(Event::PeersAbsent { scope, now_ms: 150_000 });
    assert_eq!(ledger.declared().node, [range(80_000, i64::MAX)]);
    ledger.apply(Event::PeersPresent { scope, now_ms: 200_000, linger_ms: 12_000 });
    ledger.apply(Event::PeersPresent { scope, now_ms: 300_000, linger_ms: 12_000 });
    assert_eq!(ledger.declared(), UnreplicatedRanges { node: vec![range(80_000, 212_000)], zone: vec![] });
}

#[test]
fn a_range_from_a_fast_clock_begins_now() {
    let mut ledger = Ledger::default();
    let scope = Scope::Zone;
    ledger.apply(Event::PeersAbsent { scope, now_ms: 9_000_000 });
    ledger.apply(Event::PeersPresent { scope, now_ms: 100_000, linger_ms: 12_000 });
    assert_eq!(ledger.declared().zone, [range(80_000, 112_000)]);
}

#[test]
fn a_comparison_counts_only_if_no_holder_was_lost_meanwhile() {
    let meta = &BlockMeta::new(BlockId::from_parts(1, 1), 10, 20, BlockMetaExtras::default());
    let catalogue =
        &Arc::new(CatalogueView::new([(meta.ulid, meta.clone().into())].into(), Default::default()));
    let mut ledger = Ledger::default();
    ledger.apply(Event::Listed { catalogue, now_ms: 0 });
    let before = ledger.revision();
    ledger.apply(Event::HolderLost(Scope::Node, range(0, 5)));
    for (revision, left) in [(before, vec![range(0, 5), range(10, 20)]), (ledger.revision(), vec![])] {
        ledger.apply(Event::BlockCompared { meta, revision, is_zone_safe: false });
        ledger.apply(Event::RangeCompared { range: range(0, 5), revision, is_zone_safe: false });
        assert_eq!(ledger.unreplicated().node, left);
    }
    assert_eq!(ledger.declared().zone, [range(0, 5), range(10, 20)]);
    ledger.apply(Event::HolderLost(Scope::Node, TimeRange::EVER));
    assert_eq!(ledger.blocks().held().next().unwrap().1, BlockCopies::Expected);
}

#[test]
fn what_had_no_other_copy_stays_lost_until_it_is_acknowledged_or_not_wanted() {
    let mut ledger = Ledger::default();
    ledger.apply(Event::Lost { all: &[range(0, 100)], unreplicated: &[range(10, 20), range(90, i64::MAX)] });
    let for_good = vec![range(10, 20), range(90, 100)];
    ledger.apply(Event::LossesAged { replaced_before: 100, wanted_from: 50 });
    assert_eq!(losses(&ledger), [vec![range(0, 100)], for_good.clone()]);
    for _ in 0..2 {
        ledger.apply(Event::LossesAged { replaced_before: 1_000_000, wanted_from: i64::MIN });
        assert_eq!(losses(&ledger), [for_good.clone(), for_good.clone()]);
    }
    ledger.apply(Event::LossesAged { replaced_before: 1_000_000, wanted_from: 95 });
    assert_eq!(losses(&ledger), [[range(95, 100)], [range(95, 100)]]);
    ledger.apply(Event::LossesAcknowledged);
    ledger.apply(Event::LossesAged { replaced_before: 1_000_000, wanted_from: 95 });
    assert_eq!(losses(&ledger), [[], []]);
}
