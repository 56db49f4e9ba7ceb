//! Values within a budget of bytes and items; the least recently used of the tenant with the most bytes leave first.
//! Pure.

use std::collections::{BTreeMap, HashMap};

use super::CacheKey;

/// Time of a use, and its number, which orders uses at the same time.
type LastUse = (u64, u64);

#[derive(Default)]
struct TenantEntries {
    order: BTreeMap<LastUse, CacheKey>,
    bytes: u64,
}

pub(super) struct Lru<V> {
    entries: HashMap<CacheKey, (V, u64, LastUse)>,
    tenants: HashMap<u16, TenantEntries>,
    uses: u64,
    bytes: u64,
    bytes_max: u64,
    items_max: usize,
}

impl<V> Lru<V> {
    pub fn new(bytes_max: u64, items_max: usize) -> Self {
        Self { entries: HashMap::new(), tenants: HashMap::new(), uses: 0, bytes: 0, bytes_max, items_max }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn get(&mut self, key: CacheKey, now_ns: u64) -> Option<&V> {
        let (value, _, used) = self.entries.get_mut(&key)?;
        self.uses += 1;
        let order = &mut self.tenants.get_mut(&key.tenant())?.order;
        order.remove(&std::mem::replace(used, (now_ns, self.uses)));
        order.insert(*used, key);
        Some(value)
    }

    /// Returns the keys that had to leave, which may include this one.
    pub fn insert(&mut self, key: CacheKey, value: V, bytes: u64, now_ns: u64) -> Vec<CacheKey> {
        self.remove(key);
        self.uses += 1;
        self.bytes += bytes;
        self.entries.insert(key, (value, bytes, (now_ns, self.uses)));
        let own = self.tenants.entry(key.tenant()).or_default();
        own.order.insert((now_ns, self.uses), key);
        own.bytes += bytes;
        let mut removed = Vec::new();
        while self.bytes > self.bytes_max || self.entries.len() > self.items_max {
            let largest = self.tenants.values().max_by_key(|tenant| tenant.bytes);
            let Some(&oldest) = largest.and_then(|tenant| tenant.order.values().next()) else { break };
            self.remove(oldest);
            removed.push(oldest);
        }
        removed
    }

    fn remove(&mut self, key: CacheKey) {
        if let Some((_, bytes, used)) = self.entries.remove(&key) {
            self.bytes -= bytes;
            let own = self.tenants.entry(key.tenant()).or_default();
            own.order.remove(&used);
            own.bytes -= bytes;
            if own.order.is_empty() {
                self.tenants.remove(&key.tenant());
            }
        }
    }

    /// Removes what was last used before a time.
    pub fn expire(&mut self, before_ns: u64) {
        let old = self.tenants.values().flat_map(|tenant| tenant.order.range(..(before_ns, 0)));
        Vec::from_iter(old.map(|(_, key)| *key)).into_iter().for_each(|key| self.remove(key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_with_many_results_displaces_only_its_own() {
        let (mut cache, key) =
            (Lru::new(100, usize::MAX), |tenant, n: u64| CacheKey::of(tenant, &n.to_string()));
        cache.insert(key("few", 0), (), 30, 0);
        (1..100).for_each(|n| drop(cache.insert(key("many", n), (), 10, n)));
        let has = [key("few", 0), key("many", 92), key("many", 93)].map(|key| cache.get(key, 200).is_some());
        assert_eq!((has, cache.bytes()), ([true, false, true], 100));
        cache.expire(200);
        assert_eq!(cache.bytes(), 40);
    }
}
