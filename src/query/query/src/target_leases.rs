//! Grants leases on an `instance`, and delays the pushed writes that would break one.
//!
//! A lease says: until it ends, this node confirms no pushed sample with that `instance`, except under the metric names that
//! it lists. A coordinator can then compare the copies once, and leave this node out of the next queries.
//!
//! A process gets each pushed series with its labels before it gets it by number, so only writes with labels are looked at.
//! Bounds: instances share 65,536 entries, each with `NAMES_MAX` names. Sharing an entry only makes leases rarer.

use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use koios_cluster::ClusterView;
use koios_model::{Clock, Labels};
use koios_peer_calls::PeerCalls;
use parking_lot::Mutex;
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

use crate::request::spared_nodes::{INSTANCE, name_hash};

/// The longest delay of a write, and of the moment at which a scrape shows. Nanoseconds.
pub(crate) const LEASE_NS: u64 = 1_000_000_000;
/// An instance with more pushed metrics is taken to be pushed as a whole. Rules record a dozen or two for a target.
const NAMES_MAX: usize = 64;

koios_peer_calls::peer_call! {
    /// A value of `instance`. The response has the `name_hash` of each metric that the lease leaves out; `None` is no lease.
    pub(crate) TargetLease = Query("target_lease", String) -> Option<Vec<u32>>;
}

/// Times are monotonic nanoseconds.
#[derive(Default)]
struct Instance {
    pushed_names: Vec<u32>,
    leased_until: u64,
    /// The end of the last lease that does not list one of `pushed_names`.
    delayed_until: u64,
}

#[derive(Default)]
struct Instances(HashMap<u16, Instance>);

impl Instances {
    fn entry(&mut self, instance: &str) -> &mut Instance {
        self.0.entry(xxh3_64(instance.as_bytes()) as u16).or_default()
    }

    fn grant(&mut self, instance: &str, now_ns: u64) -> Option<Vec<u32>> {
        let entry = Some(self.entry(instance)).filter(|entry| entry.pushed_names.len() <= NAMES_MAX)?;
        entry.leased_until = now_ns + LEASE_NS;
        Some(entry.pushed_names.clone())
    }

    /// Returns when the write may be confirmed.
    fn record(&mut self, instance: &str, name: &str) -> u64 {
        let entry = self.entry(instance);
        if entry.pushed_names.len() <= NAMES_MAX && !entry.pushed_names.contains(&name_hash(name)) {
            entry.pushed_names.push(name_hash(name));
            entry.delayed_until = entry.leased_until;
        }
        entry.delayed_until
    }
}

/// The leases that this node has granted.
pub struct TargetLeases {
    views: watch::Receiver<Arc<ClusterView>>,
    clock: Arc<dyn Clock>,
    started_ns: u64,
    instances: Mutex<Instances>,
}

impl TargetLeases {
    /// For a process that has got no pushed series yet.
    pub fn new(views: watch::Receiver<Arc<ClusterView>>, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self { views, started_ns: clock.mono_ns(), clock, instances: Mutex::default() })
    }

    /// Answers the requests of peers.
    pub fn register(self: &Arc<Self>, calls: &PeerCalls) {
        let leases = self.clone();
        calls.register::<TargetLease, _>(move |instance| {
            std::future::ready(Ok(leases.instances.lock().grant(&instance, leases.clock.mono_ns())))
        });
    }

    /// Takes the series that a pushed write names by their labels, before it is stored. Returns what `wait` needs.
    pub fn record<'a>(&self, series: impl Iterator<Item = &'a Labels>) -> u64 {
        let mut instances = self.instances.lock();
        let ends =
            series.filter_map(|labels| Some(instances.record(labels.get(INSTANCE)?, labels.metric_name())));
        // The process before this one may have granted a lease too.
        let of_last_process = || self.views.borrow().peers().next().map_or(0, |_| self.started_ns + LEASE_NS);
        ends.max().map_or(0, |end| end.max(of_last_process()))
    }

    /// Waits for the end of all leases that were granted so far. For data whose instances are not looked at, as an import.
    pub async fn wait_for_all(&self) {
        let last_ns = self.instances.lock().0.values().map(|instance| instance.leased_until).max();
        self.wait(last_ns.unwrap_or(0)).await;
    }

    /// Waits until a write may be confirmed.
    pub async fn wait(&self, until_ns: u64) {
        if let Some(left) = until_ns.checked_sub(self.clock.mono_ns()).filter(|left| *left > 0) {
            tokio::time::sleep(Duration::from_nanos(left)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_write_is_confirmed_during_a_lease_that_does_not_list_its_metric(
            events in proptest::collection::vec((0..LEASE_NS / 20, 0..2u8, proptest::option::weighted(0.8, 0..90u8)), 0..400),
        ) {
            let (mut instances, mut now_ns, mut leases) = (Instances::default(), 0, Vec::new());
            for (pause_ns, instance, name) in events {
                now_ns += pause_ns;
                let instance = instance.to_string();
                let Some(name) = name.map(|name| name.to_string()) else {
                    leases.extend(instances.grant(&instance, now_ns).map(|names| (instance, names, now_ns + LEASE_NS)));
                    continue;
                };
                let confirmed_ns = instances.record(&instance, &name).max(now_ns);
                let broken = leases.iter().filter(|(of, names, _)| *of == instance && !names.contains(&name_hash(&name)));
                prop_assert!(broken.map(|lease| lease.2).all(|end| end <= confirmed_ns));
                prop_assert!(confirmed_ns <= now_ns + LEASE_NS);
            }
        }
    }

    #[test]
    fn metrics_that_were_pushed_before_do_not_wait() {
        let mut instances = Instances::default();
        assert_eq!(instances.record("a", "recorded"), 0);
        assert_eq!(instances.grant("a", 5), Some(vec![name_hash("recorded")]));
        assert_eq!((instances.record("a", "recorded"), instances.record("b", "new")), (0, 0));
        assert_eq!(instances.record("a", "new"), 5 + LEASE_NS);
    }
}
