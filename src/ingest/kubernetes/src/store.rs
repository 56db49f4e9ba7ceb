//! The objects of one scope, and their transfer to a store on another node. Pure.
//!
//! Each change gets the next sequence number, and a reader asks for the objects above its number. A deleted object
//! stays as an empty entry. When these outnumber the others they are removed and the epoch changes, so that readers
//! start again. A reader keeps its old objects until it has all new ones.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::object::Object;

/// This many empty entries are kept in any case.
const DELETED_MIN: usize = 1_000;

/// How far a reader has come. The default is before everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreCursor {
    epoch: u64,
    sequence: u64,
}

/// The objects that changed after a cursor.
#[derive(Debug, Serialize, Deserialize)]
pub struct ObjectChanges {
    /// `None` at the start of a transfer of all objects.
    since: Option<StoreCursor>,
    until: StoreCursor,
    /// Whether nothing follows.
    pub is_complete: bool,
    objects: Vec<(String, Option<Object>)>,
}

/// The objects of one scope, with their changes for other nodes.
pub struct ObjectStore {
    newest: StoreCursor,
    /// By key, with the sequence number of the last change.
    entries: BTreeMap<Arc<str>, (u64, Option<Arc<Object>>)>,
    order: BTreeMap<u64, Arc<str>>,
    count: usize,
    bytes: usize,
    has_list: bool,
    /// How far the store of another node was read.
    source: StoreCursor,
    /// The objects of an unfinished transfer of all.
    incoming: Option<BTreeMap<String, Option<Object>>>,
}

impl Default for ObjectStore {
    fn default() -> Self {
        let newest = StoreCursor { epoch: RandomState::new().hash_one(()), sequence: 0 };
        let (entries, order, source) = Default::default();
        Self { newest, entries, order, count: 0, bytes: 0, has_list: false, source, incoming: None }
    }
}

impl ObjectStore {
    /// A number that changes with the objects; `None` before the first complete list.
    pub fn revision(&self) -> Option<u64> {
        self.has_list.then_some(self.newest.sequence)
    }

    /// Approximate size of the objects.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The cursor with which to ask another store for changes.
    pub fn source(&self) -> StoreCursor {
        self.source
    }

    /// Whether a reader at `cursor` has its objects from this store.
    pub fn is_source_of(&self, cursor: StoreCursor) -> bool {
        cursor.epoch == self.newest.epoch
    }

    /// An unchanged object stays the same `Arc`.
    pub(crate) fn get(&self, key: &str) -> Option<Arc<Object>> {
        self.entries.get(key)?.1.clone()
    }

    pub(crate) fn objects(&self) -> Vec<(Arc<str>, Arc<Object>)> {
        self.entries.iter().filter_map(|(key, (_, object))| Some((key.clone(), object.clone()?))).collect()
    }

    /// Adds, changes or deletes an object. The store is no longer a copy of another one.
    pub(crate) fn set(&mut self, key: &str, object: Option<Object>) {
        (self.source, self.incoming) = Default::default();
        let old = self.get(key);
        if old.as_deref() == object.as_ref() {
            return;
        }
        self.count = self.count + usize::from(object.is_some()) - usize::from(old.is_some());
        self.bytes = self.bytes + object.as_ref().map_or(0, Object::bytes) - old.map_or(0, |old| old.bytes());
        self.newest.sequence += 1;
        let key = Arc::<str>::from(key);
        self.order.insert(self.newest.sequence, key.clone());
        if let Some((sequence, _)) = self.entries.insert(key, (self.newest.sequence, object.map(Arc::new))) {
            self.order.remove(&sequence);
        }
        if self.entries.len() - self.count > self.count.max(DELETED_MIN) {
            self.entries.retain(|_, (_, object)| object.is_some());
            self.order.retain(|_, key| self.entries.contains_key(key));
            self.newest.epoch = self.newest.epoch.wrapping_add(1);
        }
    }

    /// Takes a complete list.
    pub(crate) fn replace(&mut self, list: BTreeMap<String, Object>) {
        for (key, _) in self.objects().into_iter().filter(|(key, _)| !list.contains_key(&**key)) {
            self.set(&key, None);
        }
        list.into_iter().for_each(|(key, object)| self.set(&key, Some(object)));
        self.has_list = true;
    }

    /// The changes after `cursor`, oldest first, until `room` bytes are used up.
    pub fn changes(&self, cursor: StoreCursor, room: &mut usize) -> ObjectChanges {
        let since = self.is_source_of(cursor).then_some(cursor);
        let until = since.unwrap_or(StoreCursor { sequence: 0, ..self.newest });
        let mut changes = ObjectChanges { since, until, is_complete: true, objects: Vec::new() };
        for (sequence, key) in self.order.range((Bound::Excluded(until.sequence), Bound::Unbounded)) {
            if *room == 0 {
                changes.is_complete = false;
                break;
            }
            let object = self.get(key).as_deref().cloned();
            *room = room.saturating_sub(key.len() + object.as_ref().map_or(0, Object::bytes));
            changes.objects.push((key.to_string(), object));
            changes.until.sequence = *sequence;
        }
        changes
    }

    /// Takes the changes of another store, unless they do not continue what this one has.
    pub fn apply(&mut self, changes: ObjectChanges) {
        match changes.since {
            None => self.incoming = Some(BTreeMap::new()),
            Some(since) if since != self.source => return,
            Some(_) => {}
        }
        match &mut self.incoming {
            Some(incoming) => incoming.extend(changes.objects),
            None => changes.objects.into_iter().for_each(|(key, object)| self.set(&key, object)),
        }
        if let Some(all) = self.incoming.take_if(|_| changes.is_complete) {
            self.replace(all.into_iter().filter_map(|(key, object)| Some((key, object?))).collect());
        }
        self.source = changes.until;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn object(version: u8) -> Option<Object> {
        (version > 0).then(|| Object { spec: version.to_string(), ..Object::default() })
    }

    fn transfer(from: &ObjectStore, to: &mut ObjectStore, mut room: usize) -> bool {
        let text = serde_json::to_string(&from.changes(to.source(), &mut room)).unwrap();
        let changes: ObjectChanges = serde_json::from_str(&text).unwrap();
        let is_complete = changes.is_complete;
        to.apply(changes);
        is_complete
    }

    proptest! {
        #[test]
        fn a_complete_transfer_gives_equal_stores(steps in prop::collection::vec((0..3usize, 0..8u8, 0..3u8, 0..900usize), 0..80)) {
            let mut stores: [ObjectStore; 3] = Default::default();
            for (at, key, version, room) in steps {
                stores[at].set(&key.to_string(), object(version));
                let [a, b, reader] = &mut stores;
                let leader = if key == 0 { a } else { b };
                if transfer(leader, reader, room) {
                    prop_assert_eq!((reader.objects(), reader.bytes), (leader.objects(), leader.bytes));
                }
            }
        }
    }

    #[test]
    fn forgotten_deletions_reach_a_reader_and_take_nothing_else() {
        let [mut leader, mut reader]: [ObjectStore; 2] = Default::default();
        ["deleted", "a", "b"].into_iter().for_each(|key| leader.set(key, object(1)));
        transfer(&leader, &mut reader, usize::MAX);
        let kept = reader.get("b").unwrap();
        leader.set("deleted", None);
        for key in (0..DELETED_MIN).map(|i| i.to_string()) {
            leader.set(&key, object(1));
            leader.set(&key, None);
        }
        assert_eq!((leader.entries.len(), leader.order.len()), (2, 2));
        assert!(!transfer(&leader, &mut reader, 1) && reader.count == 3);
        assert!(transfer(&leader, &mut reader, 1) && reader.count == 2);
        assert!(Arc::ptr_eq(&kept, &reader.get("b").unwrap()));
    }
}
