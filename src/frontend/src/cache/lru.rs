//! Values within a budget of bytes and items; the least recently used leave first. Pure.

use std::collections::{BTreeMap, HashMap};

use super::CacheKey;

/// Time of a use, and its number, which orders uses at the same time.
type LastUse = (u64, u64);

pub(super) struct Lru<V> {
    entries: HashMap<CacheKey, (V, u64, LastUse)>,
    order: BTreeMap<LastUse, CacheKey>,
    uses: u64,
    bytes: u64,
    bytes_max: u64,
    items_max: usize,
}

impl<V> Lru<V> {
    pub fn new(bytes_max: u64, items_max: usize) -> Self {
        Self { entries: HashMap::new(), order: BTreeMap::new(), uses: 0, bytes: 0, bytes_max, items_max }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn get(&mut self, key: CacheKey, now_ns: u64) -> Option<&V> {
        let (value, _, used) = self.entries.get_mut(&key)?;
        self.uses += 1;
        self.order.remove(&std::mem::replace(used, (now_ns, self.uses)));
        self.order.insert(*used, key);
        Some(value)
    }

    /// Returns the keys that had to leave, which may include this one.
    pub fn insert(&mut self, key: CacheKey, value: V, bytes: u64, now_ns: u64) -> Vec<CacheKey> {
        self.remove(key);
        self.uses += 1;
        self.bytes += bytes;
        self.entries.insert(key, (value, bytes, (now_ns, self.uses)));
        self.order.insert((now_ns, self.uses), key);
        self.expire(0)
    }

    fn remove(&mut self, key: CacheKey) {
        if let Some((_, bytes, used)) = self.entries.remove(&key) {
            self.bytes -= bytes;
            self.order.remove(&used);
        }
    }

    /// Removes what was last used before a time, and what is over the budget. Returns the keys.
    pub fn expire(&mut self, before_ns: u64) -> Vec<CacheKey> {
        let mut removed = Vec::new();
        while let Some((&(used_ns, _), &key)) = self.order.first_key_value()
            && (used_ns < before_ns || self.bytes > self.bytes_max || self.entries.len() > self.items_max)
        {
            self.remove(key);
            removed.push(key);
        }
        removed
    }
}
