//! The processor time that each tenant has used lately. Pure: the caller passes the time.
//!
//! A tenant is *busy* while it uses more than an eighth of the processors, and *light* otherwise.

use std::collections::HashMap;

/// The hash of a tenant's name.
pub type TenantId = u64;

/// Used time counts 1/e after this long, nanoseconds. So a steady use of one processor adds up to this value.
const DECAY_NS: f64 = 3e9;
/// A tenant is active for this long after it has used a processor, nanoseconds.
const ACTIVE_NS: u64 = 5_000_000_000;
/// Time between two removals of inactive tenants, nanoseconds.
const CLEANUP_INTERVAL_NS: u64 = 60_000_000_000;

/// The last two different tenants of some kind, with the time of their last work. Two, so that one is not the asker.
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
    latest: Latest,
    latest_light: Latest,
    cleaned_ns: u64,
}

impl TenantUse {
    pub fn new(processors: usize) -> Self {
        Self {
            busy_ns: DECAY_NS * processors as f64 / 8.0,
            used: HashMap::new(),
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
        }
    }

    /// Whether the tenant is busy while another one is active.
    pub fn gives_way(&self, tenant: TenantId, now_ns: u64) -> bool {
        self.latest.active(now_ns).any(|other| other != tenant) && self.used_ns(tenant, now_ns) > self.busy_ns
    }

    /// Whether a light tenant is active.
    pub fn has_light_tenant(&self, now_ns: u64) -> bool {
        self.latest_light.active(now_ns).any(|tenant| self.used_ns(tenant, now_ns) <= self.busy_ns)
    }
}
