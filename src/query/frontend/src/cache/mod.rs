//! Where results are kept: in memory, and if configured on disk and in Memcached or Redis.
//!
//! Nothing is ever removed because data changed. An `extent` has the versions of its data, and `lookup` compares them.
//! So no tier has to be consistent with another, and a tier that fails costs only time.

pub mod codec;
pub mod config;
mod disk;
pub mod extent;
mod lookup;
mod lru;
mod remote;

use std::path::Path;
use std::sync::Arc;

use koios_model::Clock;
use koios_telemetry::Counter;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use crate::steps::Steps;
use config::CacheConfig;
use disk::DiskCache;
use extent::Extent;
use lookup::RunningEvaluations;
use lru::Lru;
use remote::RemoteCache;

/// Results of another release or format are not used. The number changes with `codec`, and with what a query returns.
/// It is part of every key, so peers and shared servers never give a node bytes of another format.
const FORMAT: &str = concat!(env!("CARGO_PKG_VERSION"), "/2");
/// Ranges that are kept for one key, such as the last hour, the last day, and a day of last week.
const EXTENTS_MAX: usize = 4;
/// One result may take this part of the memory budget.
const SHARE: u64 = 16;
/// Results that are written to the other tiers at a time. Further ones stay in memory only.
const WRITES_MAX: usize = 64;

/// Hash of everything on which a result depends, except its range and the data. The first 16 bits tell tenants apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct CacheKey(u128);

impl CacheKey {
    pub fn of(tenant: &str, text: &str) -> Self {
        let hash = xxh3_128_with_seed(format!("{tenant:?} {text}").as_bytes(), xxh3_64(FORMAT.as_bytes()));
        let first = tenant.split('|').next().unwrap_or_default();
        Self(u128::from(xxh3_64(first.as_bytes()) as u16) << 112 | hash >> 16)
    }

    fn tenant(self) -> u16 {
        (self.0 >> 112) as u16
    }

    fn name(self) -> String {
        format!("{:032x}", self.0)
    }
}

pub(crate) struct ResultCache {
    config: CacheConfig,
    clock: Arc<dyn Clock>,
    /// The newest extent of a key is the last.
    memory: Mutex<Lru<Vec<Arc<Extent>>>>,
    disk: Option<Arc<DiskCache>>,
    remote: Option<RemoteCache>,
    evaluations: RunningEvaluations,
    writing: Arc<Semaphore>,
    pub writes: Counter,
    pub failures: Counter,
}

impl ResultCache {
    pub fn open(config: &CacheConfig, dir: &Path, clock: Arc<dyn Clock>) -> Self {
        // Also with a budget of 0, which removes the files of an earlier start.
        let disk = DiskCache::open(dir, config.disk_bytes);
        Self {
            memory: Mutex::new(Lru::new(config.memory_bytes, config.items_max.unwrap_or(usize::MAX))),
            disk: (config.disk_bytes > 0).then(|| Arc::new(disk)),
            remote: config.remote.clone().map(|remote| RemoteCache::new(remote, clock.clone())),
            config: config.clone(),
            clock,
            evaluations: RunningEvaluations::default(),
            writing: Arc::new(Semaphore::new(WRITES_MAX)),
            writes: Counter::default(),
            failures: Counter::default(),
        }
    }

    /// Whether a result of this size is kept.
    pub fn takes(&self, bytes: u64) -> bool {
        bytes < self.config.memory_bytes / SHARE
    }

    /// What fails in Memcached or Redis.
    pub fn problem(&self) -> Option<koios_cluster::Problem> {
        self.remote.as_ref()?.problem()
    }

    pub fn memory_bytes(&self) -> u64 {
        self.memory.lock().bytes()
    }

    pub fn disk_bytes(&self) -> u64 {
        self.disk.as_ref().map_or(0, |disk| disk.bytes())
    }

    /// Frees the memory of results that nobody has asked for lately, or of all.
    pub fn expire(&self, all: bool) {
        let idle_ns = self.config.idle_ms.saturating_mul(1_000_000);
        self.memory.lock().expire(if all { u64::MAX } else { self.clock.mono_ns().saturating_sub(idle_ns) });
    }

    fn extents(&self, key: CacheKey) -> Vec<Arc<Extent>> {
        self.memory.lock().get(key, self.clock.mono_ns()).cloned().unwrap_or_default()
    }

    /// Whether a query has a result in memory, or a place for one.
    pub fn knows(&self, key: CacheKey) -> bool {
        self.memory.lock().get(key, self.clock.mono_ns()).is_some()
    }

    /// Notes that the next result of a query is worth keeping.
    pub fn reserve(&self, key: CacheKey) {
        if !self.knows(key) {
            self.memory.lock().insert(key, Vec::new(), size_of::<Extent>() as u64, self.clock.mono_ns());
        }
    }

    /// The result in memory that has most of these steps.
    pub fn widest(&self, key: CacheKey, steps: Steps) -> Option<Arc<Extent>> {
        self.extents(key).into_iter().max_by_key(|extent| extent.overlap(steps))
    }

    /// Keeps a result in place of the one for the same panel at its last refresh.
    fn keep_in_memory(&self, key: CacheKey, new: Arc<Extent>) {
        let mut extents = self.extents(key);
        extents
            .retain(|old| old.overlap(new.steps) == 0 || old.steps.count().abs_diff(new.steps.count()) > 1);
        extents.push(new);
        extents.drain(..extents.len().saturating_sub(EXTENTS_MAX));
        let bytes = extents.iter().map(|extent| extent.memory_bytes()).sum();
        self.memory.lock().insert(key, extents, bytes, self.clock.mono_ns());
    }

    /// Keeps a result. The other tiers get it when an eighth of it is new to them, and nobody waits for that.
    pub fn store(self: &Arc<Self>, key: CacheKey, mut extent: Extent) {
        let is_due = (self.disk.is_some() || self.remote.is_some())
            && extent.unsaved_steps * 8 >= extent.steps.count();
        let Some(permit) = is_due.then(|| self.writing.clone().try_acquire_owned().ok()).flatten() else {
            return self.keep_in_memory(key, Arc::new(extent));
        };
        extent.unsaved_steps = 0;
        let extent = Arc::new(extent);
        self.keep_in_memory(key, extent.clone());
        let cache = self.clone();
        koios_scheduler::spawn(&Handle::current(), async move {
            let Ok(bytes) = koios_scheduler::compute(move || codec::encode(key, &extent)).await else {
                return;
            };
            let count = |is_written: bool| if is_written { cache.writes.inc() } else { cache.failures.inc() };
            if let Some(remote) = cache.remote.as_ref().filter(|remote| remote.takes(bytes.len())) {
                count(remote.call(key, Some(&bytes)).await.is_some());
            }
            if let Some(disk) = cache.disk.clone() {
                count(matches!(spawn_blocking(move || disk.put(key, &bytes)).await, Ok(Ok(()))));
            }
            drop(permit);
        });
    }
}
