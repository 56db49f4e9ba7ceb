//! The processor time that each tenant has used lately, and the pace of its connections. Pure: the caller passes the time.
//!
//! A tenant is *busy* while it uses more than an eighth of the processors, and *light* otherwise.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// The hash of a tenant's name.
pub type TenantId = u64;

pub fn tenant_id(name: &str) -> TenantId {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(name)
}

/// Used time counts 1/e after this long, nanoseconds. So a steady use of one processor adds up to this value.
const DECAY_NS: f64 = 3e9;
/// A tenant is active for this long after it has used a processor, nanoseconds.
const ACTIVE_NS: u64 = 5_000_000_000;
/// Bytes a second and processor that the connections of a tenant carry beside another tenant. About what a processor
/// can store as remote write, at 30 bytes and 0.8 µs a sample.
const TRANSFER_RATE: u64 = 32 << 20;
/// A tenant that has been quiet may be ahead of `TRANSFER_RATE` by this time, nanoseconds.
const TRANSFER_BURST_NS: u64 = 100_000_000;
/// Time between two removals of inactive tenants, nanoseconds.
const CLEANUP_INTERVAL_NS: u64 = 60_000_000_000;

/// The last two different tenants of some kind, with the time of their last work. Two, so that one differs from any given tenant.
#[derive(Debug, Default)]
struct Latest([Option<(TenantId, u64)>; 2]);

impl Latest {
    fn record(&mut self, tenant: TenantId, now_ns: u64) {
        if self.0[0].is_some_and(|(first, _)| first != tenant) {
            self.0[1] = self.0[0];
        }
        self.0[0] = Some((tenant, now_ns));
    }

    fn active(&self, now_ns: u64) -> impl Iterator<Item = TenantId> {
        self.0.into_iter().flatten().filter(move |(_, at_ns)| now_ns < at_ns + ACTIVE_NS).map(|(id, _)| id)
    }
}

/// The use of one node's processors.
#[derive(Debug)]
pub struct TenantUse {
    busy_ns: f64,
    /// Used time as of a moment.
    used: HashMap<TenantId, (f64, u64)>,
    /// Bytes a second for each tenant.
    transfer_rate: u64,
    /// When the bytes of a tenant are paid for at that rate, nanoseconds.
    transfers_end_ns: HashMap<TenantId, u64>,
    latest: Latest,
    latest_light: Latest,
    cleaned_ns: u64,
}

impl TenantUse {
    pub fn new(processors: usize) -> Self {
        Self {
            busy_ns: DECAY_NS * processors as f64 / 8.0,
            used: HashMap::new(),
            transfer_rate: TRANSFER_RATE * processors as u64,
            transfers_end_ns: HashMap::new(),
            latest: Latest::default(),
            latest_light: Latest::default(),
            cleaned_ns: 0,
        }
    }

    pub fn used_ns(&self, tenant: TenantId, now_ns: u64) -> f64 {
        let decayed =
            |&(used, at_ns): &(f64, u64)| used * (now_ns.saturating_sub(at_ns) as f64 / -DECAY_NS).exp();
        self.used.get(&tenant).map_or(0.0, decayed)
    }

    pub fn charge(&mut self, tenant: TenantId, now_ns: u64, used_ns: u64) {
        let total = self.used_ns(tenant, now_ns) + used_ns as f64;
        self.used.insert(tenant, (total, now_ns));
        self.latest.record(tenant, now_ns);
        if total <= self.busy_ns {
            self.latest_light.record(tenant, now_ns);
        }
        if now_ns > self.cleaned_ns + CLEANUP_INTERVAL_NS {
            self.cleaned_ns = now_ns;
            self.used.retain(|_, (_, at_ns)| now_ns < *at_ns + CLEANUP_INTERVAL_NS);
            self.transfers_end_ns.retain(|_, end_ns| now_ns < *end_ns);
        }
    }

    /// Counts bytes that a connection has carried. Returns for how long the connection pauses, nanoseconds.
    pub fn transfer(&mut self, tenant: TenantId, now_ns: u64, bytes: u64) -> u64 {
        if !self.has_other_tenant(tenant, now_ns) {
            return 0;
        }
        let end_ns = self.transfers_end_ns.entry(tenant).or_default();
        *end_ns = now_ns.max(*end_ns) + bytes * 1_000_000_000 / self.transfer_rate;
        end_ns.saturating_sub(now_ns + TRANSFER_BURST_NS)
    }

    fn has_other_tenant(&self, tenant: TenantId, now_ns: u64) -> bool {
        self.latest.active(now_ns).any(|other| other != tenant)
    }

    /// Whether the tenant is busy while another one is active.
    pub fn gives_way(&self, tenant: TenantId, now_ns: u64) -> bool {
        self.has_other_tenant(tenant, now_ns) && self.used_ns(tenant, now_ns) > self.busy_ns
    }

    /// Whether a light tenant is active.
    pub fn has_light_tenant(&self, now_ns: u64) -> bool {
        self.latest_light.active(now_ns).any(|tenant| self.used_ns(tenant, now_ns) <= self.busy_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfers_pause_only_beside_another_tenant_and_after_a_burst() {
        let (mut tenants, second) = (TenantUse::new(2), 2 * TRANSFER_RATE);
        tenants.charge(1, 0, 0);
        assert_eq!(tenants.transfer(1, 0, 10 * second), 0);
        tenants.charge(2, 0, 0);
        assert_eq!(tenants.transfer(1, 0, second / 16), 0);
        assert_eq!(tenants.transfer(1, 0, second / 16 * 15), 1_000_000_000 - TRANSFER_BURST_NS);
        assert_eq!(tenants.transfer(2, 0, second / 16), 0, "each tenant has its own pace");
        assert_eq!(tenants.transfer(1, 1_000_000_000, second / 16), 0);
        assert_eq!(tenants.transfer(1, ACTIVE_NS, 10 * second), 0, "the other tenant has gone");
    }
}
