//! A vector whose items keep their index while others are removed.

use std::ops::{Index, IndexMut};

/// An index that no item has.
pub(super) const NONE: u32 = u32::MAX;

/// Items by index. The index of a removed item is used again.
#[derive(Debug)]
pub(super) struct Slab<T> {
    items: Vec<Option<T>>,
    free: Vec<u32>,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self { items: Vec::new(), free: Vec::new() }
    }
}

impl<T> Slab<T> {
    pub fn len(&self) -> usize {
        self.items.len() - self.free.len()
    }

    /// All indexes are below this number.
    pub fn bound(&self) -> usize {
        self.items.len()
    }

    #[inline]
    pub fn get(&self, index: u32) -> Option<&T> {
        self.items.get(index as usize)?.as_ref()
    }

    pub fn insert(&mut self, item: T) -> u32 {
        if let Some(index) = self.free.pop() {
            self.items[index as usize] = Some(item);
            return index;
        }
        self.items.push(Some(item));
        (self.items.len() - 1) as u32
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (u32, &mut T)> {
        self.items.iter_mut().enumerate().filter_map(|(index, item)| Some((index as u32, item.as_mut()?)))
    }

    pub fn retain(&mut self, mut keep: impl FnMut(u32, &mut T) -> bool) {
        for (index, item) in self.items.iter_mut().enumerate() {
            if item.take_if(|item| !keep(index as u32, item)).is_some() {
                self.free.push(index as u32);
            }
        }
    }

    pub fn trim(&mut self) {
        trim(&mut self.items);
    }
}

/// Returns spare capacity, except for an eighth, so that a vector that grows slowly is not copied each time.
pub(super) fn trim<T>(items: &mut Vec<T>) {
    if items.capacity() > items.len() + items.len() / 4 {
        items.shrink_to(items.len() + items.len() / 8);
    }
}

impl<T> Index<u32> for Slab<T> {
    type Output = T;

    #[inline]
    fn index(&self, index: u32) -> &T {
        self.get(index).expect("BUG: an index of the scrape cache is not in use")
    }
}

impl<T> IndexMut<u32> for Slab<T> {
    #[inline]
    fn index_mut(&mut self, index: u32) -> &mut T {
        self.items[index as usize].as_mut().expect("BUG: an index of the scrape cache is not in use")
    }
}
