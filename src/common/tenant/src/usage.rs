//! What each tenant has used on this node, and the token bucket for its rate of samples.
//!
//! Each node has a bucket with the whole rate, and takes from it what its peers have admitted too. So the limit is that of
//! the cluster, however senders are spread over the nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::limits::Resource;
use crate::scope::TenantScope;

/// A tenant that has sent nothing for this long has left the head and is forgotten, nanoseconds.
const IDLE_NS: u64 = 4 * 3_600_000_000_000;
/// The longest that a tenant waits for what peers have admitted, seconds. A late report may cover hours.
const DEBT_SECONDS_MAX: f64 = 60.0;

/// What one tenant has used on this node.
#[derive(Clone, Debug, Default)]
pub struct TenantUsage {
    /// Samples that were admitted: those that relabelling and the limits on labels have left, and those of an HA pair once.
    pub samples: u64,
    /// Size of the write requests after decompression.
    pub bytes: u64,
    /// Requests that read data.
    pub reads: u64,
    /// Samples that a limit has refused, by its key.
    pub refused: BTreeMap<&'static str, u64>,
    /// Tokens that were missing from a full bucket at its last change.
    pub taken: f64,
    updated_ns: u64,
}

fn rate_and_burst(scope: &TenantScope) -> Option<(f64, f64)> {
    Some((scope.limit(Resource::SampleRate)?.value as f64, scope.limit(Resource::SampleBurst)?.value as f64))
}

impl TenantUsage {
    /// Takes the tokens for samples that peers have admitted since the last call, and refills the bucket.
    pub fn add_from_peers(&mut self, scope: &TenantScope, samples: u64, now_ns: u64) {
        let (rate, burst) = rate_and_burst(scope).unwrap_or_default();
        let refill = rate * now_ns.saturating_sub(self.updated_ns) as f64 / 1e9;
        self.taken = (self.taken + samples as f64 - refill).clamp(0.0, burst + rate * DEBT_SECONDS_MAX);
        self.updated_ns = self.updated_ns.max(now_ns);
    }

    /// How long so many samples have to wait for the rate; `None` if they may come now.
    pub fn wait_for(&mut self, scope: &TenantScope, samples: u64, now_ns: u64) -> Option<Duration> {
        self.add_from_peers(scope, 0, now_ns);
        let (rate, burst) = rate_and_burst(scope)?;
        let missing = self.taken + samples as f64 - burst;
        (missing > 0.0).then(|| Duration::from_secs((missing / rate).ceil() as u64))
    }

    /// Counts samples that this node has admitted, and takes their tokens.
    pub fn count(&mut self, scope: &TenantScope, samples: u64, now_ns: u64) {
        self.add_from_peers(scope, 0, now_ns);
        self.add_from_peers(scope, samples, now_ns);
        self.samples += samples;
    }
}

/// The usage of the tenants that have sent samples lately.
#[derive(Debug)]
pub struct UsageTable {
    /// By name.
    pub tenants: BTreeMap<String, TenantUsage>,
    max: usize,
}

impl UsageTable {
    /// A table for at most `max` tenants.
    pub fn new(max: usize) -> Self {
        Self { tenants: BTreeMap::new(), max }
    }

    /// The usage of a tenant; `None` if it is new and the table is full.
    pub fn entry(&mut self, tenant: &str, now_ns: u64) -> Option<&mut TenantUsage> {
        if !self.tenants.contains_key(tenant) {
            self.tenants.retain(|_, usage| now_ns.saturating_sub(usage.updated_ns) < IDLE_NS);
            if self.tenants.len() < self.max {
                self.tenants
                    .insert(tenant.to_owned(), TenantUsage { updated_ns: now_ns, ..TenantUsage::default() });
            }
        }
        self.tenants.get_mut(tenant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LimitTable;

    #[test]
    fn the_rate_is_that_of_the_cluster_for_any_number_of_receiving_nodes() {
        let (mut table, mut scope) = (LimitTable::default(), TenantScope::new("a", "d"));
        table.add_yaml("limits: {ingestion_rate: 100, ingestion_burst_size: 500}").unwrap();
        scope.limits = table.of("a");
        for count in [1, 3, 8] {
            let mut nodes = vec![TenantUsage::default(); count];
            for now_ns in (0..1000).map(|second| second * 1_000_000_000) {
                let send = |node: &mut TenantUsage| {
                    let samples = if node.wait_for(&scope, 250, now_ns).is_none() { 250 } else { 0 };
                    node.count(&scope, samples, now_ns);
                    samples
                };
                let admitted: Vec<u64> = nodes.iter_mut().map(send).collect();
                for (node, own) in nodes.iter_mut().zip(&admitted) {
                    node.add_from_peers(&scope, admitted.iter().sum::<u64>() - own, now_ns);
                }
            }
            let total: u64 = nodes.iter().map(|node| node.samples).sum();
            assert!((99_000..103_000).contains(&total), "{count} nodes admitted {total}");
        }
    }

    #[test]
    fn an_idle_tenant_makes_room() {
        let mut table = UsageTable::new(1);
        let has_room =
            [("a", 0), ("b", 1), ("a", 2), ("b", IDLE_NS)].map(|(t, ns)| table.entry(t, ns).is_some());
        assert_eq!(has_room, [true, false, true, true]);
    }
}
