//! Divides something of which there is a fixed amount among tenants, without knowing how many there will be.
//!
//! A tenant may have as much as is left free. So one alone gets half, the next a quarter, and a tenant that needs little
//! always finds room.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::scope::TenantScope;

/// Whether a tenant may have `own` if all together then have `all`.
pub fn is_within_share(own: u64, all: u64, capacity: u64) -> bool {
    own <= capacity.saturating_sub(all)
}

/// Something that requests take and give back: connections, or memory.
#[derive(Debug)]
pub struct SharedCapacity {
    capacity: u64,
    used: Mutex<Used>,
}

#[derive(Debug, Default)]
struct Used {
    all: u64,
    by_tenant: HashMap<String, u64>,
    shortages: u64,
}

/// What one request has taken. It is given back on drop.
#[derive(Debug)]
pub struct CapacityUse {
    shared: Arc<SharedCapacity>,
    /// Each of them is charged the whole amount.
    tenants: Vec<String>,
    amount: u64,
}

impl SharedCapacity {
    /// All is free.
    pub fn new(capacity: u64) -> Arc<Self> {
        Arc::new(Self { capacity, used: Mutex::default() })
    }

    /// What all requests have taken.
    pub fn used(&self) -> u64 {
        self.used.lock().all
    }

    /// How often a request was refused because the others had left too little. The share of a tenant does not count.
    pub fn shortages(&self) -> u64 {
        self.used.lock().shortages
    }

    /// Begins a request that has taken nothing. Without tenants it may take all that is free.
    pub fn begin(self: &Arc<Self>, scope: Option<&TenantScope>) -> CapacityUse {
        let tenants = scope.and_then(TenantScope::names).into_iter().flatten().cloned().collect();
        CapacityUse { shared: self.clone(), tenants, amount: 0 }
    }
}

impl CapacityUse {
    /// Takes more, if the share of its tenants allows it. The only request of a tenant may take all that is free.
    #[must_use]
    pub fn take(&mut self, amount: u64) -> bool {
        let (mut used, capacity) = (self.shared.used.lock(), self.shared.capacity);
        let all = used.all.saturating_add(amount);
        let fits = |own: &u64| *own == self.amount || is_within_share(own + amount, all, capacity);
        if all > capacity || !self.tenants.iter().filter_map(|name| used.by_tenant.get(name)).all(fits) {
            used.shortages += u64::from(all > capacity && amount <= capacity - self.amount);
            return false;
        }
        (used.all, self.amount) = (all, self.amount + amount);
        for name in self.tenants.iter().filter(|_| amount > 0) {
            *used.by_tenant.entry(name.clone()).or_default() += amount;
        }
        true
    }

    /// Gives everything back.
    pub fn release(&mut self) {
        let amount = std::mem::take(&mut self.amount);
        if amount == 0 {
            return;
        }
        let mut used = self.shared.used.lock();
        used.all -= amount;
        for name in &self.tenants {
            match used.by_tenant.get_mut(name) {
                Some(own) if *own > amount => *own -= amount,
                _ => drop(used.by_tenant.remove(name)),
            }
        }
    }
}

impl Drop for CapacityUse {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_greedy_tenant_gets_half_of_what_is_left() {
        let shared = SharedCapacity::new(64);
        let take_all = |tenant: Option<&str>| {
            let scope = tenant.map(|name| TenantScope::new(name, "d"));
            let one = || {
                let mut request = shared.begin(scope.as_ref());
                request.take(1).then_some(request)
            };
            Vec::from_iter(std::iter::from_fn(one))
        };
        let taken = [Some("a"), Some("b"), Some("c"), None].map(take_all);
        assert_eq!(taken.each_ref().map(Vec::len), [32, 16, 8, 8]);
        drop(taken);
        assert!(shared.used() == 0 && shared.used.lock().by_tenant.is_empty());
        let mut only = shared.begin(Some(&TenantScope::new("a", "d")));
        assert!(only.take(40) && only.take(24) && !only.take(1));
        assert_eq!(shared.shortages(), 1, "only the request without a tenant found it full");
    }
}
