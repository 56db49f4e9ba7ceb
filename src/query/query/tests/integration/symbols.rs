//! Series that are merged by the symbols of their blocks are those that merging by labels gives: with slots, other
//! producers, external and replica labels, downsampled blocks, deletions, tenants, shards and a head.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use koios_block::meta::ThanosMeta;
use koios_block::{Block, BlockMeta, BlockMetaExtras, BlockWriter, Interval, Tombstones};
use koios_chunk::replicas::{FIVE_MINUTES, ReadOptions, window_end, window_start};
use koios_chunk::{Chunk, SeriesChunks, XorEncoder, encode_xor};
use koios_model::{BlockId, Labels, MatchType, Matcher, ReplicaSlot, RequestMemory, SampleColumns};
use koios_objstore::{Bucket, BucketConfig};
use koios_promql::SeriesSet;
use koios_query::coordinator::select::SelectResult;
use koios_query::request::fragment::SeriesForm;
use koios_query::samples::selected_series::SelectedSeries;
use koios_query::{Coordinator, FragmentLimits, QueryError, ReplicaLabels, SampleReader, SelectParams};
use koios_store::{BlockPool, CatalogueView, ExternalLabelMode, PREFER_RAW, SeriesShard};
use koios_tenant::STORED_LABEL;

use crate::nodes::model::{Model, restrict};
use crate::nodes::{Cluster, HOUR, Head, Random, bits, want};

const HOURS: i64 = 3;
/// The external label of the node. Some blocks of other producers have it too.
const EXTERNAL: (&str, &str) = ("dc", "1");

impl Random {
    /// Few enough that blocks share many. Some are prefixes of others, so that an added label changes their order.
    fn label_sets(&mut self) -> BTreeSet<Labels> {
        let one = |_| {
            Labels::from_pairs([
                ("Zone", self.one_of(&["", "", "z"])),
                (STORED_LABEL, self.one_of(&["", "", "", "", "t1", "t2"])),
                ("__name__", self.one_of(&["m", "up"])),
                ("a", self.one_of(&["", "x", "x\0", "é"])),
                ("dc", self.one_of(&["", "", "", "own"])),
                ("replica", self.one_of(&["", "", "", "r"])),
            ])
        };
        (0..40).map(one).collect()
    }

    /// An hour of samples, most of them at the same times as in other blocks.
    fn chunks(&mut self, hour: i64, resolution: i64) -> Vec<Chunk> {
        let (mut samples, offset) = (SampleColumns::default(), self.one_of(&[0, 0, 0, 7_000]));
        let steps = self.below(4) as i64..12 - self.below(4) as i64;
        let offset = if resolution == 0 { offset } else { FIVE_MINUTES - 1 };
        steps.for_each(|k| samples.push(hour * HOUR + k * FIVE_MINUTES + offset, 1.0 + self.below(9) as f64));
        if resolution == 0 {
            return encode_xor(&samples, 4);
        }
        let bounds = (samples.times[0], samples.times[samples.len() - 1]);
        vec![Chunk::of_columns(bounds, &std::array::from_fn(|_| samples.clone()), &mut XorEncoder::default())]
    }

    fn block(&mut self, root: &Path, number: u64, has_others: bool) -> (BlockId, Arc<BlockMeta>) {
        let (id, hour) = (BlockId::from_parts(number + 1, 0), self.below(HOURS as usize) as i64);
        let mut thanos = if has_others && self.below(2) == 0 {
            let labels = [("dc", self.one_of(&["1", "2"])), ("replica", self.one_of(&["a", "b"]))];
            ThanosMeta::new("sidecar", labels)
        } else {
            ThanosMeta::new("koios", [("replica", self.one_of(&["0", "1"]))])
        };
        thanos.downsample.resolution = self.one_of(&[0, 0, 0, 0, FIVE_MINUTES]);
        let mut writer = BlockWriter::create(root, id).unwrap();
        for labels in self.label_sets() {
            writer.add_series(&labels, &self.chunks(hour, thanos.downsample.resolution)).unwrap();
        }
        let extras = BlockMetaExtras { thanos: Some(thanos), ..BlockMetaExtras::default() };
        let meta = writer.finish(hour * HOUR, (hour + 1) * HOUR, extras).unwrap();
        let (dir, mut deleted) = (root.join(id.to_string()), Tombstones::default());
        for series in Block::open(&dir).unwrap().index().all_series().unwrap().step_by(7) {
            deleted
                .add(series.into(), Interval { mint: 0, maxt: hour * HOUR + self.one_of(&[HOUR / 2, HOUR]) });
        }
        deleted.write(&dir).unwrap();
        (id, Arc::new(meta))
    }

    fn select(&mut self) -> SelectParams {
        let (mint, maxt) = (self.below(5) as i64 * HOUR / 4, HOURS * HOUR - self.below(5) as i64 * HOUR / 4);
        let (name, pattern) =
            self.one_of(&[("__name__", ".+"), ("__name__", "up"), ("a", "x.*"), ("dc", "1|")]);
        let names = self.one_of(&[&["replica"][..], &["replica", "dc"], &["a"], &[]]);
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        let resolution_ms = self.one_of(&[PREFER_RAW, FIVE_MINUTES]);
        let is_counter = self.below(2) == 0;
        let mut matchers = vec![Matcher::new(MatchType::Regex, name, pattern).unwrap()];
        let tenants =
            self.one_of(&[None, None, None, Some("default"), Some("t1"), Some("default|t2"), Some("*")]);
        let shard = SeriesShard { index: 1, count: 2, by: self.below(2) == 0, labels: vec!["a".into()] };
        let reader = SampleReader {
            options: ReadOptions { is_counter, resolution_ms, range: (mint, maxt), ..ReadOptions::default() },
            replica_labels: ReplicaLabels { names, is_named: self.below(2) == 0, ..ReplicaLabels::default() },
            tenants: tenants.map(|tenants| restrict(tenants, &mut matchers)),
            keep_replicas: self.below(5) == 0,
            shard: (self.below(5) == 0).then_some(shard),
            ..SampleReader::default()
        };
        let label_mode =
            if self.below(4) == 0 { ExternalLabelMode::All } else { ExternalLabelMode::default() };
        SelectParams {
            mint,
            maxt,
            matchers,
            label_mode,
            max_resolution_ms: resolution_ms,
            reader,
            ..want(HOURS)
        }
    }
}

/// A node alone with random blocks.
struct Node {
    cluster: Cluster,
    coordinator: Coordinator,
    dir: tempfile::TempDir,
}

impl Node {
    async fn new(random: &mut Random, has_head: bool, has_others: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("bucket");
        std::fs::create_dir(&root).unwrap();
        let metas: BTreeMap<_, _> = (0..7).map(|number| random.block(&root, number, has_others)).collect();
        let in_head = random.label_sets().into_iter().filter(|_| has_head);
        let series =
            |labels| SeriesChunks { labels, slot: ReplicaSlot(0), chunks: random.chunks(HOURS - 1, 0) };
        let head = Head { series: in_head.map(series).collect(), ..Head::default() };
        let cluster = Cluster::start(0, 0, FragmentLimits::default(), vec![head]).await;
        let bucket = Bucket::open(&BucketConfig::directory(root), BlockId::from_parts(9, 9)).await.unwrap();
        let mut coordinator = cluster.coordinator(0);
        let data = &mut coordinator.local_querier;
        data.block_pool =
            Arc::new(BlockPool::new(bucket, dir.path().join("cache"), Labels::from_pairs([EXTERNAL])));
        data.catalogue.store(Arc::new(CatalogueView::new(metas, BTreeMap::new())));
        Self { cluster, coordinator, dir }
    }

    async fn select(&self, select: &SelectParams) -> Result<SelectResult, QueryError> {
        let mut view = (*self.cluster.view("a")).clone();
        view.members.retain(|name, _| name == "a");
        self.coordinator.select(&Arc::new(view), select, SeriesForm::Chunks).await
    }

    /// The series of the head and of all blocks but the `damaged` one in a range, with their external labels.
    fn stored(&self, select: &SelectParams, (mint, maxt): (i64, i64), damaged: Option<BlockId>) -> Model {
        let shows_all = select.label_mode == ExternalLabelMode::All;
        let mut all = self.cluster.nodes[0].head.series.clone();
        all.retain(|s| s.chunks.iter().any(|chunk| chunk.overlaps(mint, maxt)));
        if shows_all {
            all.iter_mut().for_each(|s| s.labels = s.labels.with(EXTERNAL.0, EXTERNAL.1));
        }
        let catalogue = self.coordinator.local_querier.catalogue.load();
        let cover = catalogue.covering_block_ranges(mint, maxt, select.max_resolution_ms);
        for (id, ranges) in cover.into_iter().filter(|(id, _)| Some(*id) != damaged) {
            let block = Block::open(&self.dir.path().join(format!("bucket/{id}"))).unwrap();
            let (slot, mut external) = (block.slot(), block.meta().external_labels());
            external.retain(|name, value| {
                slot.is_foreign() && (shows_all || (name.as_str(), value.as_str()) != EXTERNAL)
            });
            for number in block.index().all_series().unwrap() {
                let mut entry = block.index().series(number).unwrap();
                entry
                    .chunks
                    .retain(|c| ranges.iter().any(|range| c.min_time <= range.1 && range.0 <= c.max_time));
                let chunks = block.read_chunks(number, &entry.chunks).unwrap();
                let labels =
                    external.iter().fold(entry.labels, |labels, (name, value)| labels.with(name, value));
                all.push(SeriesChunks { labels, slot, chunks });
            }
        }
        Model::new(all.into_iter().filter(|s| !s.chunks.is_empty()), select)
    }

    /// What a select should find. Chunks that are coarser than it wants count only where their windows lack finer samples.
    fn model(&self, select: &SelectParams) -> Model {
        let (mint, maxt) = (select.mint, select.maxt);
        let mut model = self.stored(select, (mint, maxt), None);
        let level = model.content().resolution_ms;
        if level <= select.max_resolution_ms {
            return model;
        }
        let edges = [(window_start(mint, level), mint - 1), (maxt + 1, window_end(maxt, level))];
        for edge in edges.into_iter().filter(|edge| edge.0 <= edge.1) {
            for (labels, more) in self.stored(select, edge, None).0 {
                model.0.entry(labels).and_modify(|replicas| replicas.append(more));
            }
        }
        model.0.retain(|_, replicas| {
            replicas.sort();
            replicas.keep_finest(select.max_resolution_ms, (mint, maxt)).unwrap();
            replicas.chunks().next().is_some()
        });
        model
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn series_are_those_of_lists() {
    let (mut with_choice, memory) = (0, RequestMemory::unlimited());
    for seed in 0..12 {
        let random = &mut Random(seed << 32);
        let node = Node::new(random, seed % 2 == 0, seed % 3 != 0).await;
        for round in 0..25 {
            let (select, case) = (random.select(), format!("seed {seed}, round {round}"));
            let (found, model) = (node.select(&select).await.unwrap(), node.model(&select));
            // The external label makes series equal that differ in a stored label of its name.
            let shows_all = select.label_mode == ExternalLabelMode::All;
            let warns_of_that = |gap: &_| shows_all && format!("{gap:?}").contains(EXTERNAL.0);
            assert!(found.gaps.iter().all(warns_of_that), "{case}: {:?}", found.gaps);
            assert_eq!(found.content, model.content(), "{case}");
            with_choice += usize::from(found.content.needs_choice);
            let right = bits(&model.samples(&select), &select);
            assert_eq!(bits(&found.series, &select), right, "{case}");
            let names = ["dc".to_owned(), "a".to_owned(), "absent".to_owned()];
            let mut some = found.series.reader(Some(&names));
            for (at, labels) in model.0.keys().enumerate().rev() {
                assert_eq!(some.labels(at).unwrap().keep(&names), labels.keep(&names), "{case}");
            }
            // Now from the index cache.
            let again = node.select(&select).await.unwrap().series.into_list(&memory.request()).unwrap();
            assert_eq!(bits(&SelectedSeries::from(again), &select), right, "{case}, as a list");
        }
    }
    assert!(with_choice > 40, "{with_choice}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limits_refuse_and_a_damaged_block_is_missing_as_a_whole() {
    let all = SelectParams { max_resolution_ms: FIVE_MINUTES, ..want(HOURS) };
    let node = Node::new(&mut Random(1), true, true).await;
    for (select, said) in [
        (SelectParams { series_max: 40, ..all.clone() }, "40 series"),
        (SelectParams { bytes_max: 2000, ..all.clone() }, "2000 bytes"),
        (SelectParams { samples_max: 400, ..all.clone() }, "400 samples"),
    ] {
        let refused = node.select(&select).await.unwrap_err();
        assert!(matches!(&refused, QueryError::Limit(limit) if limit.text.contains(said)), "{refused}");
    }

    let (node, damaged) = (Node::new(&mut Random(2), true, true).await, BlockId::from_parts(1, 0));
    let path = node.dir.path().join(format!("bucket/{damaged}/chunks/000001"));
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[100..].fill(1);
    std::fs::write(&path, bytes).unwrap();
    let partial = node.select(&all).await.unwrap();
    assert!(partial.gaps.len() == 1 && !partial.series.is_empty(), "{:?}", partial.gaps);
    let others = node.stored(&all, (all.mint, all.maxt), Some(damaged));
    assert_eq!(bits(&partial.series, &all), bits(&others.samples(&all), &all));
}
