//! Remote read fetches one copy of each series, and gives the samples of all copies.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use koios_model::clock::SystemClock;
use koios_model::{Labels, MatchType, Matcher, SampleColumns};
use koios_query::{FragmentLimits, Querier, QuerierLimits, QueryError, ReadSelect};

use crate::mixed_clusters::cluster_of;
use crate::nodes::model::restrict;
use crate::nodes::{Cluster, Found, HOUR, Head, Random, made};
use crate::shared_selects::{NoAdmission, querier};

/// One with pushdown, and one without.
fn queriers(c: &Cluster) -> [Querier; 2] {
    let with = querier(c, 1_000_000);
    let limits = QuerierLimits { push_down: false, ..with.limits().clone() };
    let views = tokio::sync::watch::channel(c.view("a")).1;
    [with, Querier::new(c.coordinator(0), views, Arc::new(NoAdmission), SystemClock::shared(), limits)]
}

fn select(matchers: Vec<Matcher>, (mint, maxt): (i64, i64)) -> ReadSelect {
    let func = String::new();
    ReadSelect {
        matchers,
        mint,
        maxt,
        func,
        range_ms: 0,
        bytes_max: u64::MAX,
        is_instant: false,
        partial: Some(false),
        tenants: None,
    }
}

/// The series that have samples, and the size of all chunks.
async fn read(querier: &Querier, select: &ReadSelect) -> Result<(Vec<Found>, usize), QueryError> {
    let (list, _) = querier.remote_read(select.clone(), &Labels::from_pairs([("zone", "z")])).await?;
    let found = list.series.iter().map(|series| -> Found {
        let mut samples = SampleColumns::default();
        series.read_samples(&list.reader, select.mint, select.maxt, &mut samples).unwrap();
        (series.labels.to_string(), samples.iter().map(|s| (s.t, s.v.to_bits())).collect())
    });
    let bytes = list.series.iter().map(|series| series.chunk_bytes()).sum();
    Ok((found.filter(|(_, samples)| !samples.is_empty()).collect(), bytes))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_reads_give_the_bits_of_all_copies() {
    let mut smaller = 0;
    for seed in 1..7 {
        let (c, mut random) = (cluster_of(180, seed).await, Random(seed << 40));
        let [with, without] = queriers(&c);
        for (from, until) in [(150, 155), (121, 180), (100, 140), (70, 110), (10, 200)] {
            let (name, value) = random.one_of(&[("__name__", "m"), ("job", "scraped")]);
            let tenants = random.one_of(&[None, Some("t1"), Some("default|t2")]);
            let select = ReadSelect {
                func: random.one_of(&["", "rate"]).to_owned(),
                tenants: tenants.map(|names| restrict(names, &mut Vec::new()).as_ref().clone()),
                ..select(vec![Matcher::equal(name, value)], (from * 60_000, until * 60_000))
            };
            let (got, right) = (read(&with, &select).await.unwrap(), read(&without, &select).await.unwrap());
            assert!(!got.0.is_empty() && got.0 == right.0, "seed {seed}: {select:?}");
            smaller += usize::from(got.1 < right.1);
        }
        assert_eq!(with.coordinator().stats.push_declined.load(Ordering::SeqCst), 0);
    }
    // Equal copies take no room in either answer.
    assert!(smaller >= 12, "{smaller} of 30 reads have left out a copy");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_matchers_and_times_are_read_and_the_limit_counts_one_copy() {
    let odd = [("a=\"b\",c", "}\"\\\n\u{1}é"), ("offset", "'"), ("1.5", "`")];
    let mut series = Vec::from_iter((0..300).map(|n| made(n, 0)));
    series.iter_mut().for_each(|one| one.labels = Labels::from_pairs(one.labels.iter().chain(odd)));
    let heads = (0..3).map(|_| Head { series: series.clone(), ..Head::default() }).collect();
    let mut c = Cluster::start(0, 0, FragmentLimits::default(), heads).await;
    c.wait_for_all_heads();
    let [with, without] = queriers(&c);
    let matchers = Vec::from(odd.map(|(name, value)| Matcher::equal(name, value)));
    let whole = select(matchers.clone(), (0, HOUR));
    let right = read(&without, &whole).await.unwrap();
    assert_eq!(right.0.len(), 300);
    let limited = |halves: u64| ReadSelect { bytes_max: right.1 as u64 * halves / 2, ..whole.clone() };
    assert_eq!(read(&with, &limited(3)).await.unwrap(), right);
    assert!(matches!(read(&without, &limited(3)).await, Err(QueryError::Limit(_))));
    assert!(matches!(read(&with, &limited(1)).await, Err(QueryError::Limit(_))));
    // PromQL has none of these selectors.
    for select in [
        select(matchers, (i64::MIN, i64::MAX)),
        select(vec![Matcher::equal("zone", "z")], (0, HOUR)),
        select(vec![Matcher::new(MatchType::Regex, "n", ".*").unwrap()], (0, HOUR)),
    ] {
        assert_eq!(read(&with, &select).await.unwrap(), right, "{select:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_block_is_read_only_by_its_owners() {
    let mut c = Cluster::start(1, 3100, FragmentLimits::default(), Vec::new()).await;
    c.heads_from = Some(100 * HOUR);
    let (found, _) =
        read(&querier(&c, 10_000), &select(vec![Matcher::equal("__name__", "m")], (0, HOUR))).await.unwrap();
    assert_eq!(found.len(), 3100);
    // A hedged request may go to the second owner.
    assert!(c.nodes.iter().any(|node| !node.local_querier.block_pool.is_loaded(c.blocks[0])));
}
