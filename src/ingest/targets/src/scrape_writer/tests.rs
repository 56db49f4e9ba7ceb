//! Three holders with real heads against a model, over seeded sequences of pages, scrapers and restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use koios_config::ScrapeConfig;
use koios_heads::shard_routing::{RoutedWrites, ShardCount};
use koios_heads::{ExemplarWrite, ExemplarWriteResult, IngestError, ShardAffinity, WriteResult};
use koios_model::metadata::MetricMetadata;
use koios_model::{ManualClock, MemoryUse, ReplicaSlot, is_stale};
use koios_proto::peer as pb;
use koios_scrape::parse::ExpositionFormat;
use koios_scrape::{FetchResult, IngestSettings, Page, next_due};
use koios_tsdb::{Shard, ShardOptions};
use xxhash_rust::xxh3::xxh3_64;

use super::*;
use crate::scrape::OfferResult;
use crate::scrape_exchange::messages::{decode_copy, decode_scrape, encode_copy, encode_scrape};

struct OneShard(Arc<parking_lot::Mutex<Shard>>);

#[async_trait::async_trait]
impl ShardWriter for OneShard {
    fn shard_count(&self) -> ShardCount {
        ShardCount(1)
    }

    fn stores_start_timestamps(&self) -> bool {
        false
    }

    async fn append(&self, routed: RoutedWrites) -> Result<WriteResult, IngestError> {
        let mut written = WriteResult { ids: vec![None; routed.len], rejected: routed.rejected };
        let (batch, positions) = &routed.parts[0];
        written.merge(0, positions, self.0.lock().append(batch)?);
        Ok(written)
    }

    async fn write_exemplars(
        &self,
        _: Vec<ExemplarWrite>,
        _: ShardAffinity,
    ) -> Result<ExemplarWriteResult, IngestError> {
        Ok(ExemplarWriteResult::default())
    }

    async fn write_metadata(&self, _: Vec<(String, MetricMetadata)>) -> Result<usize, IngestError> {
        Ok(0)
    }
}

struct Holder {
    name: String,
    generation: u64,
    shard: Arc<parking_lot::Mutex<Shard>>,
    setup: Arc<WriterSetup>,
    families: SharedFamilies,
    writer: ScrapeWriter,
}

fn job(tracks_timestamps: bool) -> (Arc<Target>, Arc<IngestSettings>) {
    let job = ScrapeConfig::named("j", &koios_config::Config::default().global);
    let job = ScrapeConfig { track_timestamps_staleness: tracks_timestamps, ..job };
    let address = Labels::from_pairs([("__address__", "h:1")]);
    let target = koios_scrape::populate_labels(&address, &Labels::empty(), &job).unwrap().unwrap();
    (target.into(), IngestSettings::from_job(&job))
}

impl Holder {
    fn start(dir: &Path, number: usize, generation: u64) -> Self {
        let options = ShardOptions::new(dir.join(number.to_string()), 0);
        let shard = Shard::open(options, ManualClock::at(i64::MAX / 2)).unwrap().0;
        let (heads, families) = (Arc::new(HeadViews::new(1)), SharedFamilies::default());
        heads.publish(0, shard.view());
        let (shard, (account, series_limit, unfinished)) =
            (Arc::new(parking_lot::Mutex::new(shard)), Default::default());
        let (router, pool) = (Box::new(OneShard(shard.clone())), ComputePool::new(1, 1));
        let setup = Arc::new(WriterSetup { router, heads, account, series_limit, pool, unfinished });
        let writer = ScrapeWriter::new(setup.clone(), job(false).0, families.clone());
        Self { name: number.to_string(), generation, shard, setup, families, writer }
    }

    async fn parse(&self, due: i64, settings: &Arc<IngestSettings>, page: &str) -> Arc<Scrape> {
        let body = Ok(Page { bytes: page.into(), format: ExpositionFormat::Text });
        self.writer.clone().parse(due, settings.clone(), FetchResult { body, seconds: 0.5 }).await.unwrap()
    }

    async fn store(&self, scrape: Arc<Scrape>) {
        let outcome = self.writer.clone().store(scrape, ReplicaSlot(0), None).await.unwrap();
        assert!(outcome.error.is_none() && outcome.refused.is_empty(), "{:?}", outcome.refused);
    }

    /// Has a peer store a scrape. Returns the number of messages, and the length of the texts in the last.
    async fn offer(&self, to: &Self, scrape: &Arc<Scrape>) -> (usize, usize) {
        let mut node = koios_test_members::member(&to.name, "zone", 1);
        node.generation = to.generation;
        let (name, generation) = (self.name.clone(), self.generation);
        let batch = pb::ScrapeBatch {
            node: name,
            generation,
            numbers_generation: to.generation,
            ..Default::default()
        };
        for (messages, with_numbers) in [(1, true), (2, false)] {
            let mut state = self.writer.clone().lock().await;
            let (offered, named) =
                encode_scrape(&mut state, scrape, (&to.name, to.generation), with_numbers).unwrap();
            let decoded = decode_scrape(&to.setup, to.generation, (&batch, &offered), MemoryUse::default());
            let Some((copy, stored)) = decoded.unwrap() else { continue };
            to.store(Arc::new(copy)).await;
            let copy = decode_copy(&encode_copy(&stored.await.unwrap()), named).unwrap();
            scrape.own().unwrap().offers.lock().push((Arc::new(node), OfferResult::Stored(copy)));
            return (messages, offered.texts.len());
        }
        panic!("labels are always known");
    }

    /// The values at a time by metric name; `None` for a marker.
    fn at(&self, t: i64) -> BTreeMap<String, Option<i64>> {
        let all = self.shard.lock().view().select(&[], t, t).unwrap();
        let value = |s: koios_tsdb::SeriesChunks| {
            let v = *s.read(t, t).unwrap().values.first()?;
            Some((s.labels.metric_name().to_owned(), (!is_stale(v)).then_some(v as i64)))
        };
        all.into_iter().filter_map(value).collect()
    }

    fn markers(&self, t: i64) -> Vec<String> {
        self.at(t).into_iter().filter_map(|(name, v)| v.is_none().then_some(name)).collect()
    }
}

fn due(number: i64) -> i64 {
    let target = job(false).0;
    next_due(target.key, target.interval_ms, number * target.interval_ms)
}

#[tokio::test]
async fn each_holder_stores_the_page_and_ends_what_either_has_stored_last() {
    let settings = job(false).1;
    for seed in 0..20u64 {
        let mut drawn = seed << 32;
        let mut below = |bound: usize| {
            drawn += 1;
            (xxh3_64(&drawn.to_le_bytes()) % bound as u64) as usize
        };
        let dir = tempfile::tempdir().unwrap();
        let mut holders = Vec::from_iter((0..3).map(|number| Holder::start(dir.path(), number, 1)));
        let (mut order, mut page) = ([0, 1, 2], BTreeSet::new());
        // For each holder: the number of its last scrape, and the series of that.
        let mut last = [(); 3].map(|()| (0, BTreeSet::new()));
        for number in 1..60 {
            match below(12) {
                0 => order.swap(below(3), below(3)),
                1 => {
                    let node = below(3);
                    drop(holders.remove(node));
                    holders.insert(node, Holder::start(dir.path(), node, number as u64 + 1));
                }
                2..6 => page.extend((0..below(4)).map(|_| format!("m{}", below(12)))),
                6..8 => page.retain(|_| below(4) > 0),
                _ => {}
            }
            let (t, is_up) = (due(number), below(10) > 0);
            let value = |name: &String| number * 100 + name[1..].parse::<i64>().unwrap();
            let text = String::from_iter(page.iter().map(|name| format!("{name} {}\n", value(name))));
            let [scraper, peer, _] = order;
            let scrape = holders[scraper].parse(t, &settings, if is_up { &text } else { "broken" }).await;
            let storers = if below(8) > 0 { vec![scraper, peer] } else { vec![scraper] };
            if storers.contains(&peer) {
                holders[scraper].offer(&holders[peer], &scrape).await;
            }
            holders[scraper].store(scrape).await;
            let present = if is_up { page.clone() } else { BTreeSet::new() };
            let (of_scraper, known) = (last[scraper].clone(), &last[scraper].1 | &last[peer].1);
            for node in storers {
                let (mut stored, told) =
                    (holders[node].at(t), format!("seed {seed}, scrape {number}, node {node}"));
                assert_eq!(stored["up"], Some(is_up.into()), "{told}");
                stored.retain(|name, _| name.starts_with('m'));
                let values = BTreeMap::from_iter(stored.iter().filter_map(|(name, v)| Some((name, (*v)?))));
                assert_eq!(
                    values,
                    BTreeMap::from_iter(present.iter().map(|name| (name, value(name)))),
                    "{told}"
                );
                let markers = BTreeSet::from_iter(holders[node].markers(t));
                let needed = if last[node].0 < of_scraper.0 { &known } else { &last[node].1 };
                assert!(
                    (needed - &present).is_subset(&markers) && markers.is_subset(&known),
                    "{told}: {markers:?}"
                );
                last[node] = (number, present.clone());
            }
        }
    }
}

#[tokio::test]
async fn only_what_is_new_travels_with_text_and_a_takeover_adds_no_series() {
    let (dir, settings) = (tempfile::tempdir().unwrap(), job(false).1);
    let [a, b] = [0, 1].map(|number| Holder::start(dir.path(), number, 1));
    let pass = async |from: &Holder, to: &Holder, number: i64, page: &str| {
        let scrape = from.parse(due(number), &settings, page).await;
        let (messages, texts) = from.offer(to, &scrape).await;
        from.store(scrape).await;
        (messages, texts > 0, to.at(due(number))["scrape_series_added"])
    };
    let page = "# HELP x words\nx 1\ny 2\n";
    assert_eq!(pass(&a, &b, 1, page).await, (1, true, Some(2)));
    assert_eq!(pass(&a, &b, 2, page).await, (1, false, Some(0)));
    assert_eq!(b.families.lock().select(Some("x")).next().unwrap().1.help, "words");
    assert_eq!(pass(&a, &b, 3, "# HELP x words\nx 1\n").await, (1, false, Some(0)));
    assert_eq!([a.markers(due(3)), b.markers(due(3))], [["y"], ["y"]]);
    assert_eq!(pass(&b, &a, 4, page).await, (1, true, Some(1)));
    // Both heads lose all series, whose ids and numbers are still known.
    for holder in [&a, &b] {
        holder.shard.lock().truncate(due(5)).unwrap();
    }
    assert_eq!(pass(&b, &a, 5, page).await, (2, true, Some(0)));
    assert_eq!([a.at(due(5))["y"], b.at(due(5))["y"]], [Some(2); 2]);
    assert_eq!(pass(&b, &a, 6, page).await, (1, false, Some(0)));
    a.writer.clone().end(due(7), None).await.unwrap();
    assert_eq!(a.markers(due(7)).len(), 2 + settings.report_count());
}

#[tokio::test]
async fn a_series_with_a_timestamp_of_its_own_ends_only_if_the_job_says_so() {
    for (tracks_timestamps, ended) in [(false, &["b"][..]), (true, &["a", "b"])] {
        let dir = tempfile::tempdir().unwrap();
        let (holder, settings) = (Holder::start(dir.path(), 0, 1), job(tracks_timestamps).1);
        holder.store(holder.parse(due(1), &settings, &format!("a 1 {}\nb 1\n", due(1) - 5)).await).await;
        holder.store(holder.parse(due(2), &settings, "").await).await;
        assert_eq!(holder.markers(due(2)), ended);
    }
}
