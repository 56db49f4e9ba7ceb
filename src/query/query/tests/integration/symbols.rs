//! Series that are merged by the symbols of their blocks are those that merging by labels gives: with slots, other
//! producers, external and replica labels, downsampled blocks, deletions, tenants and a head.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use koios_block::meta::ThanosMeta;
use koios_block::{Block, BlockMeta, BlockMetaExtras, BlockWriter, Interval, Tombstones};
use koios_chunk::replicas::{FIVE_MINUTES, ReadOptions};
use koios_chunk::{Chunk, SeriesChunks, XorEncoder, encode_xor};
use koios_model::{BlockId, Labels, MatchType, Matcher, ReplicaSlot, SampleColumns};
use koios_objstore::{Bucket, BucketConfig};
use koios_query::coordinator::select::{SelectResult, SelectedSeries};
use koios_query::request::fragment::SeriesForm;
use koios_query::{Coordinator, FragmentLimits, QueryError, ReplicaLabels, SampleReader, SelectParams};
use koios_store::{BlockPool, CatalogueView, PREFER_RAW};
use koios_tenant::TenantScope;

use crate::nodes::{Cluster, HOUR, Head, bits, want};

const HOURS: i64 = 3;

struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 += 1;
        xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes()) as usize % end
    }

    fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    /// Few enough that blocks share many. Some are prefixes of others, so that an added label changes their order.
    fn label_sets(&mut self) -> BTreeSet<Labels> {
        let one = |_| {
            Labels::from_pairs([
                ("Zone", self.one_of(&["", "", "z"])),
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
        let reader = SampleReader {
            options: ReadOptions { is_counter, resolution_ms, range: (mint, maxt), ..ReadOptions::default() },
            replica_labels: ReplicaLabels { names, is_named: self.below(2) == 0, ..ReplicaLabels::default() },
            tenants: (self.below(5) == 0).then(|| Arc::new(TenantScope::new("t", "t"))),
            ..SampleReader::default()
        };
        let matchers = vec![Matcher::new(MatchType::Regex, name, pattern).unwrap()];
        SelectParams { mint, maxt, matchers, max_resolution_ms: resolution_ms, reader, ..want(HOURS) }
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
        data.block_pool = Arc::new(BlockPool::new(bucket, dir.path().join("cache"), Labels::empty()));
        data.catalogue.store(Arc::new(CatalogueView::new(metas, BTreeMap::new())));
        Self { cluster, coordinator, dir }
    }

    async fn select(&self, select: &SelectParams, form: SeriesForm) -> Result<SelectResult, QueryError> {
        let mut view = (*self.cluster.view("a")).clone();
        view.members.retain(|name, _| name == "a");
        self.coordinator.select(&Arc::new(view), select, form).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn series_are_those_of_lists() {
    let (mut by_symbols, mut with_choice) = (0, 0);
    for seed in 0..12 {
        let random = &mut Random(seed << 32);
        let node = Node::new(random, seed % 2 == 0, seed % 3 != 0).await;
        for round in 0..25 {
            let (select, case) = (random.select(), format!("seed {seed}, round {round}"));
            let listed = node.select(&select, SeriesForm::Chunks).await.unwrap();
            let lazy = node.select(&select, SeriesForm::Lazy).await.unwrap();
            assert!(listed.gaps.is_empty() && lazy.gaps.is_empty(), "{case}");
            // A single block keeps series without samples in the range, and has tests of its own.
            if matches!(lazy.series, SelectedSeries::Lazy(_)) {
                continue;
            }
            assert_eq!(format!("{:?}", lazy.content), format!("{:?}", listed.content), "{case}");
            if matches!(lazy.series, SelectedSeries::Symbols(_)) {
                (by_symbols, with_choice) =
                    (by_symbols + 1, with_choice + usize::from(lazy.content.needs_choice));
            }
            let (listed, lazy) = (listed.series.into_series_set(), lazy.series.into_series_set());
            assert_eq!(bits(&*lazy, &select), bits(&*listed, &select), "{case}");
            let names = ["dc".to_owned(), "a".to_owned(), "absent".to_owned()];
            let (mut some, mut all) = (lazy.reader(Some(&names)), listed.reader(None));
            for at in (0..lazy.len()).rev() {
                assert_eq!(
                    some.labels(at).unwrap().keep(&names),
                    all.labels(at).unwrap().keep(&names),
                    "{case}"
                );
            }
            let again = node.select(&select, SeriesForm::Lazy).await.unwrap().series.into_list().unwrap();
            assert_eq!(bits(&again, &select), bits(&*listed, &select), "{case}, as a list");
        }
    }
    assert!(by_symbols > 120 && with_choice > 40, "{by_symbols} {with_choice}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limits_and_damage_are_those_of_lists() {
    let all = SelectParams { max_resolution_ms: FIVE_MINUTES, ..want(HOURS) };
    let outcome = async |node: &Node, select: &SelectParams, form| match node.select(select, form).await {
        Ok(found) => Ok((found.gaps.len(), bits(&*found.series.into_series_set(), select))),
        Err(e) => Err(e.to_string()),
    };
    let node = Node::new(&mut Random(1), true, true).await;
    for select in [
        SelectParams { series_max: 40, ..all.clone() },
        SelectParams { bytes_max: 2000, ..all.clone() },
        SelectParams { samples_max: 400, ..all.clone() },
    ] {
        let refused = outcome(&node, &select, SeriesForm::Lazy).await.unwrap_err();
        assert_eq!(Err(refused), outcome(&node, &select, SeriesForm::Chunks).await);
    }

    let node = Node::new(&mut Random(2), true, true).await;
    let path = node.dir.path().join(format!("bucket/{}/chunks/000001", BlockId::from_parts(1, 0)));
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[100..].fill(1);
    std::fs::write(&path, bytes).unwrap();
    let partial = outcome(&node, &all, SeriesForm::Lazy).await.unwrap();
    assert!(partial.0 == 1 && !partial.1.is_empty(), "{partial:?}");
    assert_eq!(Ok(partial), outcome(&node, &all, SeriesForm::Chunks).await);
}
