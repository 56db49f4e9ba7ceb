//! A request for some series reads little more than these, and gets as many as it asks for if there are that many.

use koios_block::meta::ThanosMeta;
use koios_chunk::SeriesChunks;
use koios_model::{BlockId, Labels};
use koios_query::{FragmentLimits, MetadataRequest, Querier, QueryError};

use crate::nodes::{Cluster, HOUR, Head, made, want, write_series};
use crate::shared_selects::querier;

async fn series(
    querier: &Querier,
    (mint, maxt): (i64, i64),
    limit: usize,
) -> Result<Vec<Labels>, QueryError> {
    let (selectors, options) = (vec![want(1).matchers], Default::default());
    Ok(querier
        .series(&MetadataRequest { selectors, mint, maxt, partial: Some(false), options }, limit)
        .await?
        .0)
}

/// Has `in_block` in the first hour, and `in_head` on a peer.
async fn cluster(in_block: Vec<SeriesChunks>, in_head: Vec<SeriesChunks>) -> Cluster {
    let dir = tempfile::tempdir().unwrap();
    write_series(&dir.path().join("bucket"), BlockId::from_parts(1, 1), 0, ThanosMeta::default(), in_block);
    let heads = vec![Head::default(), Head { series: in_head, ..Head::default() }];
    let mut c = Cluster::over(dir, FragmentLimits::default(), heads, &[]).await;
    c.wait_for_all_heads();
    c
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_limit_gives_an_answer_where_all_series_are_too_many() {
    let of_hour = |hour| (0..3000).map(|n| made(n, hour)).collect();
    let c = cluster(of_hour(0), of_hour(1)).await;
    for range in [(0, HOUR - 1), (HOUR, 2 * HOUR), (0, 2 * HOUR)] {
        assert_eq!(series(&querier(&c, 2500), range, 1100).await.unwrap().len(), 1100);
        assert!(matches!(series(&querier(&c, 2500), range, usize::MAX).await, Err(QueryError::Limit(_))));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_and_series_of_other_times_do_not_use_up_the_limit() {
    let of_hour = |hour| {
        Vec::from_iter((0..3000).map(|at| {
            let mut one = made(at / 3, hour);
            one.labels = one.labels.with("replica", &(at % 3).to_string());
            one.chunks.truncate(if at < 2970 { 1 } else { 3 });
            one
        }))
    };
    let c = cluster(of_hour(0), of_hour(1)).await;
    let querier = querier(&c, 100_000);
    for (range, count) in [
        ((0, HOUR - 1), 1000),
        ((HOUR / 2, HOUR - 1), 10),
        ((HOUR, 2 * HOUR), 1000),
        ((HOUR * 3 / 2, 2 * HOUR), 10),
    ] {
        for limit in [1, 10, 11, 500, 1000, 1001] {
            let some = series(&querier, range, limit).await.unwrap();
            let all = series(&querier, range, usize::MAX).await.unwrap();
            assert_eq!((some.len(), all.len()), (limit.min(count), count), "{limit} in {range:?}");
            assert!(some.is_sorted_by(|a, b| a < b) && some.iter().all(|one| all.binary_search(one).is_ok()));
        }
    }
}
