//! Nodes with real logs and senders around a simple storage, and a receiver that decodes with another library.
//!
//! Time moves in ticks. Every call takes a tick now and then, so that a node can die in the middle of a step.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use koios_chunk::{ChunkPacker, SeriesChunks, StoredValue};
use koios_model::metadata::MetricMetadata;
use koios_model::{Clock, Exemplar, Labels, ManualClock, ReplicaSlot};
use koios_proto::{prometheus as v1, write_v2 as v2};
use koios_remote_api::SampleAccounts;
use koios_remote_write_queue::messages::{LogReply, LogRequest};
use koios_remote_write_queue::queue::{NoReply, SelectError, StoredSelect, StoredSeries};
use koios_remote_write_queue::request::{PostError, Receiver, Response};
use koios_remote_write_queue::{
    ArrivalLog, Cluster, Head, Process, Queue, QueueIdentity, QueueStatus, Session, TargetMetadata, TimeRange,
};
use koios_tsdb::{AppendResult, HeadValue, SampleEntry, SeriesKey, SeriesRef};
use parking_lot::Mutex;
use prost::Message;

pub const TICK_MS: u64 = 250;

pub struct Rng(pub u64);

impl Rng {
    pub fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.0 >> 33) % limit
    }
}

#[derive(Default)]
pub struct Node {
    /// `None` while it is down.
    pub log: Option<Arc<ArrivalLog>>,
    pub has_lost_disk: bool,
    generation: u64,
    /// The position is the reference.
    series: Vec<(ReplicaSlot, Labels, BTreeMap<i64, f64>)>,
    pub metadata: Vec<(String, MetricMetadata)>,
    pub targets: Vec<(Labels, Vec<(&'static str, MetricMetadata)>)>,
    pub expired_until_ms: Option<i64>,
    /// Whether its configuration has another entry with the same URL before the queue.
    has_other_queue: bool,
}

impl Head for Node {
    fn series(&self, _: u16, id: SeriesRef) -> Option<(ReplicaSlot, Labels)> {
        self.series.get(id.0 as usize).map(|(slot, labels, _)| (*slot, labels.clone()))
    }

    fn exemplars(&self, _: TimeRange) -> Vec<(Labels, Exemplar)> {
        Vec::new()
    }

    fn target_metadata(&self) -> TargetMetadata {
        let mut all = TargetMetadata::default();
        for (labels, families) in &self.targets {
            all.add(labels, families.iter().map(|(name, metadata)| (*name, metadata)));
        }
        all
    }

    fn expired_until_ms(&self) -> Option<i64> {
        self.expired_until_ms
    }

    fn metadata(&self, _: bool) -> Vec<(String, MetricMetadata)> {
        self.metadata.clone()
    }
}

#[derive(Default)]
pub struct Received {
    pub is_away: bool,
    /// As Prometheus by default: refuses a whole request with a sample before the newest one of its series.
    pub is_strict: bool,
    /// Responses that come before all others.
    pub next: Vec<Response>,
    pub samples: BTreeMap<Labels, BTreeMap<i64, f64>>,
    /// Number of the next responses that get lost after their request was stored.
    pub lost_responses: u32,
    /// Samples that a sender was told are stored, and that it was told are refused for good.
    pub confirmed: u64,
    pub refused: u64,
    pub twice: usize,
    pub out_of_order: usize,
    /// Time and uncompressed message of each request.
    pub requests: Vec<(i64, Vec<u8>)>,
}

pub struct Shared {
    pub clock: Arc<ManualClock>,
    pub nodes: Mutex<Vec<Node>>,
    pub received: Mutex<Received>,
    /// More series in a select are too many.
    pub series_max: Mutex<usize>,
    /// Pairs of nodes that cannot reach each other.
    pub cut_links: Mutex<Vec<[usize; 2]>>,
    /// The retention of the tenant.
    pub retention_ms: Mutex<i64>,
    is_v2: bool,
    rng: Mutex<Rng>,
}

/// The world as one node sees it.
struct Handle(Arc<Shared>, usize);

impl Handle {
    fn reaches(&self, node: usize) -> bool {
        !self.0.cut_links.lock().iter().any(|link| [[self.1, node], [node, self.1]].contains(link))
    }
}

async fn sleep(clock: &ManualClock, pause: Duration) {
    let until_ms = clock.now_ms() + pause.as_millis() as i64;
    std::future::poll_fn(|context| {
        context.waker().wake_by_ref();
        if clock.now_ms() >= until_ms { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

impl Shared {
    async fn maybe_pause(&self, one_in: u64) {
        let pause = Duration::from_millis((self.rng.lock().below(one_in) == 0).into());
        sleep(&self.clock, pause).await;
    }

    fn decode(&self, message: &[u8]) -> Vec<(Labels, i64, f64)> {
        let mut all = Vec::new();
        if self.is_v2 {
            let request = v2::Request::decode(message).unwrap();
            for series in request.timeseries {
                let text = |at: u32| &request.symbols[at as usize];
                let labels = Labels::from_pairs(
                    series.labels_refs.chunks(2).map(|pair| (text(pair[0]), text(pair[1]))),
                );
                all.extend(series.samples.iter().map(|s| (labels.clone(), s.timestamp, s.value)));
            }
        } else {
            for series in v1::WriteRequest::decode(message).unwrap().timeseries {
                assert!(series.labels.is_sorted_by_key(|label| &label.name));
                let labels =
                    Labels::from_pairs(series.labels.iter().map(|label| (&label.name, &label.value)));
                all.extend(series.samples.iter().map(|s| (labels.clone(), s.timestamp, s.value)));
            }
        }
        all
    }

    /// Returns the response with the numbers of samples that it confirms and refuses for good. It refuses the metric `bad`.
    fn receive(&self, body: &[u8]) -> Result<(Response, u64, u64), PostError> {
        let received = &mut *self.received.lock();
        if received.is_away {
            return Err(PostError::Transport("connection refused".into()));
        }
        let message = snap::raw::Decoder::new().decompress_vec(body).unwrap();
        let mut samples = self.decode(&message);
        let sent = samples.len() as u64;
        samples.retain(|(labels, ..)| labels.metric_name() != "bad");
        let good = samples.len() as u64;
        received.requests.push((self.clock.now_ms(), message));
        if let Some(response) = received.next.pop() {
            return Ok((response, 0, 0));
        }
        let is_late =
            |all: &BTreeMap<i64, f64>, t: i64| all.last_key_value().is_some_and(|(last, _)| t < *last);
        let has_late = samples
            .iter()
            .any(|(labels, t, _)| received.samples.get(labels).is_some_and(|all| is_late(all, *t)));
        if received.is_strict && (has_late || good < sent) {
            let text = if has_late { "out of order sample\n" } else { "out of bounds\n" };
            return Ok((
                Response { status: 400, text: text.into(), ..Response::default() },
                0,
                (sent == 1).into(),
            ));
        }
        for (labels, t, v) in samples {
            let all = received.samples.entry(labels).or_default();
            received.out_of_order += usize::from(is_late(all, t));
            received.twice += usize::from(all.insert(t, v).is_some());
        }
        if received.lost_responses > 0 {
            received.lost_responses -= 1;
            return Err(PostError::Transport("connection reset".into()));
        }
        let written = self.is_v2.then_some([good, 0, 0]);
        Ok((Response { status: 204, written, ..Response::default() }, good, sent - good))
    }
}

#[async_trait]
impl Receiver for Handle {
    async fn post(&self, body: Bytes, _: u32) -> Result<Response, PostError> {
        let response = self.0.receive(&body);
        self.0.maybe_pause(16).await;
        let ((response, confirmed, refused), mut received) = (response?, self.0.received.lock());
        received.confirmed += confirmed;
        received.refused += refused;
        Ok(response)
    }

    async fn wait(&self, pause: Duration) {
        sleep(&self.0.clock, pause).await;
    }
}

#[async_trait]
impl Cluster for Handle {
    fn nodes(&self) -> Vec<(String, bool)> {
        self.0
            .nodes
            .lock()
            .iter()
            .enumerate()
            .map(|(at, node)| (at.to_string(), node.log.is_some() && self.reaches(at)))
            .collect()
    }

    async fn ask(&self, node: &str, request: &LogRequest) -> Result<(LogReply, Vec<u8>), NoReply> {
        let reply = {
            let at: usize = node.parse().unwrap();
            let node = &self.0.nodes.lock()[at];
            let request = serde_json::from_str(&serde_json::to_string(request).unwrap()).unwrap();
            let log = node.log.as_ref().filter(|_| self.reaches(at)).ok_or(NoReply)?;
            Ok(log.answer(request, node))
        };
        self.0.maybe_pause(8).await;
        reply
    }

    fn is_past_retention(&self, _: Option<&str>, age_ms: i64) -> bool {
        age_ms > *self.0.retention_ms.lock()
    }

    async fn select(&self, select: StoredSelect<'_>) -> Result<StoredSeries, SelectError> {
        self.0.maybe_pause(2).await;
        let (mut series, mut readable, mut all) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        for (at, node) in self.0.nodes.lock().iter().enumerate() {
            let is_readable = node.log.is_some() && self.reaches(at);
            for (slot, labels, samples) in &node.series {
                let mut packer = ChunkPacker::new(120);
                for (t, v) in samples.range(select.times.0..=select.times.1) {
                    all.insert((labels.hash64(), *t));
                    if is_readable {
                        readable.insert((labels.hash64(), *t));
                        packer.push(*t, &StoredValue::Float(*v));
                    }
                }
                series.push(SeriesChunks { labels: labels.clone(), slot: *slot, chunks: packer.finish() });
            }
        }
        series.retain(|s| {
            !s.chunks.is_empty() && s.labels.hash64() % u64::from(select.shards) == u64::from(select.shard)
        });
        series.sort_by(|a, b| a.labels.cmp(&b.labels));
        if series.len() > *self.0.series_max.lock() {
            return Err(SelectError::TooLarge("too many series".into()));
        }
        Ok(StoredSeries {
            series,
            missing: (readable != all).then(|| ("a node is dead".into(), "start it".into())),
            is_lost: self.0.nodes.lock().iter().any(|node| node.has_lost_disk),
        })
    }
}

pub struct World {
    pub shared: Arc<Shared>,
    /// That of the node that has loaded its configuration last. All nodes share its status.
    pub queue: Arc<Queue>,
    senders: Vec<Option<Pin<Box<dyn Future<Output = ()>>>>>,
    dir: tempfile::TempDir,
}

impl World {
    /// `keys` are further keys of the entry in `remote_write`.
    pub fn new(seed: u64, nodes: usize, keys: &str) -> Self {
        let config =
            koios_config::parse(&format!("remote_write: [{{url: 'http://a/', {keys}}}]"), "").unwrap();
        let config = config.remote_write[0].clone();
        let shared = Arc::new(Shared {
            clock: ManualClock::at(1_700_000_000_000),
            nodes: Mutex::new((0..nodes).map(|_| Node::default()).collect()),
            received: Mutex::default(),
            series_max: Mutex::new(usize::MAX),
            is_v2: config.protocol == koios_config::RemoteWriteProtocol::V2,
            cut_links: Mutex::default(),
            retention_ms: Mutex::new(i64::MAX),
            rng: Mutex::new(Rng(seed)),
        });
        let queue = Arc::new(Queue {
            id: 0,
            identities: Vec::new(),
            tenant: config.tenant.clone(),
            config,
            external_labels: Labels::from_pairs([("site", "eu")]),
            receiver: Box::new(Handle(shared.clone(), 0)),
            status: Arc::new(QueueStatus::new(0, None, &SampleAccounts::new(shared.clock.clone()))),
            clock: shared.clock.clone(),
        });
        // Thousands of syncs take no time in memory.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let mut world = Self { shared, queue, senders: (0..nodes).map(|_| None).collect(), dir };
        (0..nodes).for_each(|node| world.start(node));
        world
    }

    pub fn now_ms(&self) -> i64 {
        self.shared.clock.now_ms()
    }

    pub fn log(&self, node: usize) -> Option<Arc<ArrivalLog>> {
        self.shared.nodes.lock()[node].log.clone()
    }

    /// Starts a node unless it runs.
    pub fn start(&mut self, at: usize) {
        let mut nodes = self.shared.nodes.lock();
        let node = &mut nodes[at];
        if node.log.is_some() {
            return;
        }
        node.generation += 1;
        let me = Process { node: at.to_string(), generation: node.generation };
        let file = self.dir.path().join(&me.node);
        node.log = Some(Arc::new(ArrivalLog::open(me, file, self.shared.clock.clone())));
        let has_other_queue = node.has_other_queue;
        drop(nodes);
        self.reload(at, has_other_queue);
    }

    /// Changes the configuration of a node, which ends its session. Nobody sends the other queue.
    pub fn reload(&mut self, at: usize, has_other_queue: bool) {
        self.shared.nodes.lock()[at].has_other_queue = has_other_queue;
        let Some(log) = self.log(at) else { return };
        let mut entries = vec![self.queue.config.clone(); 2];
        entries[0].headers.push(("X-Api-Key".into(), "other".into()));
        let (all, me) =
            (QueueIdentity::of_entries(&entries[usize::from(!has_other_queue)..]), log.process().clone());
        self.queue = Arc::new(Queue {
            id: log.set_queues(&all).pop().unwrap(),
            identities: all.last().unwrap().with_siblings(&all),
            config: self.queue.config.clone(),
            tenant: self.queue.tenant.clone(),
            external_labels: self.queue.external_labels.clone(),
            receiver: Box::new(Handle(self.shared.clone(), at)),
            status: self.queue.status.clone(),
            clock: self.queue.clock.clone(),
        });
        let (queue, shared) = (self.queue.clone(), self.shared.clone());
        self.senders[at] = Some(Box::pin(async move {
            loop {
                if let Some(mut session) =
                    Session::begin(queue.clone(), Arc::new(Handle(shared.clone(), at)), &me).await
                {
                    queue.status.set_sender(true);
                    while let Some(pause) = session.step().await {
                        sleep(&shared.clock, pause).await;
                    }
                }
                sleep(&shared.clock, Duration::from_secs(5)).await;
            }
        }));
    }

    /// Deletes the stored samples of a node that are older than `t`.
    pub fn delete_before(&self, node: usize, t: i64) {
        self.shared.nodes.lock()[node].series.iter_mut().for_each(|series| series.2.retain(|at, _| *at >= t));
    }

    pub fn kill(&mut self, node: usize) {
        (self.shared.nodes.lock()[node].log, self.senders[node]) = (None, None);
    }

    /// Returns whether the node runs.
    pub fn append(&self, node: usize, slot: u8, labels: &Labels, t: i64, v: impl Into<HeadValue>) -> bool {
        let (node, slot, v) = (&mut self.shared.nodes.lock()[node], ReplicaSlot(slot), v.into());
        let Some(log) = &node.log else { return false };
        let id = node.series.iter().position(|s| s.0 == slot && s.1 == *labels).unwrap_or_else(|| {
            node.series.push((slot, labels.clone(), BTreeMap::new()));
            node.series.len() - 1
        });
        if let HeadValue::Float(v) = v {
            node.series[id].2.entry(t).or_insert(v);
        }
        let reference = SeriesRef(id as u64);
        let result = AppendResult { refs: vec![reference], ..AppendResult::default() };
        log.add_samples(
            0,
            ReplicaSlot(0),
            &[SampleEntry { series: SeriesKey::Ref(reference), t, v }],
            &result,
        );
        true
    }

    pub fn tick(&mut self) {
        for (node, sender) in self.senders.iter_mut().enumerate() {
            let Some(sender) = sender else { continue };
            assert!(sender.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            if self.shared.clock.now_ms() % 1000 == 0 {
                let node = &self.shared.nodes.lock()[node];
                node.log.iter().for_each(|log| log.maintain(&BTreeSet::new(), node));
            }
        }
        self.shared.clock.advance_ms(TICK_MS);
    }

    pub fn run(&mut self, seconds: u64) {
        (0..seconds * 1000 / TICK_MS).for_each(|_| self.tick());
    }

    /// The samples that have arrived of a series with these stored labels.
    pub fn received(&self, stored: &Labels) -> Vec<(i64, f64)> {
        let samples = self.shared.received.lock().samples.get(&stored.with("site", "eu")).cloned();
        Vec::from_iter(samples.unwrap_or_default())
    }
}

pub fn metric(name: &str) -> Labels {
    Labels::from_pairs([("__name__", name)])
}
