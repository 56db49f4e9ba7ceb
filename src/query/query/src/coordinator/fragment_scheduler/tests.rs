//! Examples of the rounds of a query.

use super::*;
use crate::request::fragment::MissingReason;
use crate::testing::{member, view};

fn want() -> SelectParams {
    SelectParams {
        query_id: String::new(),
        mint: 0,
        maxt: 100,
        matchers: Vec::new(),
        series_max: 1,
        bytes_max: 1,
        samples_max: 1,
        ..SelectParams::default()
    }
}

#[test]
fn a_block_that_only_a_head_speaks_of_is_read_here_or_named() {
    let v = Arc::new(view("a", vec![member("a", "B"), member("b", "B")]));
    let catalogue = Arc::new(CatalogueView::new(BTreeMap::new(), BTreeMap::new()));
    let (mut r, first) = FragmentScheduler::new(&v, &want(), catalogue.clone(), &|_| false);
    assert_eq!(first.len(), 2);
    let id = BlockId::from_parts(7, 7);
    for (node, scope) in &first {
        r.record_response(node, scope, Vec::new());
        r.record_cut_blocks(node, &[id]);
    }
    let elsewhere = Arc::new(member("c", "C"));
    r.record_cut_blocks(&elsewhere, &[BlockId::from_parts(8, 8)]);
    let next = r.next_round(&|| catalogue.clone(), &|_| false);
    assert_eq!((next.len(), next[0].0.name.as_str(), &next[0].1.blocks), (1, "a", &vec![id]));
    let detail = "the bucket does not answer".to_owned();
    let missing = MissingPart { part: DataPart::Block(id), range: None, reason: MissingReason::Gone, detail };
    r.record_response(&next[0].0, &next[0].1, vec![missing]);
    let again = r.next_round(&|| catalogue.clone(), &|_| false);
    assert_eq!(again[0].0.name, "b", "somebody else may have it");
    r.record_failure(&again[0].0, &again[0].1, "is down");
    assert!(r.next_round(&|| catalogue.clone(), &|_| false).is_empty());
    let gaps = r.into_missing_ranges();
    assert_eq!(gaps.len(), 1);
    assert!(gaps[0].holders[0].contains(&id.to_string()));
}

#[test]
fn a_block_that_cannot_be_read_is_a_gap_unless_it_has_left_the_catalogue() {
    let id = |n| BlockId::from_parts(n, 1);
    // Block 3 is downsampled, and longer than the others.
    let catalogue = |blocks: &[u64], damaged: &[u64]| {
        let meta = |n: &u64| {
            let (id, (until, resolution)) = (id(*n), if *n == 3 { (100, 300_000) } else { (50, 0) });
            let thanos = serde_json::json!({"labels": {"a": "b"}, "downsample": {"resolution": resolution}});
            let text = serde_json::json!({"ulid": id.to_string(), "minTime": 0, "maxTime": until, "stats": {}, "version": 1,
                "compaction": {"level": 1, "sources": [BlockId::from_parts(1, 1).to_string()]}, "thanos": thanos});
            (id, Arc::new(koios_block::BlockMeta::parse(text.to_string().as_bytes()).unwrap()))
        };
        let damaged = damaged.iter().map(|n| (id(*n), String::new()));
        Arc::new(CatalogueView::new(blocks.iter().map(meta).collect(), damaged.collect()))
    };
    let v = Arc::new(view("a", vec![member("a", "B")]));
    let select = SelectParams { max_resolution_ms: koios_store::PREFER_RAW, ..want() };
    for (planned, now, requests, gaps, what) in [
        (&[1][..], catalogue(&[1], &[]), 0, 1, "listed"),
        (&[1], catalogue(&[], &[1]), 0, 1, "damaged"),
        (&[1], catalogue(&[], &[]), 0, 0, "removed"),
        (&[1], catalogue(&[2], &[]), 1, 0, "replaced"),
        (&[1, 3], catalogue(&[3], &[]), 0, 1, "its times are in a block that was read for others"),
    ] {
        let (mut r, first) = FragmentScheduler::new(&v, &select, catalogue(planned, &[]), &|_| false);
        r.record_failure(&first[0].0, &select.fragment(false, vec![id(1)], false), "no such file");
        let next = r.next_round(&|| now.clone(), &|_| false);
        assert_eq!((next.len(), r.into_missing_ranges().len()), (requests, gaps), "{what}");
    }
}

#[test]
fn the_bucket_of_other_nodes_is_read_or_named() {
    for (stores, failures) in (1..7).flat_map(|stores| (0..=stores).map(move |failures| (stores, failures))) {
        let store = |n| {
            let mut m = member(&format!("s{n}"), "B");
            m.record.roles = koios_cluster::NodeRoles::parse("store").unwrap();
            m.record.head.min_time = None;
            m.record.stored_blocks = Some(koios_cluster::TimeRange { from: 10, until: 20 });
            m
        };
        let v = Arc::new(view("a", (0..stores).map(store).chain([member("a", "A")]).collect::<Vec<_>>()));
        let catalogue = Arc::new(CatalogueView::new(BTreeMap::new(), BTreeMap::new()));
        let (mut r, mut requests) = FragmentScheduler::new(&v, &want(), catalogue.clone(), &|_| false);
        for _ in 0..failures {
            let of_bucket = requests.iter().filter(|(_, scope)| scope.whole_bucket);
            of_bucket.for_each(|(node, scope)| r.record_failure(node, scope, "is down"));
            requests = r.next_round(&|| catalogue.clone(), &|_| false);
        }
        let is_read = requests.iter().any(|(_, scope)| scope.whole_bucket);
        assert_eq!(r.into_missing_ranges().is_empty(), is_read, "{failures} of {stores}");
    }
}

#[test]
fn who_else_is_asked_for_the_blocks_of_a_late_node() {
    let v = Arc::new(view("a", vec![member("a", "B"), member("b", "B"), member("c", "B"), member("d", "F")]));
    let catalogue = Arc::new(CatalogueView::new(BTreeMap::new(), BTreeMap::new()));
    let (r, _) = FragmentScheduler::new(&v, &want(), catalogue, &|_| false);
    let ids: Vec<BlockId> = (0..20).map(|i| BlockId::from_parts(i, 1)).collect();
    let scope = FragmentRequest { may_split: true, ..want().fragment(false, ids.clone(), false) };
    let late = v.members["b"].clone();
    let others = r.substitutes(&late, &scope, &|_| false);
    let mut asked: Vec<BlockId> = others.iter().flat_map(|(_, s)| s.blocks.clone()).collect();
    asked.sort();
    assert_eq!(asked, ids, "each block once");
    assert!(others.iter().all(|(m, s)| (m.name == "a" || m.name == "c") && !s.may_split));
    let avoid = r.substitutes(&late, &scope, &|m| m.name == "c");
    assert!(avoid.len() == 1 && avoid[0].0.name == "a", "nobody is left: this node reads itself");
}

#[test]
fn a_head_can_be_done_without_when_it_is_the_only_one() {
    let mut c = member("c", "B");
    c.record.head.unreplicated = vec![koios_cluster::TimeRange { from: 50, until: 60 }];
    let v = Arc::new(view("a", vec![member("a", "B"), member("b", "B"), c]));
    let catalogue = Arc::new(CatalogueView::new(BTreeMap::new(), BTreeMap::new()));
    let (mut r, first) = FragmentScheduler::new(&v, &want(), catalogue, &|_| false);
    let (b, c) = (v.members["b"].clone(), v.members["c"].clone());
    assert!(r.is_complete_without(&[]) && r.is_complete_without(&[&b]));
    assert!(!r.is_complete_without(&[&c]), "what it alone holds would be missing");
    assert!(!r.is_complete_without(&[&b, &c]));
    let scope = &first.iter().find(|(m, _)| m.name == "b").unwrap().1;
    for _ in 0..2 {
        r.record_failure(&b, scope, "is down");
    }
    assert!(r.is_complete_without(&[&b]), "it is counted once, though several of its questions failed");
    assert!(!r.is_complete_without(&[&v.members["a"].clone()]), "but no second node");
    assert_eq!(r.into_missing_ranges(), []);
}

#[test]
fn heads_and_blocks_of_peers_are_asked_for_apart() {
    let v = Arc::new(view("a", vec![member("a", "B"), member("b", "B"), member("c", "B")]));
    let day = 86_400_000;
    let blocks: BTreeMap<BlockId, Arc<koios_block::BlockMeta>> = (0..40i64)
        .map(|i| {
            let id = BlockId::from_parts(i as u64, 1);
            let (from, until) = (i * day / 4, (i + 1) * day / 4);
            let text = format!(
                r#"{{"ulid":"{id}","minTime":{from},"maxTime":{until},"stats":{{}},"compaction":{{"level":1,"sources":["{id}"]}},"version":1}}"#
            );
            (id, Arc::new(koios_block::BlockMeta::parse(text.as_bytes()).unwrap()))
        })
        .collect();
    let all: Vec<BlockId> = blocks.keys().copied().collect();
    let catalogue = Arc::new(CatalogueView::new(blocks, BTreeMap::new()));
    let select = SelectParams { maxt: 10 * day, ..want() };
    let (_, first) = FragmentScheduler::new(&v, &select, catalogue, &|_| false);
    let mut seen: Vec<BlockId> = first.iter().flat_map(|(_, s)| s.blocks.clone()).collect();
    seen.sort();
    assert_eq!(seen, all, "each block is asked for once");
    for (node, scope) in first.iter().filter(|(m, _)| m.name != "a") {
        assert!(scope.own == scope.blocks.is_empty() && scope.may_split, "{}", node.name);
        let starts: Vec<u64> = scope.blocks.iter().map(|id| id.timestamp_ms() / 8).collect();
        assert!(starts.windows(2).all(|w| w[0] == w[1]), "slices of two days: {starts:?}");
    }
    assert_eq!(first.iter().filter(|(m, _)| m.name == "a").count(), 1, "this node takes no detour");
}

#[test]
fn parts_of_a_question_are_all_of_it() {
    let node = Arc::new(member("b", "B"));
    let scope = FragmentRequest { may_split: true, ..want().fragment(true, Vec::new(), false) };
    for (wanted, made) in [(0, 2), (3, 3), (1000, SHARDS_MAX)] {
        let parts = FragmentScheduler::split(&node, &scope, wanted);
        assert_eq!(parts.len() as u32, made);
        for n in 0..200u32 {
            let labels = koios_model::Labels::from_pairs([("n", n.to_string())]);
            assert_eq!(parts.iter().filter(|(_, s)| s.shard.contains(labels.hash64())).count(), 1);
        }
        assert!(parts.iter().all(|(_, s)| !s.may_split && s.own));
    }
}

#[test]
fn a_block_in_the_bucket_of_a_peer_is_missing_for_its_own_range() {
    let v = Arc::new(view("a", vec![member("a", "A"), member("b", "B")]));
    let catalogue = Arc::new(CatalogueView::new(BTreeMap::new(), BTreeMap::new()));
    for (range, missing) in [(Some((-5, 40)), (0, 40)), (None, (0, 100))] {
        let (mut r, first) = FragmentScheduler::new(&v, &want(), catalogue.clone(), &|_| false);
        let (node, scope) = first.iter().find(|(node, _)| node.name == "b").unwrap();
        let (part, reason) = (DataPart::Block(BlockId::from_parts(7, 7)), MissingReason::Corrupt);
        r.record_response(node, scope, vec![MissingPart { part, range, reason, detail: String::new() }]);
        let found: Vec<_> = r.into_missing_ranges().iter().map(|g| ((g.from, g.until), g.remedy)).collect();
        assert_eq!(found, [(missing, Remedy::RestoreBlock)]);
    }
}

#[test]
fn spared_nodes_and_copies_of_heads_are_read_only_if_a_needed_node_fails() {
    use crate::request::spared_nodes::ComparedNode;

    let v = Arc::new(view("a", ["a", "b", "c"].map(|name| member(name, name)).into()));
    let copy = crate::testing::block_meta(1, Some(&v.members["c"].head_id()));
    let catalogue = Arc::new(CatalogueView::new([copy].into(), BTreeMap::new()));
    let node =
        |m: &Arc<Member>| ComparedNode { member: m.clone(), with_bucket: true, is_spared: m.name == "c" };
    let (instance, nodes) = ("h".to_owned(), v.members.values().map(node).collect());
    let spared = SparedNodes { instance, range: (0, 100), pushed_names: Vec::new(), nodes, until_ns: 0 };
    let matchers = vec![koios_model::Matcher::equal("instance", "h")];
    let select = SelectParams { matchers, spared: Some(Arc::new(spared)), ..want() };
    let asked = |all: &FragmentRequests| {
        String::from_iter(all.iter().map(|(m, s)| format!("{}{}", m.name, s.blocks.len())))
    };
    for (fails, then) in [(false, ""), (true, "c0a1")] {
        let (mut r, first) = FragmentScheduler::new(&v, &select, catalogue.clone(), &|_| false);
        assert_eq!(asked(&first), "a0b0");
        if fails {
            r.record_failure(&first[1].0, &first[1].1, "is down");
        }
        assert_eq!(asked(&r.next_round(&|| catalogue.clone(), &|_| false)), then);
    }
    let mut restarted = ClusterView::clone(&v);
    Arc::make_mut(restarted.members.get_mut("b").unwrap()).generation += 1;
    let (_, first) = FragmentScheduler::new(&Arc::new(restarted), &select, catalogue, &|_| false);
    assert_eq!(asked(&first), "a1b0c0");
}
