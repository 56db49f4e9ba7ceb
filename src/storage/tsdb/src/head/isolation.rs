//! Isolation: which batches a reader may see.
//!
//! Batches are numbered, and one at a time is being applied. A reader records the newest committed batch and
//! sees nothing later. While it runs, series remember which of their samples it must not see
//! (`SeriesState::begin_batch`). Reader and writer hold the lock for nanoseconds. Invariant: the batch number
//! given to a reader is committed, and the writer knows of the reader before it begins the batch after next.
//!
//! One large batch may be applied in parts, with others between them. Readers see those, but nothing of the open one.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

#[derive(Debug, Default)]
struct Inner {
    committed: u64,
    /// The batch that is applied in parts.
    open: Option<u64>,
    /// Number of running readers by the newest batch up to which they see all.
    readers: BTreeMap<u64, u32>,
}

/// The batches that a reader sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VisibleBatches {
    upto: u64,
    /// `u64::MAX` when there is none.
    except: u64,
}

impl VisibleBatches {
    /// Whatever is in memory.
    pub(crate) const ALL: Self = Self::upto(u64::MAX);

    /// All batches up to this one.
    pub(crate) const fn upto(batch: u64) -> Self {
        Self { upto: batch, except: u64::MAX }
    }

    #[inline]
    pub(crate) fn contains(self, batch: u64) -> bool {
        batch <= self.upto && batch != self.except
    }

    /// The newest batch up to which all are visible.
    fn complete_until(self) -> u64 {
        self.upto.min(self.except.saturating_sub(1))
    }
}

/// Batch numbers of one shard.
#[derive(Debug, Default)]
pub(crate) struct Isolation(Arc<Mutex<Inner>>);

/// A running reader.
pub(crate) struct IsolationReader {
    isolation: Arc<Mutex<Inner>>,
    pub(crate) sees: VisibleBatches,
}

impl Isolation {
    pub(crate) fn read(&self) -> IsolationReader {
        let mut inner = self.0.lock();
        let sees = VisibleBatches { upto: inner.committed, except: inner.open.unwrap_or(u64::MAX) };
        *inner.readers.entry(sees.complete_until()).or_default() += 1;
        IsolationReader { isolation: self.0.clone(), sees }
    }

    /// Starts the next batch. Returns its number, and the newest batch up to which every running reader sees all
    /// (`u64::MAX` without readers).
    pub(crate) fn begin(&self) -> (u64, u64) {
        let inner = self.0.lock();
        (inner.committed + 1, inner.seen_by_all())
    }

    pub(crate) fn commit(&self, batch: u64) {
        self.0.lock().committed = batch;
    }

    /// Starts a batch that is applied in parts, and returns its number. There must be no other one.
    pub(crate) fn open(&self) -> u64 {
        let mut inner = self.0.lock();
        inner.committed += 1;
        inner.open = Some(inner.committed);
        inner.committed
    }

    /// Like `begin`, for the next part of the open batch.
    pub(crate) fn begin_part(&self, open: u64) -> (u64, u64) {
        (open, self.0.lock().seen_by_all())
    }

    /// Makes the open batch visible.
    pub(crate) fn close(&self) {
        self.0.lock().open = None;
    }
}

impl Inner {
    fn seen_by_all(&self) -> u64 {
        // The next reader will not see the open batch either.
        let next = self.open.map(|open| open - 1);
        self.readers.keys().next().copied().into_iter().chain(next).min().unwrap_or(u64::MAX)
    }
}

impl Drop for IsolationReader {
    fn drop(&mut self) {
        let mut inner = self.isolation.lock();
        let key = self.sees.complete_until();
        if let Some(n) = inner.readers.get_mut(&key) {
            *n -= 1;
            if *n == 0 {
                inner.readers.remove(&key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_hold_back_what_is_forgotten() {
        let i = Isolation::default();
        assert_eq!(i.begin(), (1, u64::MAX));
        i.commit(1);
        let (a, b) = (i.read(), i.read());
        i.commit(2);
        let c = i.read();
        assert_eq!((a.sees.upto, c.sees.upto, i.begin()), (1, 2, (3, 1)));
        drop(a);
        assert_eq!(i.begin().1, 1);
        drop(b);
        assert_eq!(i.begin().1, 2);
        drop(c);
        assert_eq!(i.begin().1, u64::MAX);
    }

    #[test]
    fn an_open_batch_is_hidden_and_later_ones_are_not() {
        let i = Isolation::default();
        i.commit(1);
        let open = i.open();
        let (next, seen_by_all) = i.begin();
        assert_eq!((open, next, seen_by_all), (2, 3, 1));
        i.commit(next);
        let early = i.read();
        assert_eq!([1, 2, 3, 4].map(|b| early.sees.contains(b)), [true, false, true, false]);
        i.close();
        assert_eq!([2, 3].map(|b| i.read().sees.contains(b)), [true; 2]);
        assert_eq!(i.begin(), (4, 1), "the early reader still needs to know what it must not see");
        drop(early);
        assert_eq!(i.begin(), (4, u64::MAX));
    }
}
