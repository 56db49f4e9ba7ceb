//! Finds the cached result with most valid steps: in memory, else at a peer, on disk, or in Memcached or Redis. Of equal
//! queries that come together, one is evaluated and the others wait for its result.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use koios_peer_calls::Binary;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::extent::{CachedSteps, ExtentQuestion};
use super::{CacheKey, codec};
use crate::frontend::Frontend;
use crate::peers::PeerRequest;

type EvaluationId = (CacheKey, i64, i64);

/// Queries that are being evaluated. A channel closes when its query ends.
#[derive(Default)]
pub(super) struct RunningEvaluations(Mutex<HashMap<EvaluationId, watch::Sender<()>>>);

/// Equal queries wait until this is dropped.
pub(crate) struct EvaluationGuard<'a>(&'a RunningEvaluations, EvaluationId);

impl Drop for EvaluationGuard<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

impl RunningEvaluations {
    fn begin(&self, id: EvaluationId) -> Result<EvaluationGuard<'_>, watch::Receiver<()>> {
        let mut running = self.0.lock();
        if let Some(first) = running.get(&id) {
            return Err(first.subscribe());
        }
        running.insert(id, watch::channel(()).0);
        Ok(EvaluationGuard(self, id))
    }
}

#[derive(Clone, Copy)]
enum CacheTier {
    Peer,
    Disk,
    Remote,
}

fn count(found: &Option<CachedSteps>) -> usize {
    found.as_ref().map_or(0, |found| found.count)
}

impl Frontend {
    /// Waits at most `for_tier` for each tier, and `for_equal` for an equal query.
    pub(crate) async fn lookup(
        &self,
        key: CacheKey,
        question: &ExtentQuestion<'_>,
        for_tier: Duration,
        for_equal: Duration,
    ) -> (Option<CachedSteps>, Option<EvaluationGuard<'_>>) {
        let in_memory =
            || self.cache.extents(key).into_iter().filter_map(|e| question.check(e)).max_by_key(|c| c.count);
        let (mut best, steps) = (in_memory(), question.steps);
        if count(&best) == steps.count() || !self.cache.takes(0) {
            return (best, None);
        }
        let guard = match self.cache.evaluations.begin((key, steps.start, steps.end)) {
            Ok(guard) => guard,
            Err(mut first) => {
                // Only once: if the first one stores nothing, the others must not run one after the other.
                let _ = timeout(for_equal, first.changed()).await;
                return (in_memory(), None);
            }
        };
        for tier in [CacheTier::Peer, CacheTier::Disk, CacheTier::Remote] {
            if count(&best) * 2 > steps.count() {
                break;
            }
            let found = timeout(for_tier, self.read_tier(tier, key, question, for_tier)).await.ok().flatten();
            if let Some(found) = found.filter(|found| found.count > count(&best)) {
                self.cache.keep_in_memory(key, found.extent.clone());
                best = Some(found);
            }
        }
        (best, Some(guard))
    }

    async fn read_tier(
        &self,
        tier: CacheTier,
        key: CacheKey,
        question: &ExtentQuestion<'_>,
        timeout: Duration,
    ) -> Option<CachedSteps> {
        let begun_ns = self.clock.mono_ns();
        let (source, bytes) = match tier {
            CacheTier::Peer => {
                let node = question.version.holder.as_ref()?;
                let request = PeerRequest::Extent(key, question.steps);
                (Some(node.name.clone()), self.call::<Binary>(node, &request, timeout).await.ok()?.0)
            }
            CacheTier::Disk => {
                let disk = self.cache.disk.clone()?;
                (None, spawn_blocking(move || disk.get(key)).await.ok()??)
            }
            CacheTier::Remote => {
                let (remote, cache) = (self.cache.remote.as_ref()?, self.cache.clone());
                // A task of its own, so that a slow connection is made, or a failure noticed, after the query went on.
                let read = tokio::spawn(async move {
                    let answer = cache.remote.as_ref()?.call(key, None).await;
                    cache.failures.inc_by(answer.is_none().into());
                    answer?
                });
                if remote.has_failed(key) {
                    return None;
                }
                (Some(remote.name().to_owned()), read.await.ok()??)
            }
        };
        let bytes_max = self.cache.config.memory_bytes / 4;
        let extent = self.querier.run_on_pool(move || codec::decode(key, &bytes, bytes_max)).await.ok()??;
        let micros = self.clock.mono_ns().saturating_sub(begun_ns) / 1000;
        Some(CachedSteps { source, micros, ..question.check(Arc::new(extent))? })
    }
}
