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
use koios_sender::messages::{LogReply, LogRequest};
use koios_sender::queue::{NoReply, SelectError, StoredSelect, StoredSeries};
use koios_sender::request::{PostError, Receiver, Response};
use koios_sender::{ArrivalLog, Cluster, Head, Process, Queue, QueueStatus, Session, TimeRange};
use koios_tsdb::{AppendResult, HeadValue, SampleEntry, SeriesKey, SeriesRef};
use parking_lot::Mutex;
use prost::Message;

pub const TICK_MS: u64 = 250;
const QUEUE: u64 = 1;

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
    /// Like a node of a version without a log.
    pub is_old: bool,
    generation: u64,
    /// The position is the reference.
    series: Vec<(ReplicaSlot, Labels, BTreeMap<i64, f64>)>,
    pub metadata: Vec<(String, MetricMetadata)>,
}

impl Head for Node {
    fn series(&self, _: u16, id: SeriesRef) -> Option<(ReplicaSlot, Labels)> {
        self.series.get(id.0 as usize).map(|(slot, labels, _)| (*slot, labels.clone()))
    }

    fn exemplars(&self, _: TimeRange) -> Vec<(Labels, Exemplar)> {
        Vec::new()
    }

    fn metadata(&self) -> Vec<(String, MetricMetadata)> {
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
    is_v2: bool,
    rng: Mutex<Rng>,
}

struct Handle(Arc<Shared>);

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

    fn receive(&self, body: &[u8]) -> Result<Response, PostError> {
        let received = &mut *self.received.lock();
        if received.is_away {
            return Err(PostError::Transport("connection refused".into()));
        }
        let message = snap::raw::Decoder::new().decompress_vec(body).unwrap();
        let samples = self.decode(&message);
        received.requests.push((self.clock.now_ms(), message));
        if let Some(response) = received.next.pop() {
            return Ok(response);
        }
        let is_late =
            |all: &BTreeMap<i64, f64>, t: i64| all.last_key_value().is_some_and(|(last, _)| t < *last);
        let has_late = samples
            .iter()
            .any(|(labels, t, _)| received.samples.get(labels).is_some_and(|all| is_late(all, *t)));
        if received.is_strict && has_late {
            return Ok(Response { status: 400, text: "out of order sample\n".into(), ..Response::default() });
        }
        for (labels, t, v) in samples {
            let all = received.samples.entry(labels).or_default();
            received.out_of_order += usize::from(is_late(all, t));
            received.twice += usize::from(all.insert(t, v).is_some());
        }
        Ok(Response { status: 204, written: self.is_v2.then_some([1, 0, 0]), ..Response::default() })
    }
}

#[async_trait]
impl Receiver for Handle {
    async fn post(&self, body: Bytes, _: u32) -> Result<Response, PostError> {
        let response = self.0.receive(&body);
        self.0.maybe_pause(16).await;
        response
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
            .map(|(at, node)| (at.to_string(), node.log.is_some()))
            .collect()
    }

    async fn ask(&self, node: &str, request: &LogRequest) -> Result<(LogReply, Vec<u8>), NoReply> {
        let reply = {
            let node = &self.0.nodes.lock()[node.parse::<usize>().unwrap()];
            let request = serde_json::from_str(&serde_json::to_string(request).unwrap()).unwrap();
            let log = node.log.as_ref().ok_or(NoReply::Away)?;
            if node.is_old { Err(NoReply::NoLog) } else { Ok(log.answer(request, node)) }
        };
        self.0.maybe_pause(8).await;
        reply
    }

    async fn select(&self, select: StoredSelect<'_>) -> Result<StoredSeries, SelectError> {
        self.0.maybe_pause(2).await;
        let (mut series, mut readable, mut all) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        for node in self.0.nodes.lock().iter() {
            for (slot, labels, samples) in &node.series {
                let mut packer = ChunkPacker::new(120);
                for (t, v) in samples.range(select.times.0..=select.times.1) {
                    all.insert((labels.hash64(), *t));
                    if node.log.is_some() {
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
        })
    }
}

pub struct World {
    pub shared: Arc<Shared>,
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
            rng: Mutex::new(Rng(seed)),
        });
        let queue = Arc::new(Queue {
            id: QUEUE,
            tenant: config.tenant.clone(),
            config,
            external_labels: Labels::from_pairs([("site", "eu")]),
            receiver: Box::new(Handle(shared.clone())),
            status: Arc::new(QueueStatus::new(QUEUE, None)),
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
        let node = &mut self.shared.nodes.lock()[at];
        if node.log.is_some() {
            return;
        }
        node.generation += 1;
        let me = Process { node: at.to_string(), generation: node.generation };
        let log = ArrivalLog::open(me.clone(), self.dir.path().join(&me.node), self.shared.clock.clone());
        log.set_queues([QUEUE].into());
        node.log = Some(Arc::new(log));
        let (queue, shared) = (self.queue.clone(), self.shared.clone());
        self.senders[at] = Some(Box::pin(async move {
            loop {
                let is_old = shared.nodes.lock()[at].is_old;
                if !is_old
                    && let Some(mut session) =
                        Session::begin(queue.clone(), Arc::new(Handle(shared.clone())), &me).await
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
        log.add_samples(0, &[SampleEntry { series: SeriesKey::Ref(reference), t, v }], &result);
        true
    }

    pub fn tick(&mut self) {
        for (node, sender) in self.senders.iter_mut().enumerate() {
            let Some(sender) = sender else { continue };
            assert!(sender.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            if self.shared.clock.now_ms() % 1000 == 0 {
                self.shared.nodes.lock()[node].log.iter().for_each(|log| log.maintain(&BTreeSet::new()));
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
