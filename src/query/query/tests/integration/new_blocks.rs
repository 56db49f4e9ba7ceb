//! Blocks that appear during a pushdown.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use koios_block::meta::BlockDesc;
use koios_promql::QueryParams;
use koios_query::FragmentLimits;
use koios_store::CatalogueView;

use crate::nodes::{Cluster, HOUR, want, write_block};
use crate::pushing::{Way, answer_with};

#[derive(Clone, Copy, PartialEq)]
enum Origin {
    Head,
    Compaction,
}

/// A second block appears in `bucket` while node `b` searches its head, and the nodes of `seen_by` learn of it.
/// Checks the result, and returns the number of attempts or why all copies were fetched.
async fn attempts(bucket: &str, origin: Origin, seen_by: &[usize]) -> Result<u64, Vec<String>> {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("bucket")).unwrap();
    let old = write_block(&dir.path().join(bucket), 0, 0, 12);
    let new = write_block(&dir.path().join(bucket), i64::from(origin == Origin::Head), 1, 12);
    let mut c = Cluster::over(dir, FragmentLimits::default(), Vec::new(), &[]).await;
    c.wait_for_all_heads();
    let (a, select, params) = (c.coordinator(0), want(2), QueryParams::instant(2 * HOUR - 1));
    let answer = |way| answer_with(&c, &a, "sum(count_over_time(m[2h]))", &params, way, &select);
    let expected = answer(Way::AllCopies).await.0;

    let mut later = Vec::new();
    for (at, node) in c.nodes.iter().enumerate() {
        let catalogue = node.local_querier.catalogue.clone();
        let (mut blocks, status) = (catalogue.load().blocks().clone(), catalogue.load().status().clone());
        let view =
            |blocks| Arc::new(CatalogueView::new(blocks, Default::default()).with_status(status.clone()));
        let Some(mut meta) = blocks.remove(&new) else { continue };
        catalogue.store(view(blocks.clone()));
        if origin == Origin::Compaction {
            Arc::make_mut(&mut meta).compaction.parents.push(BlockDesc {
                ulid: old,
                min_time: 0,
                max_time: HOUR,
            });
            blocks.remove(&old);
        }
        blocks.insert(new, meta);
        later.extend(seen_by.contains(&at).then(|| (catalogue, view(blocks))));
    }
    *c.nodes[1].head.on_find.lock() = Some(Box::new(move || {
        later.into_iter().for_each(|(catalogue, view)| catalogue.store(view));
        Vec::from_iter((origin == Origin::Head).then_some(new))
    }));
    let asked = &c.nodes[1].local_querier.served.fragments;
    asked.store(0, Ordering::SeqCst);
    let (got, pushed, _) = answer(Way::Pushdown).await;
    assert_eq!(got, expected);
    if pushed == 1 { Ok(asked.load(Ordering::SeqCst)) } else { Err(select.trace.fallbacks()) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_cut_repeats_a_pushdown_and_a_compaction_does_not() {
    for bucket in ["bucket", "b"] {
        assert_eq!(attempts(bucket, Origin::Head, &[0, 1, 2]).await, Ok(2), "{bucket}");
        assert_eq!(attempts(bucket, Origin::Compaction, &[0, 1, 2]).await, Ok(1), "{bucket}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_coordinator_that_does_not_see_the_cut_block_fetches_all_copies() {
    let why = attempts("bucket", Origin::Head, &[1, 2]).await.unwrap_err();
    assert_eq!(why, ["a head was cut into a block that this node has not seen"]);
}
