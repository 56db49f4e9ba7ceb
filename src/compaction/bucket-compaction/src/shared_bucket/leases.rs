//! Leases of compaction groups, stored in the bucket.
//!
//! `koios_compact::coordination::lease` defines the rules; this module does the requests to the object store.
//! A lease with a given number is created only once. Its holder regularly overwrites a heartbeat object next
//! to it, and checks each time whether there is a lease with a higher number. Leases do not protect data;
//! they only avoid duplicate work. Bounds: one write and one listing per renewal; 16 leases per group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use koios_compact::coordination::lease::{self, HeldLease, Lease, LeaseHeartbeat, LeaseState};
use koios_model::{Clock, Labels};
use koios_node_storage::{StorageError, objects};
use koios_objstore::Bucket;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

/// Takes leases for this node.
pub struct LeaseManager {
    /// The bucket that contains them.
    pub bucket: Bucket,
    /// Name of this node.
    pub owner: String,
    /// Generation of this process: the number of the node's start.
    pub generation: u64,
    /// How long a lease is valid without a heartbeat, milliseconds.
    pub ttl_ms: u64,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
    /// Runtime for the renewal.
    pub net: Handle,
    /// Number of leases taken since the start.
    pub taken: AtomicU64,
    /// While this is set, no lease is taken or renewed, so that another node does the work.
    pub disk_hangs: Arc<AtomicBool>,
}

impl LeaseManager {
    /// Numbers of all leases, by group.
    ///
    /// # Errors
    /// The error of the object store.
    pub async fn list_terms(&self) -> Result<BTreeMap<String, Vec<u64>>, StorageError> {
        let mut chains: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        for (path, _) in self.bucket.list(lease::FOLDER).await? {
            if let Some((group, term)) = lease::term_of(&path) {
                chains.entry(group.to_owned()).or_default().push(term);
            }
        }
        Ok(chains)
    }

    /// The lease with the highest of the numbers `terms`, and its last heartbeat.
    ///
    /// # Errors
    /// The error of the object store.
    pub async fn read_state(&self, group: &str, terms: &[u64]) -> Result<Option<LeaseState>, StorageError> {
        let Some(&term) = terms.iter().max() else { return Ok(None) };
        let Some(lease) = objects::read_json(&self.bucket, &lease::key(group, term)).await? else {
            return Ok(None);
        };
        let beat = objects::read_json(&self.bucket, &lease::heartbeat_key(group, term)).await?;
        Ok(Some(LeaseState { term, lease, beat }))
    }

    /// Tries to take lease number `term` of a group. `None` when another process was first, or the disk hangs.
    /// `about` describes the group for users.
    ///
    /// # Errors
    /// The error of the object store.
    pub async fn try_acquire(
        self: &Arc<Self>,
        group: &str,
        term: u64,
        about: &str,
    ) -> Result<Option<LeaseGuard>, StorageError> {
        if self.disk_hangs.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let begun_ns = self.clock.mono_ns();
        let tries = self.taken.fetch_add(1, Ordering::Relaxed);
        let attempt = format!("{}/{}/{begun_ns}/{tries}", self.owner, self.generation);
        let lease = Lease {
            owner: self.owner.clone(),
            generation: self.generation,
            nonce: Labels::from_pairs([("attempt", attempt.as_str())]).hash64(),
            ttl_ms: self.ttl_ms,
            about: about.to_owned(),
        };
        if !self.bucket.try_create(&lease::key(group, term), serde_json::to_vec(&lease)?).await? {
            return Ok(None);
        }
        let held = HeldLease::new(term, self.ttl_ms, begun_ns);
        let terms = self.group_terms(group).await?;
        if !held.is_highest(&terms) {
            return Ok(None);
        }
        for old in lease::stale_terms(&terms) {
            for path in [lease::heartbeat_key(group, old), lease::key(group, old)] {
                self.bucket.delete(&path).await?;
            }
        }
        let guard = Arc::new(LeaseRenewal {
            leases: self.clone(),
            group: group.to_owned(),
            term,
            held: Mutex::new(held),
            beat: Mutex::default(),
            lost: AtomicBool::new(false),
            stop: Notify::new(),
            series: AtomicU64::new(0),
            step_ns: AtomicU64::new(begun_ns),
        });
        let state = guard.clone();
        let renewing = self.net.spawn(async move { state.renew().await });
        Ok(Some(LeaseGuard { state: guard, renewing }))
    }

    async fn group_terms(&self, group: &str) -> Result<Vec<u64>, StorageError> {
        let listed = self.bucket.list(&lease::folder(group)).await?;
        Ok(listed.iter().filter_map(|(path, _)| lease::term_of(path)).map(|(_, term)| term).collect())
    }
}

#[cfg(test)]
impl LeaseManager {
    /// Leases in a bucket that is a local directory.
    pub async fn on_directory(dir: &std::path::Path, owner: &str, ttl_ms: u64) -> Arc<Self> {
        let (config, id) =
            (koios_objstore::BucketConfig::directory(dir), koios_model::BlockId::from_parts(1, 1));
        Arc::new(Self {
            bucket: Bucket::open(&config, id).await.unwrap(),
            owner: owner.to_owned(),
            generation: 1,
            ttl_ms,
            clock: koios_model::SystemClock::shared(),
            net: Handle::current(),
            taken: AtomicU64::default(),
            disk_hangs: Arc::default(),
        })
    }
}

/// A lease that this node holds. If it is dropped without `release`, it expires.
pub struct LeaseGuard {
    state: Arc<LeaseRenewal>,
    renewing: JoinHandle<()>,
}

struct LeaseRenewal {
    leases: Arc<LeaseManager>,
    group: String,
    term: u64,
    held: Mutex<HeldLease>,
    beat: Mutex<LeaseHeartbeat>,
    lost: AtomicBool,
    /// Stops the renewal.
    stop: Notify,
    /// Number of series that the current step has processed, and the time when it started, monotonic
    /// nanoseconds.
    series: AtomicU64,
    step_ns: AtomicU64,
}

impl LeaseRenewal {
    fn is_valid(&self) -> bool {
        !self.lost.load(Ordering::Acquire) && self.held.lock().is_valid(self.leases.clock.mono_ns())
    }

    async fn renew(&self) {
        let every = Duration::from_nanos(self.held.lock().renew_every_ns());
        loop {
            if !self.leases.disk_hangs.load(Ordering::Relaxed)
                && let Err(why) = self.write_heartbeat(false).await
            {
                tracing::debug!(group = self.group, err = %why, "could not renew the lease, will retry");
            }
            if self.lost.load(Ordering::Acquire) {
                return;
            }
            tokio::select! {
                () = tokio::time::sleep(every) => {}
                () = self.stop.notified() => return,
            }
        }
    }

    async fn write_heartbeat(&self, released: bool) -> Result<(), StorageError> {
        let begun_ns = self.leases.clock.mono_ns();
        let json = {
            let mut beat = self.beat.lock();
            (beat.count, beat.released) = (beat.count + 1, released);
            beat.series.0 = self.series.load(Ordering::Relaxed);
            beat.elapsed_ms = begun_ns.saturating_sub(self.step_ns.load(Ordering::Relaxed)) / 1_000_000;
            serde_json::to_vec(&*beat)?
        };
        let path = lease::heartbeat_key(&self.group, self.term);
        self.leases.bucket.put(&path, json).await?;
        let terms = self.leases.group_terms(&self.group).await?;
        let mut held = self.held.lock();
        if held.is_highest(&terms) {
            held.renewed(begun_ns);
        } else {
            self.lost.store(true, Ordering::Release);
        }
        Ok(())
    }
}

impl LeaseGuard {
    /// The group that the lease is for.
    pub fn group(&self) -> &str {
        &self.state.group
    }

    /// Number of the lease.
    pub fn term(&self) -> u64 {
        self.state.term
    }

    /// The manager that took the lease.
    pub fn leases(&self) -> &Arc<LeaseManager> {
        &self.state.leases
    }

    /// Whether a step may start under this lease. Sends no request.
    pub fn is_valid(&self) -> bool {
        self.state.is_valid()
    }

    /// Returns a function that the merge calls before each series: whether to continue. The calls are counted
    /// as progress.
    pub fn cancel_check(&self) -> impl Fn() -> bool + Send + Sync + 'static {
        let state = self.state.clone();
        move || {
            state.series.fetch_add(1, Ordering::Relaxed);
            state.is_valid()
        }
    }

    /// Sets the step and its approximate number of series for the next heartbeats.
    pub fn start_job(&self, job: &str, series: u64) {
        self.state.series.store(0, Ordering::Relaxed);
        self.state.step_ns.store(self.state.leases.clock.mono_ns(), Ordering::Relaxed);
        let mut beat = self.state.beat.lock();
        job.clone_into(&mut beat.job);
        beat.series.1 = series;
    }

    /// Adds samples that the current step has written.
    pub fn add_samples(&self, samples: u64) {
        self.state.beat.lock().samples += samples;
    }

    /// Releases the lease, so that other nodes can take it at once.
    pub async fn release(mut self) {
        // Stops the renewal first. Otherwise a heartbeat in progress could overwrite the release.
        self.state.stop.notify_one();
        let _ = (&mut self.renewing).await;
        if self.is_valid()
            && let Err(why) = self.state.write_heartbeat(true).await
        {
            tracing::debug!(
                group = self.state.group,
                err = %why,
                "could not release the lease; it will expire"
            );
        }
    }
}

impl Drop for LeaseGuard {
    fn drop(&mut self) {
        self.renewing.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_compact::coordination::lease::LeaseWatcher;

    #[tokio::test]
    async fn a_node_whose_disk_hangs_lets_its_lease_expire_and_takes_none() {
        let dir = tempfile::tempdir().unwrap();
        let leases = LeaseManager::on_directory(dir.path(), "a", 1500).await;
        let held = leases.try_acquire("g", 1, "{}").await.unwrap().unwrap();
        leases.disk_hangs.store(true, Ordering::Relaxed);
        assert!(leases.try_acquire("other", 1, "{}").await.unwrap().is_none());
        let expired = async {
            while held.is_valid() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), expired).await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn of_many_one_takes_it_and_a_higher_term_ends_it() {
        let dir = tempfile::tempdir().unwrap();
        let (a, b) = (
            LeaseManager::on_directory(dir.path(), "a", 9000).await,
            LeaseManager::on_directory(dir.path(), "b", 9000).await,
        );
        let both = [&a, &b, &a, &b].map(|l| {
            let l = l.clone();
            tokio::spawn(async move { l.try_acquire("g", 1, "{}").await.unwrap() })
        });
        let grips: Vec<LeaseGuard> =
            futures::future::try_join_all(both).await.unwrap().into_iter().flatten().collect();
        let [one] = grips.as_slice() else { panic!("{} hold it", grips.len()) };
        let chains = b.list_terms().await.unwrap();
        assert_eq!(chains["g"], [1]);
        let seen = b.read_state("g", &chains["g"]).await.unwrap().unwrap();
        assert_eq!((seen.term, seen.lease.about.as_str()), (1, "{}"));
        tokio::time::timeout(Duration::from_secs(60), async {
            let count =
                async || b.read_state("g", &[1]).await.unwrap().and_then(|s| s.beat).map_or(0, |b| b.count);
            while count().await < 2 {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            let higher = b.try_acquire("g", 2, "{}").await.unwrap().expect("nobody else wants it");
            while one.is_valid() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            assert!(higher.is_valid());
            higher.release().await;
        })
        .await
        .unwrap();
        let seen = a.read_state("g", &[1, 2]).await.unwrap();
        assert_eq!(LeaseWatcher::default().update(0, seen, 0), Some(3), "free at once");
    }
}
