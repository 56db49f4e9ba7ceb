//! Three nodes in one process over one directory bucket: real gRPC, real blocks, heads and pools that a test bends.

#![allow(dead_code)] // each module uses another part

pub mod found;
pub mod model;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use koios_block::meta::ThanosMeta;
use koios_block::{BlockMeta, BlockMetaExtras, BlockWriter};
use koios_chunk::{Chunk, InternedList, SeriesChunks, Window, encode_xor};
use koios_cluster::{ClusterView, KeyRing, Member, Reachability, TimeRange};
use koios_model::clock::SystemClock;
use koios_model::{BlockId, Clock, Labels, Matcher, ReplicaSlot, RequestMemory, SampleColumns};
use koios_objstore::{Bucket, BucketConfig};
use koios_peer_calls::{Addressee, CallStreams, PeerCalls};
use koios_peer_calls::{PeerClients, PeerService, QueryService, Replies};
use koios_proto::peer as pb;
use koios_query::QueryServer;
use koios_query::request::fragment::SeriesForm;
use koios_query::traits::{CpuPool, FoundSeries, HeadError, HeadReader};
use koios_query::{
    Coordinator, Deadline, FragmentLimits, Hedger, LocalQuerier, MissingRange, QueryError, SelectParams,
};
use koios_scheduler::request_admission::RequestAdmission;
use koios_store::endpoints::EndpointSet;
use koios_store::{BlockPool, CatalogueView};
use parking_lot::Mutex;
use tonic::{Request, Status};

/// The external label of the cluster.
pub const OWN_LABEL: (&str, &str) = ("region", "north");
/// Length of a block, ms.
pub const HOUR: i64 = 3_600_000;
/// The nodes of the largest cluster.
pub const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Random choices from a seed.
pub struct Random(pub u64);

impl Random {
    pub fn below(&mut self, end: usize) -> usize {
        self.0 += 1;
        xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes()) as usize % end
    }

    pub fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }
}

/// Runs jobs late.
#[derive(Default)]
pub struct Pool {
    pub delay_ms: AtomicU64,
    pub full: AtomicBool,
}

#[async_trait]
impl CpuPool for Pool {
    async fn run(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), QueryError> {
        if self.full.load(Ordering::SeqCst) {
            return Err(QueryError::Overloaded("the pool is full".into()));
        }
        tokio::time::sleep(Duration::from_millis(self.delay_ms.load(Ordering::SeqCst))).await;
        tokio::task::spawn_blocking(job).await.map_err(|e| QueryError::Internal(e.to_string()))
    }
}

pub type CutBlocks = dyn FnOnce() -> Vec<BlockId> + Send;

/// A head with a list of series. Bent to be endless, it reads on until nobody wants anything.
#[derive(Default)]
pub struct Head {
    pub series: Vec<SeriesChunks>,
    pub endless: AtomicBool,
    pub reading: AtomicBool,
    /// Whether it tells how many series match at most, so that selects count as small.
    pub tells_size: AtomicBool,
    /// Runs within the next pushdown, and returns the blocks that the head names as cut from then on.
    pub on_find: Mutex<Option<Box<CutBlocks>>>,
    pub cut: Mutex<Vec<BlockId>>,
}

impl HeadReader for Head {
    fn select(
        &self,
        selectors: &[&[Matcher]],
        mint: i64,
        maxt: i64,
        add: &mut dyn FnMut(&[Chunk]) -> bool,
    ) -> Result<InternedList, HeadError> {
        self.reading.store(true, Ordering::SeqCst);
        let begun = std::time::Duration::from_secs(30);
        let clock = SystemClock::shared();
        while self.endless.load(Ordering::SeqCst) && clock.mono_ns() < begun.as_nanos() as u64 {
            if !add(&[]) {
                break;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        self.reading.store(false, Ordering::SeqCst);
        let wanted = |s: &&SeriesChunks| {
            selectors.iter().any(|matchers| matchers.iter().all(|m| m.matches(s.labels.value(&m.name))))
        };
        let in_range = |mut s: SeriesChunks| {
            s.chunks.retain(|c| c.overlaps(mint, maxt));
            (!s.chunks.is_empty()).then_some(s)
        };
        Ok(self
            .series
            .iter()
            .filter(wanted)
            .cloned()
            .filter_map(in_range)
            .take_while(|s| add(&s.chunks))
            .collect())
    }

    fn matching_at_most(&self, matchers: &[Matcher]) -> usize {
        if self.tells_size.load(Ordering::SeqCst) { self.matching(matchers) } else { usize::MAX }
    }

    fn find(
        &self,
        matchers: &[Matcher],
        window: &Window,
        replica_labels: &[String],
    ) -> Result<Box<dyn FoundSeries>, HeadError> {
        self.cut.lock().extend(self.on_find.lock().take().into_iter().flat_map(|cut| cut()));
        found::find(self, matchers, window, replica_labels)
    }

    fn label_names(
        &self,
        matchers: &[Matcher],
        mint: i64,
        maxt: i64,
    ) -> Result<koios_model::TextSet, HeadError> {
        let matching = Vec::from_iter(self.select(&[matchers], mint, maxt, &mut |_| true)?.into_series());
        Ok(matching.iter().flat_map(|s| s.labels.iter().map(|(n, _)| n.to_owned())).collect())
    }

    fn label_values(
        &self,
        _: &str,
        _: &[Matcher],
        _: i64,
        _: i64,
    ) -> Result<koios_model::TextSet, HeadError> {
        Ok(Default::default())
    }
}

/// Refuses every pushdown. Passes selects and requests for labels on, if it has a service for them.
pub struct NoPushdown(pub Option<Arc<QueryServer>>);

impl NoPushdown {
    fn service(&self) -> Result<&dyn QueryService, Status> {
        Ok(self.0.as_deref().ok_or_else(|| Status::unavailable("not here"))?)
    }
}

#[async_trait]
impl QueryService for NoPushdown {
    async fn select(&self, request: Request<pb::SelectRequest>) -> Result<Replies<pb::SelectReply>, Status> {
        self.service()?.select(request).await
    }

    async fn evaluate_heads(
        &self,
        _: Request<tonic::Streaming<pb::HeadsRequest>>,
    ) -> Result<Replies<pb::HeadsReply>, Status> {
        Err(Status::unimplemented("EvaluateHeads"))
    }

    async fn labels(&self, request: Request<pb::LabelsRequest>) -> Result<pb::LabelsReply, Status> {
        self.service()?.labels(request).await
    }
}

pub struct TestNode {
    pub name: &'static str,
    pub addr: SocketAddr,
    bucket: &'static str,
    pub pool: Arc<Pool>,
    pub head: Arc<Head>,
    pub free_bytes: Arc<AtomicU64>,
    pub local_querier: LocalQuerier,
}

/// The nodes and what they share.
pub struct Cluster {
    pub nodes: Vec<TestNode>,
    pub blocks: Vec<BlockId>,
    /// Who says to hold what alone.
    pub unreplicated: Vec<(&'static str, i64, i64)>,
    /// What all heads say of their oldest sample.
    pub heads_from: Option<i64>,
    /// The node that does not serve blocks yet.
    pub warming: Option<&'static str>,
    ring: Arc<KeyRing>,
    clock: Arc<dyn Clock>,
    _dir: tempfile::TempDir,
}

fn labels(n: usize) -> Labels {
    let (job, n) = (format!("j{}", n % 3), n.to_string());
    Labels::from_pairs([("__name__", "m"), ("job", job.as_str()), ("n", n.as_str())])
}

/// Values of series `n` in an hour, each minute.
pub fn made(n: usize, hour: i64) -> SeriesChunks {
    let mut columns = SampleColumns::default();
    for k in 0..60 {
        columns.push(hour * HOUR + k * 60_000, ((n as i64 * 31 + hour * 7 + k * k) % 101) as f64 / 3.0);
    }
    SeriesChunks { labels: labels(n), slot: ReplicaSlot(0), chunks: encode_xor(&columns, 25) }
}

pub fn write_block(dir: &Path, hour: i64, slot: u8, series: usize) -> BlockId {
    let id = BlockId::from_parts(hour as u64 + 1, u128::from(slot));
    let thanos =
        ThanosMeta { labels: [("replica".to_owned(), slot.to_string())].into(), ..ThanosMeta::default() };
    write_series(dir, id, hour, thanos, (0..series).map(|n| made(n, hour)).collect());
    id
}

/// Writes a block of one hour.
pub fn write_series(bucket: &Path, id: BlockId, hour: i64, thanos: ThanosMeta, mut all: Vec<SeriesChunks>) {
    std::fs::create_dir_all(bucket).unwrap();
    let mut w = BlockWriter::create(bucket, id).unwrap();
    all.sort_by(|a, b| a.labels.cmp(&b.labels));
    all.iter().for_each(|s| w.add_series(&s.labels, &s.chunks).unwrap());
    let extras = BlockMetaExtras { thanos: Some(thanos), ..BlockMetaExtras::default() };
    w.finish(hour * HOUR, (hour + 1) * HOUR, extras).unwrap();
}

fn catalogue_of(bucket: &Path) -> Arc<CatalogueView> {
    let names = std::fs::read_dir(bucket).unwrap().map(|entry| entry.unwrap().file_name());
    let ids = names.filter_map(|name| name.to_str()?.parse::<BlockId>().ok());
    let metas = ids.map(|id| (id, Arc::new(BlockMeta::read(&bucket.join(id.to_string())).unwrap())));
    Arc::new(CatalogueView::new(metas.collect(), BTreeMap::new()))
}

impl Cluster {
    /// Nodes `a`, `b`, `c` and one for each further head; every hour has a block of each of two slots. `heads` are the heads' series, by node.
    pub async fn start(hours: i64, series: usize, limits: FragmentLimits, heads: Vec<Head>) -> Self {
        Self::start_with(hours, series, limits, heads, &[]).await
    }

    /// As `start`; the nodes in `refusing` refuse every pushdown.
    pub async fn start_with(
        hours: i64,
        series: usize,
        limits: FragmentLimits,
        heads: Vec<Head>,
        refusing: &[&str],
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("bucket");
        std::fs::create_dir_all(&root).unwrap();
        let mut blocks = Vec::new();
        (0..hours).for_each(|h| blocks.extend([0, 1].map(|slot| write_block(&root, h, slot, series))));
        Self { blocks, ..Self::over(dir, limits, heads, refusing).await }
    }

    /// Nodes over the blocks in `dir`. The bucket of each is the folder with its name, or else the shared `bucket`.
    pub async fn over(
        dir: tempfile::TempDir,
        limits: FragmentLimits,
        mut heads: Vec<Head>,
        refusing: &[&str],
    ) -> Self {
        let (ring, clock) = (Arc::new(KeyRing::new("test", &[])), SystemClock::shared());
        let mut nodes = Vec::new();
        heads.resize_with(heads.len().max(3), Head::default);
        for (name, head) in NAMES.into_iter().zip(heads) {
            let folder = if dir.path().join(name).exists() { name } else { "bucket" };
            let root = dir.path().join(folder);
            let bucket =
                Bucket::open(&BucketConfig::directory(root.clone()), BlockId::from_parts(9, 9)).await;
            let cache = dir.path().join(format!("cache-{name}"));
            let (pool, head) = (Arc::new(Pool::default()), Arc::new(head));
            let free_bytes = Arc::new(AtomicU64::new(u64::MAX));
            let (cut_head, free) = (head.clone(), free_bytes.clone());
            let local_querier = LocalQuerier {
                head_states: Arc::default(),
                head: head.clone(),
                block_pool: Arc::new(BlockPool::new(bucket.unwrap(), cache, Labels::from_pairs([OWN_LABEL]))),
                catalogue: Arc::new(arc_swap::ArcSwap::from(catalogue_of(&root))),
                pool: pool.clone(),
                recently_cut_blocks: Arc::new(move |_, _| cut_head.cut.lock().clone()),
                limits: Arc::new(limits.clone()),
                thresholds: Arc::default(),
                served: Arc::default(),
                problems: Arc::default(),
                memory: RequestMemory::new(Box::new(move || free.load(Ordering::SeqCst)), clock.clone()),
                peer_requests: RequestAdmission::new(8, 2, clock.clone()),
            };
            let own_blocks = local_querier.block_pool.own_blocks().clone();
            local_querier.catalogue.load().status().own_blocks.set(own_blocks).unwrap();
            let (addressee, calls) =
                (Addressee { node: name.to_owned(), generation: 1 }, PeerCalls::default());
            let caught_up = tokio::sync::watch::channel(true).1;
            let queries = QueryServer::new(addressee.clone(), local_querier.clone(), caught_up, &calls);
            let service = PeerService {
                queries: if refusing.contains(&name) { Arc::new(NoPushdown(Some(queries))) } else { queries },
                addressee,
                ring: ring.clone(),
                clock: clock.clone(),
                calls,
                replica_writer: None,
                writes: RequestAdmission::new(1, 1, clock.clone()),
            };
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let addr = listener.local_addr().unwrap();
            let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
            let server = tonic::transport::Server::builder().add_service(service.into_server());
            tokio::spawn(server.serve_with_incoming(incoming));
            nodes.push(TestNode { name, addr, bucket: folder, pool, head, free_bytes, local_querier });
        }
        let (blocks, unreplicated) = (Vec::new(), Vec::new());
        Self { nodes, blocks, unreplicated, heads_from: None, warming: None, ring, clock, _dir: dir }
    }

    /// No head is left out for being late, so results do not depend on the load of the machine.
    pub fn wait_for_all_heads(&mut self) {
        self.unreplicated = self.nodes.iter().map(|node| (node.name, 0, 100 * HOUR)).collect();
    }

    /// What `me` sees.
    pub fn view(&self, me: &str) -> Arc<ClusterView> {
        let members = self.nodes.iter().map(|n| {
            let mut m = member(n.name, "z", n.addr);
            let alone = self.unreplicated.iter().filter(|s| s.0 == n.name);
            m.record.head.unreplicated = alone.map(|&(_, from, until)| TimeRange { from, until }).collect();
            m.record.head.min_time = self.heads_from;
            m.record.bucket = n.bucket.into();
            m.record.warming = self.warming == Some(n.name);
            (n.name.to_owned(), Arc::new(m))
        });
        Arc::new(ClusterView {
            seq: 1,
            me: me.into(),
            cluster: "test".into(),
            members: members.collect(),
            ..ClusterView::default()
        })
    }

    /// The coordinator of node number `i`.
    pub fn coordinator(&self, i: usize) -> Coordinator {
        let reach = Arc::new(Reachability::new(self.clock.clone()));
        let peers = Arc::new(PeerClients::new(self.ring.clone(), self.clock.clone(), reach));
        let (views, net) = (tokio::sync::watch::channel(Arc::default()).1, tokio::runtime::Handle::current());
        Coordinator {
            streams: CallStreams::new(peers.clone(), self.clock.clone(), net),
            target_leases: koios_query::TargetLeases::new(Clone::clone(&views), self.clock.clone()),
            old_samples: koios_query::OldSamples::new(
                peers.clone(),
                views,
                self.nodes[i].head.clone(),
                self.clock.clone(),
            ),
            peers,
            local_querier: self.nodes[i].local_querier.clone(),
            stats: Arc::default(),
            hedger: Arc::new(Hedger::new(self.clock.clone(), true)),
            endpoints: Arc::new(EndpointSet::new(
                Arc::new(|| "test".to_owned()),
                vec![],
                vec![],
                self.clock.clone(),
            )),
        }
    }

    /// Everything that `coordinator` of node `i` finds, as labels and bits.
    pub async fn all(
        &self,
        coordinator: &Coordinator,
        i: usize,
        select: &SelectParams,
    ) -> (Vec<Found>, Vec<MissingRange>) {
        let view = self.view(self.nodes[i].name);
        let selected = coordinator.select(&view, select, SeriesForm::Chunks).await.expect("an answer");
        (bits(&selected.series, select), selected.gaps)
    }
}

/// Labels with times and bits of values.
pub type Found = (String, Vec<(i64, u64)>);

/// What the engine would read of a set.
pub fn bits(set: &dyn koios_promql::SeriesSet, select: &SelectParams) -> Vec<Found> {
    let mut reader = set.reader(None);
    let mut all = Vec::new();
    for at in 0..set.len() {
        let mut out = SampleColumns::default();
        let labels = reader.read(at, select.mint, select.maxt, &mut out).unwrap();
        all.push((labels.to_string(), out.iter().map(|s| (s.t, s.v.to_bits())).collect()));
    }
    all
}

/// Everything in the first `hours` hours.
pub fn want(hours: i64) -> SelectParams {
    SelectParams {
        query_id: "q".into(),
        mint: 0,
        maxt: hours * HOUR - 1,
        matchers: vec![Matcher::equal("__name__", "m")],
        series_max: 1_000_000,
        bytes_max: 1 << 30,
        samples_max: u64::MAX,
        deadline: in_seconds(20),
        ..SelectParams::default()
    }
}

/// A ready member on the bucket `B`.
pub fn member(name: &str, zone: &str, rpc: SocketAddr) -> Member {
    let mut member = koios_test_members::member(name, zone, 1);
    (member.record.bucket, member.record.rpc) = ("B".into(), rpc);
    member
}

pub fn in_seconds(seconds: u64) -> Deadline {
    Deadline::after(SystemClock::shared(), Duration::from_secs(seconds))
}
