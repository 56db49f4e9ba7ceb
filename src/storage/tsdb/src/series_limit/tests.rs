//! Which new series are taken, and which source is refused first.

use koios_model::Matcher;
use koios_tenant::STORED_LABEL;

use super::*;

fn series(pairs: &[(&str, &str)]) -> Labels {
    Labels::from_pairs(pairs.iter().copied())
}

#[test]
fn report_series_have_room_beyond_the_limit() {
    let limit = Arc::new(SeriesLimit::new(2));
    let [sales, up] = ["sales", "up"].map(|n| series(&[("__name__", n)]));
    let (mut a, mut b) = (CountedSeries::new(limit.clone()), CountedSeries::new(limit.clone()));
    let full = Err(RejectReason::SeriesLimit);
    assert_eq!(
        [a.try_add(&sales), b.try_add(&up), a.try_add(&sales), b.try_add(&sales)],
        [Ok(()), Ok(()), full, full]
    );
    assert_eq!(b.try_add(&up), Ok(()));
    assert_eq!((limit.taken(), limit.refused(RejectReason::SeriesLimit)), (3, 2));
    drop(b);
    assert_eq!([a.try_add(&sales), a.try_add(&sales)], [Ok(()), full]);
    a.add_known();
    a.remove_one();
    a.remove_one();
    assert!(a.try_add(&sales).is_ok() && limit.taken() == 2);
}

/// A node of 100 MB in which each series takes 750 bytes.
struct Node(SeriesLimit);

impl Node {
    const BYTES: u64 = 100_000_000;

    fn new() -> Self {
        let node = Self(SeriesLimit::default());
        node.tick();
        node
    }

    fn tick(&self) {
        let used = self.0.taken() * 750;
        self.0.tick(Self::BYTES.checked_sub(used).expect("within the memory"), used);
    }

    /// Offers `rate` new series in each second. Returns how many were taken.
    fn offer(&self, seconds: u64, rate: u64, labels: impl Fn(u64) -> Labels) -> usize {
        let second = |s: u64| {
            self.tick();
            (s * rate..(s + 1) * rate).filter(|n| self.0.try_add(&labels(*n)).is_ok()).count()
        };
        (0..seconds).map(second).sum()
    }
}

fn of_target(tenant: &str, job: &str, instance: &str, name: &str, id: u64) -> Labels {
    let id = id.to_string();
    series(&[(STORED_LABEL, tenant), ("job", job), ("instance", instance), ("__name__", name), ("id", &id)])
}

#[test]
fn the_narrowest_source_that_grows_is_refused_and_the_others_go_on() {
    type Explosion<'a> = (&'a dyn Fn(u64) -> Labels, SourceKind, &'a str, [&'a str; 4]);
    let text = |n: u64| n.to_string();
    let explosions: [Explosion<'_>; 5] = [
        (&|n| of_target("t", "app", "a", "m", n), SourceKind::MetricOfTarget, "id", ["t", "app", "b", "m"]),
        (
            &|n| of_target("t", "app", &text(n % 50), "m", n),
            SourceKind::MetricOfJob,
            "id",
            ["t", "app", "1", "other"],
        ),
        (
            &|n| of_target("t", "app", "a", &text(n), 0),
            SourceKind::Target,
            "__name__",
            ["t", "app", "b", "m"],
        ),
        (
            &|n| of_target("t", "app", &text(n), &text(n % 20), 0),
            SourceKind::Job,
            "instance",
            ["t", "db", "a", "m"],
        ),
        (&|n| of_target("t", &text(n), "a", "m", 0), SourceKind::Tenant, "job", ["u", "app", "a", "m"]),
    ];
    for (explode, kind, label, [tenant, job, instance, name]) in explosions {
        let node = Node::new();
        assert!((70_000..95_000).contains(&node.offer(300, 500, explode)), "{kind:?}");
        let sources = node.0.refused_sources();
        assert_eq!((sources[0].kind, sources[0].label.as_deref()), (kind, Some(label)), "{sources:?}");
        assert_eq!(node.offer(1, 500, |n| of_target(tenant, job, instance, name, n)), 500, "{kind:?}");
        for name in ["up", "ALERTS", "job:m:sum"] {
            assert_eq!(node.0.try_add(&of_target("t", "app", "a", name, 0)), Ok(()), "{kind:?} {name}");
        }
    }
}

#[test]
fn the_label_that_grows_is_named_beside_a_larger_one() {
    let node = Node::new();
    node.offer(60, 5000, |n| {
        series(&[("__name__", "m"), ("till", &(n % 5000).to_string()), ("user", &(n / 5000).to_string())])
    });
    assert_eq!(node.0.refused_sources()[0].label.as_deref(), Some("user"));
}

#[test]
fn a_source_stays_refused_until_it_ends() {
    let (node, explode) = (Node::new(), |n| of_target("", "app", "a", "m", n));
    node.offer(100, 1000, explode);
    node.0.remove(node.0.taken());
    assert!(node.offer(300, 1000, explode) < 15_000);
    node.offer(121, 0, explode);
    assert_eq!((node.0.refused_sources(), node.offer(1, 1000, explode)), (vec![], 1000));
}

#[test]
fn a_short_lack_of_memory_costs_no_series_and_a_long_one_all_but_up() {
    let (node, up) = (Node::new(), series(&[("__name__", "up")]));
    let is_taken = |_| {
        node.0.tick(0, Node::BYTES);
        node.0.try_add(&series(&[("__name__", "m")])).is_ok()
    };
    assert_eq!((0..60).map(is_taken).position(|is_taken| !is_taken), Some(29));
    assert_eq!((0..20_000).filter(|_| node.0.try_add(&up).is_ok()).count() as u64, REPORT_ROOM);
    let lowered = Node::new();
    lowered.0.tick(0, 0);
    assert_eq!(lowered.0.room(), 0);
}

#[test]
fn budgets_hold_for_metrics_tenants_and_selectors() {
    struct Limits;
    impl SeriesBudgets for Limits {
        fn configured(&self) -> Vec<SeriesBudget> {
            let of_selector = SeriesBudget {
                selector: Some("a|b".to_owned()),
                matchers: ["a", "b"].map(|name| vec![Matcher::equal("__name__", name)]).into(),
                ..of_metrics(7)
            };
            vec![of_metrics(10), of_selector]
        }
        fn of_tenant(&self, tenant: &str) -> Option<SeriesBudget> {
            let matchers = vec![vec![Matcher::equal(koios_tenant::STORED_LABEL, tenant)]];
            (tenant == "small").then(|| SeriesBudget { matchers, ..of_metrics(3) })
        }
        fn count(&self, matchers: &[Matcher]) -> u64 {
            u64::from(matchers.len() == 1)
        }
    }
    fn of_metrics(max: u64) -> SeriesBudget {
        SeriesBudget { selector: None, tenant: String::new(), matchers: vec![Vec::new()], max }
    }
    let node = Node::new();
    node.0.set_budgets(Arc::new(Limits));
    let taken = |tenant, name| node.offer(1, 20, |n| of_target(tenant, "app", "a", name, n));
    assert_eq!(
        [taken("small", "m"), taken("", "m"), taken("", "other"), taken("small", "up")],
        [3, 6, 9, 20]
    );
    assert_eq!(node.0.refused(RejectReason::MetricLimit), 17 + 14 + 11);
    node.0.remove(1);
    assert_eq!(taken("small", "m"), 3, "it is counted again");
    assert_eq!([taken("small", "a"), taken("", "b"), taken("", "a")], [3, 2, 0]);
    let budgets = Vec::from_iter(node.0.refused_sources().into_iter().filter_map(|source| source.budget));
    assert_eq!(budgets, ["a|b"]);
}
