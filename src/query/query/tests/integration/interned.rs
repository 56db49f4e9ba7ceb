//! Queries over a real head, whose labels stay interned, give what the engine makes of the same samples in plain lists:
//! the same bits, order, annotations and errors.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_chunk::{Chunk, InternedList, Window};
use koios_model::histogram::Buckets;
use koios_model::{
    CounterReset, FloatHistogram, Labels, ManualClock, Matcher, ReplicaSlot, SampleColumns, TextSet,
    stale_nan,
};
use koios_promql::{
    EngineOptions, EvalError, HelperTask, HelperThreads, MemorySeries, MemorySet, QueryControl, QueryOutput,
    QueryParams, QueryPlan, Select, SeriesSet, parse,
};
use koios_query::coordinator::select::SelectResult;
use koios_query::request::fragment::SeriesForm;
use koios_query::samples::replica_labels::ReplicaLabels;
use koios_query::samples::selected_series::SelectedSeries;
use koios_query::{
    Coordinator, FoundSeries, FragmentLimits, HeadError, HeadReader, QueryError, SampleReader, SelectParams,
    SeriesShard,
};
use koios_tenant::STORED_LABEL;
use koios_tsdb::{AppendBatch, HeadValue, HeadView, SampleEntry, SeriesKey, Shard, ShardOptions};

use crate::nodes::model::{Model, restrict};
use crate::nodes::{Cluster, found};

const ROUNDS: i64 = 40;
const INTERVAL_MS: i64 = 15_000;
const END_MS: i64 = ROUNDS * INTERVAL_MS;

const QUERIES: [&str; 27] = [
    "a_total",
    "{ns=\"n1\"}",
    "rate(a_total[1m])",
    "sum by (ns) (rate(a_total[1m]))",
    "sum by (ns) (rate({ns!=\"\"}[1m]))",
    "sum by (Zone, pod) (increase(b[2m]))",
    "avg by (ns) (avg_over_time(b[5m]))",
    "sum({ns=~\".+\"})",
    "sum by (ns) (h)",
    "stddev by (ns) (b)",
    "quantile by (__name__) (0.3, {pod=~\"p.*\"})",
    "count by (__name__) ({pod!=\"\"})",
    "count by (ns) ({pod=~\"p1.*\"})",
    "group({ns=\"n2\"}) + count(b)",
    "topk(3, b)",
    "topk by (ns) (2, rate(a_total[1m]))",
    "bottomk(4, (last_over_time(b[1m])))",
    "topk(scalar(count(b)) / 20, {ns=\"n0\"})",
    "topk(2, quantile_over_time(scalar(min by (ns) (b{ns=\"n0\"}) * 0), b[1m]))",
    "sum by (ns) (b * on (pod) group_left () a_total)",
    "rate(a_total[1m]) / on (pod) group_right (ns, Zone) b",
    "b > on (pod) a_total",
    "b * on (ns) group_left () rate(a_total[1m])",
    "b + on (pod) fill (1) a_total",
    "b and on (pod) a_total > 500",
    "b unless on (pod) h or on (pod) a_total",
    "max_over_time(sum by (ns) (b)[2m:20s])",
];

struct Shards(Vec<Arc<HeadView>>);

impl HeadReader for Shards {
    fn select(
        &self,
        selectors: &[&[Matcher]],
        mint: i64,
        maxt: i64,
        add: &mut dyn FnMut(&[Chunk]) -> bool,
    ) -> Result<InternedList, HeadError> {
        let mut list = InternedList::default();
        let states = self.0.iter().cloned().map(koios_tsdb::HeadState::of);
        states.for_each(|state| state.select_into(selectors, (mint, maxt), &mut list, add).unwrap());
        Ok(list)
    }

    fn find(
        &self,
        matchers: &[Matcher],
        window: &Window,
        replica_labels: &[String],
    ) -> Result<Box<dyn FoundSeries>, HeadError> {
        found::find(self, matchers, window, replica_labels)
    }

    fn label_names(&self, matchers: &[Matcher], _: i64, _: i64) -> Result<TextSet, HeadError> {
        Ok(TextSet::union_of(self.0.iter().map(|view| view.names_or_values(None, matchers))))
    }

    fn label_values(&self, name: &str, matchers: &[Matcher], _: i64, _: i64) -> Result<TextSet, HeadError> {
        Ok(TextSet::union_of(self.0.iter().map(|view| view.names_or_values(Some(name), matchers))))
    }
}

/// One helper that computes a few series at a time, at once.
struct Helper;

impl HelperThreads for Helper {
    fn max_jobs(&self) -> usize {
        1
    }

    fn block_series(&self) -> Option<usize> {
        Some(17)
    }

    fn spawn(&self, job: HelperTask) {
        job();
    }
}

/// A node alone with three shards, and the samples that they have.
struct Node {
    cluster: Cluster,
    coordinator: Coordinator,
    shards: Vec<Shard>,
    samples: BTreeMap<Labels, SampleColumns>,
    _dir: tempfile::TempDir,
}

fn mix(x: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&x.to_le_bytes())
}

/// The sample of a round, if there is one. Gauges often have equal values; counters have resets.
fn sample(name: &str, id: u64, round: i64) -> Option<HeadValue> {
    let noise = mix(id ^ round as u64);
    Some(match name {
        _ if id.is_multiple_of(5) && noise.is_multiple_of(9) => return None,
        "h" => {
            let positive = Buckets::from_sorted([(1, (1 + noise % 9) as f64)]);
            let (count, sum, reset_hint) = (positive.counts[0], noise as f64 / 7e15, CounterReset::Gauge);
            HeadValue::FloatHistogram(Arc::new(FloatHistogram {
                count,
                sum,
                positive,
                reset_hint,
                ..Default::default()
            }))
        }
        _ if id.is_multiple_of(7) && noise.is_multiple_of(11) => stale_nan().into(),
        "b" if id.is_multiple_of(2) => ((noise % 3) as f64 * 1e17).into(),
        "b" => ((noise % 1000) as f64 / 3.0).into(),
        _ => ((round % (20 + id % 50) as i64) as f64 * (id % 90) as f64 / 7.0).into(),
    })
}

impl Node {
    /// With `has_copies`, some series are also in a second slot or a second shard.
    async fn new(seed: u64, has_copies: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let open = |n: u16| {
            let options = ShardOptions {
                samples_per_chunk: 8,
                ..ShardOptions::new(dir.path().join(n.to_string()).as_path(), n)
            };
            Shard::open(options, ManualClock::at(END_MS)).unwrap().0
        };
        let mut shards: Vec<Shard> = (0..3).map(open).collect();
        let mut samples: BTreeMap<Labels, SampleColumns> = BTreeMap::new();
        for round in 0..ROUNDS {
            let mut batches = vec![AppendBatch::default(); 3];
            for (pod, name) in (0..120).flat_map(|pod| ["b", "a_total", "h"].map(|name| (pod, name))) {
                let (of_pod, id) = (mix(seed << 20 | pod), mix((seed << 20 | pod) * 8 + name.len() as u64));
                let Some(v) = sample(name, id, round).filter(|_| !id.is_multiple_of(13)) else { continue };
                let (zone, ns) = (["", "x", "y"][of_pod as usize % 3], format!("n{}", of_pod % 4));
                let labels = Labels::from_pairs([
                    ("__name__", name),
                    ("Zone", zone),
                    ("ns", &ns),
                    ("pod", &format!("p{pod}")),
                ]);
                let t = round * INTERVAL_MS + (of_pod % 5 / 3 * 700) as i64;
                let columns = samples.entry(labels.clone()).or_default();
                match &v {
                    HeadValue::FloatHistogram(h) => columns.push_histogram(t, h.clone()),
                    HeadValue::Float(v) => columns.push(t, *v),
                    _ => unreachable!(),
                }
                let entry = |slot| SampleEntry {
                    series: SeriesKey::New(ReplicaSlot(slot), labels.clone()),
                    t,
                    v: v.clone(),
                };
                batches[id as usize % 3].entries.push(entry(0));
                if has_copies && id.is_multiple_of(17) && round > 9 {
                    batches[(id as usize % 3 + 1) % 3].entries.push(entry((id % 2) as u8));
                }
            }
            shards.iter_mut().zip(&batches).for_each(|(shard, batch)| drop(shard.append(batch).unwrap()));
        }
        let cluster = Cluster::start(0, 0, FragmentLimits::default(), Vec::new()).await;
        let mut coordinator = cluster.coordinator(0);
        coordinator.local_querier.head = Arc::new(Shards(shards.iter().map(Shard::view).collect()));
        Self { cluster, coordinator, shards, samples, _dir: dir }
    }

    async fn select(&self, select: &Select, series_max: u64) -> Result<SelectedSeries, QueryError> {
        let params = SelectParams {
            mint: select.min_time_ms,
            maxt: select.max_time_ms,
            matchers: select.matchers.clone(),
            series_max,
            reader: SampleReader {
                counted_by: select.counted_by().map(<[String]>::to_vec),
                ..SampleReader::default()
            },
            ..SelectParams::default()
        };
        Ok(self.fetch(&params).await?.series)
    }

    async fn fetch(&self, params: &SelectParams) -> Result<SelectResult, QueryError> {
        let mut view = (*self.cluster.view("a")).clone();
        view.members.retain(|name, _| name == "a");
        self.coordinator.select(&Arc::new(view), params, SeriesForm::Chunks).await
    }

    /// Adds series of three tenants and of HA pairs. Their labels may end before or after those that results hide.
    fn add_hidden_labels(&mut self, seed: u64) {
        for id in (0..900).map(|n| mix(seed << 20 | n)) {
            let pick = |salt: u64, values: &[&'static str]| values[mix(id ^ salt) as usize % values.len()];
            let labels = Labels::from_pairs([
                ("Zone", pick(1, &["", "x"])),
                ("__name__", pick(2, &["up", "a_total", "b"])),
                (STORED_LABEL, pick(3, &["", "default", "t1", "t2"])),
                ("ns", pick(4, &["", "n0", "n1"])),
                ("replica", pick(5, &["", "a", "b"])),
                ("pod", pick(6, &["", "p1", "p2"])),
                ("zone", pick(7, &["", "z"])),
            ]);
            let series = SeriesKey::New(ReplicaSlot((id % 7 / 5) as u8), labels);
            let entry = |round: i64| SampleEntry {
                series: series.clone(),
                t: round * INTERVAL_MS + (id % 3 * 4000) as i64,
                v: ((mix(id ^ round as u64) % 50) as f64).into(),
            };
            let entries = ((id % 11) as i64..ROUNDS - (id % 17) as i64).map(entry).collect();
            self.shards[id as usize % 3].append(&AppendBatch { entries, ..AppendBatch::default() }).unwrap();
        }
    }

    async fn inputs(&self, plan: &QueryPlan) -> Vec<Box<dyn SeriesSet>> {
        let mut inputs: Vec<Box<dyn SeriesSet>> = Vec::new();
        for select in plan.selects() {
            inputs.push(Box::new(self.select(select, u64::MAX).await.unwrap()));
        }
        inputs
    }

    /// The result from lists with all labels.
    fn plain(&self, plan: &QueryPlan) -> String {
        let series = |(labels, columns): (&Labels, &SampleColumns)| MemorySeries {
            labels: labels.clone(),
            columns: columns.clone(),
        };
        let store: Vec<Arc<MemorySeries>> = self.samples.iter().rev().map(series).map(Arc::new).collect();
        shown(plan.evaluate(plan.inputs_from(&store, None), &QueryControl::new()))
    }
}

fn shown(output: Result<QueryOutput, EvalError>) -> String {
    format!("{:?}", output.map(|o| (o.value, o.warnings, o.infos, o.stats.samples_queryable)))
}

fn plan(query: &str, params: &QueryParams) -> Arc<QueryPlan> {
    Arc::new(QueryPlan::new(&parse(query).unwrap(), params).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_are_those_of_plain_lists() {
    let (mut pushed, control) = (0, QueryControl::new());
    for seed in 0..4 {
        let node = Node::new(seed, seed == 3).await;
        let options = if seed == 2 { EngineOptions::all() } else { EngineOptions::default() };
        let times = [QueryParams::instant(END_MS - 20_000), QueryParams::range(0, END_MS, 29_000)];
        for (query, params) in
            QUERIES.iter().flat_map(|query| times.iter().map(move |params| (query, params)))
        {
            let plan = plan(query, &QueryParams { options: options.clone(), ..params.clone() });
            let (want, inputs) = (node.plain(&plan), node.inputs(&plan).await);
            let got = plan.evaluate_parallel(inputs, Vec::new(), &control, Arc::new(Helper));
            assert_eq!(shown(got), want, "{query}, seed {seed}");

            let (mut inputs, mut parts) = (node.inputs(&plan).await, Vec::new());
            for what in plan.pushdown_parts() {
                let set = node.inputs(&plan).await.swap_remove(what.input);
                let rows = plan.evaluate_parts(&what, set, &control).unwrap().map(|rows| vec![rows]);
                if let Some(rows) = rows {
                    inputs[what.input] = Box::<MemorySet>::default();
                    parts.push((what, rows));
                }
            }
            pushed += parts.len();
            let got = match plan.evaluate_parallel(inputs, parts, &control, Arc::new(Helper)) {
                // As the querier does, because the text of the error may name series.
                Err(koios_promql::EvalError::Source(_)) => plan.evaluate(node.inputs(&plan).await, &control),
                got => got,
            };
            assert_eq!(shown(got), want, "{query} with pushdown, seed {seed}");
        }
    }
    assert!(pushed > 150, "{pushed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn selected_series_outlive_their_labels_in_the_head() {
    let mut node = Node::new(7, false).await;
    let plan = plan("topk(5, b)", &QueryParams::range(0, END_MS, 60_000));
    let inputs = node.inputs(&plan).await;
    for shard in &mut node.shards {
        shard.truncate(END_MS).unwrap();
        let series = |n: u32| {
            SeriesKey::New(ReplicaSlot(0), Labels::from_pairs([("__name__", "b"), ("new", &n.to_string())]))
        };
        let entries = (0..200).map(|n| SampleEntry { series: series(n), t: END_MS, v: 1.0.into() }).collect();
        shard.append(&AppendBatch { entries, ..AppendBatch::default() }).unwrap();
        assert_eq!(
            shard.view().label_names(&[]),
            ["__name__", "new"],
            "the numbers of pairs were used again"
        );
    }
    assert_eq!(shown(plan.evaluate(inputs, &QueryControl::new())), node.plain(&plan));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limits_deletions_and_label_values_hold() {
    let mut node = Node::new(8, false).await;
    let (plan, of_ns) =
        (plan("count by (ns) (b)", &QueryParams::instant(END_MS)), [Matcher::equal("ns", "n1")]);
    let count = node.samples.keys().filter(|labels| labels.metric_name() == "b").count() as u64;
    assert!(node.select(&plan.selects()[0], count).await.is_ok());
    assert!(matches!(node.select(&plan.selects()[0], count - 1).await, Err(QueryError::Limit(_))));

    let head = node.coordinator.local_querier.head.clone();
    for matchers in [&of_ns[..], &[]] {
        let matching =
            node.samples.keys().filter(|labels| matchers.iter().all(|m| m.matches(labels.value(&m.name))));
        let pods = std::collections::BTreeSet::from_iter(matching.map(|labels| labels.value("pod")));
        assert_eq!(head.label_values("pod", matchers, 0, END_MS).unwrap().to_vec(), Vec::from_iter(pods));
        assert_eq!(
            head.label_names(matchers, 0, END_MS).unwrap().to_vec(),
            ["Zone", "__name__", "ns", "pod"]
        );
    }

    node.shards
        .iter_mut()
        .for_each(|shard| assert!(shard.delete(&[of_ns.to_vec()], 0, END_MS).unwrap().series > 0));
    node.samples.retain(|labels, _| labels.value("ns") != "n1");
    assert_eq!(shown(plan.evaluate(node.inputs(&plan).await, &QueryControl::new())), node.plain(&plan));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenants_and_replicas_give_what_lists_give() {
    let mut node = Node::new(9, true).await;
    node.add_hidden_labels(9);
    let queries = [
        "{__name__=~\".+\"}",
        "rate(a_total[1m])",
        "count by (ns) (b)",
        "count by (replica) (up)",
        "topk(3, b)",
    ];
    let tenants = [None, Some("default"), Some("t1"), Some("default|t2"), Some("*")];
    let shard = |by| Some(SeriesShard { index: 1, count: 2, by, labels: vec!["ns".into(), "pod".into()] });
    let ways: [(&[&str], bool, Option<SeriesShard>); 7] = [
        (&[], false, None),
        (&["replica"], false, None),
        (&["zone", "replica", "Zone"], false, None),
        (&["absent"], false, None),
        (&["replica"], true, None),
        (&["replica"], false, shard(true)),
        (&["replica"], true, shard(false)),
    ];
    let (mut choices, control) = (0, QueryControl::new());
    for (query, tenant) in queries.into_iter().flat_map(|query| tenants.map(|tenant| (query, tenant))) {
        for (names, keep_replicas, shard) in ways.clone() {
            let plan = plan(query, &QueryParams::range(0, END_MS, 47_000));
            let (select, names) = (&plan.selects()[0], names.iter().map(|name| (*name).to_owned()).collect());
            let mut matchers = select.matchers.clone();
            let reader = SampleReader {
                tenants: tenant.map(|tenants| restrict(tenants, &mut matchers)),
                keep_replicas,
                shard,
                replica_labels: ReplicaLabels { names, is_named: true, ..ReplicaLabels::default() },
                counted_by: select.counted_by().map(<[String]>::to_vec),
                ..SampleReader::default()
            };
            let (mint, maxt) = (select.min_time_ms, select.max_time_ms);
            let params = SelectParams { mint, maxt, matchers, reader, ..SelectParams::default() };
            let stored =
                node.coordinator.local_querier.head.select(&[&select.matchers], mint, maxt, &mut |_| true);
            let want = Model::new(stored.unwrap().into_series(), &params);
            let got = node.fetch(&params).await.unwrap();
            choices += usize::from(want.content().needs_choice);
            let result = |set: Box<dyn SeriesSet>| shown(plan.evaluate(vec![set], &control));
            assert_eq!(
                (got.content, result(Box::new(got.series))),
                (want.content(), result(Box::new(want.samples(&params)))),
                "{query} with {:?}",
                params.reader
            );
        }
    }
    assert!(choices >= 30, "{choices}");
}
