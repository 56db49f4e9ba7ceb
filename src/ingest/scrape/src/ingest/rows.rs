//! The rows of a scrape cache: the raw series of a target's lines, and the prediction of the next line.
//!
//! Lines repeat most of their text. So a series is cut into three pieces (metric name, all labels but the last, the last
//! label), and each different piece is stored once. A row is found only if all its bytes are equal; no hash decides.
//!
//! Each row knows the row that followed it last time. While a body keeps its order, comparing three pieces replaces
//! lexing and hashing. After a wrong prediction the row is looked up, and predictions continue from there.

use std::hash::BuildHasher;

use hashbrown::{DefaultHashBuilder, HashTable};

use super::CacheIndex;
use super::pieces::Pieces;
use super::slab::{NONE, Slab};
use crate::parse::Kind;

#[derive(Debug)]
struct Row {
    pieces: [u32; 3],
    /// The series that it leads to; `NONE` if metric relabelling drops it.
    slot: u32,
    /// The row that followed it last time. Only a hint: it may be gone, or be another row by now.
    next: u32,
    /// The type of its family when its labels were made.
    kind: Kind,
    /// Whether the current body contains it.
    seen: bool,
    /// Whether the last successful body contained it.
    kept: bool,
}

/// The rows of one target.
#[derive(Debug, Default)]
pub(super) struct Rows {
    hasher: DefaultHashBuilder,
    pieces: Pieces,
    rows: Slab<Row>,
    rows_by_pieces: HashTable<u32>,
    /// The first row of the last body, and the row that is expected next. Hints, like `Row::next`.
    first: u32,
    predicted: u32,
    /// The last row so far of the current body.
    previous: Option<u32>,
}

/// Any cut would be correct, also one inside a label value. This one gives equal pieces for the metrics of one object
/// and for the buckets of a histogram.
fn cut(raw: &[u8]) -> [&[u8]; 3] {
    // A quoted metric name stands inside the braces.
    let name_end = memchr::memchr2_iter(b'{', b',', raw).find(|at| *at > 0).unwrap_or(raw.len());
    let (name, labels) = raw.split_at(name_end);
    let (middle, last) = labels.split_at(memchr::memrchr(b',', labels).unwrap_or(0));
    [name, middle, last]
}

impl Rows {
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Starts a body.
    pub fn begin(&mut self) {
        self.predicted = self.first;
        self.previous = None;
    }

    /// The length of the predicted row, if `text` starts with it.
    #[inline]
    pub fn predict(&self, text: &[u8]) -> Option<usize> {
        let mut rest = text;
        for piece in self.rows.get(self.predicted)?.pieces {
            rest = rest.strip_prefix(self.pieces.text(piece))?;
        }
        Some(text.len() - rest.len())
    }

    /// Records that the predicted row came, and returns its series.
    #[inline]
    pub fn take_predicted(&mut self) -> Option<CacheIndex> {
        let row = &mut self.rows[self.predicted];
        row.seen = true;
        self.previous = Some(self.predicted);
        self.predicted = row.next;
        (row.slot != NONE).then_some(CacheIndex(row.slot))
    }

    /// Makes the row with these bytes the predicted one. Returns false if there is none.
    pub fn seek(&mut self, raw: &[u8]) -> bool {
        if self.predict(raw) == Some(raw.len()) {
            return true;
        }
        let found = || {
            let [name, middle, last] = cut(raw);
            let pieces = [self.pieces.find(name)?, self.pieces.find(middle)?, self.pieces.find(last)?];
            self.rows_by_pieces
                .find(self.hasher.hash_one(pieces), |row| self.rows[*row].pieces == pieces)
                .copied()
        };
        found().map(|row| self.link(row)).is_some()
    }

    /// Adds a row, makes it the predicted one, and returns its index.
    pub fn insert(&mut self, raw: &[u8], kind: Kind, series: Option<CacheIndex>) -> u32 {
        let pieces = cut(raw).map(|text| self.pieces.intern(text));
        let slot = series.map_or(NONE, |series| series.0);
        let row =
            self.rows.insert(Row { pieces, slot, next: self.predicted, kind, seen: false, kept: false });
        let hash = |row: &u32| self.hasher.hash_one(self.rows[*row].pieces);
        self.rows_by_pieces.insert_unique(hash(&row), row, hash);
        self.link(row);
        row
    }

    /// Predicts `row` at the current place, now and in the next body.
    fn link(&mut self, row: u32) {
        match self.previous {
            Some(previous) => self.rows[previous].next = row,
            None => self.first = row,
        }
        self.predicted = row;
    }

    /// The raw series of a row, and the type of its family.
    pub fn text(&self, row: u32) -> (Vec<u8>, Kind) {
        let row = &self.rows[row];
        (row.pieces.map(|piece| self.pieces.text(piece)).concat(), row.kind)
    }

    /// Ends a body. Returns the number of rows of the last successful one.
    pub fn end(&mut self, success: bool) -> usize {
        let mut kept = 0;
        for (_, row) in self.rows.iter_mut() {
            row.kept = if success { row.seen } else { row.kept };
            row.seen = false;
            kept += usize::from(row.kept);
        }
        self.rows.trim();
        self.pieces.trim();
        kept
    }

    /// Has the next `sweep` remove a row.
    pub fn forget(&mut self, row: u32) {
        self.rows[row].kept = false;
    }

    /// Removes the rows that the last successful body did not contain, and their pieces. Calls `remains` with each other
    /// row that leads to a series.
    pub fn sweep(&mut self, mut remains: impl FnMut(u32, CacheIndex)) {
        let mut is_used = vec![false; self.pieces.bound()];
        self.rows.retain(|index, row| {
            if row.kept {
                row.pieces.iter().for_each(|piece| is_used[*piece as usize] = true);
                if row.slot != NONE {
                    remains(index, CacheIndex(row.slot));
                }
            }
            row.kept
        });
        self.rows_by_pieces.retain(|row| self.rows.get(*row).is_some());
        self.pieces.retain(&is_used);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_that_lines_share_is_stored_once_and_a_known_order_is_predicted() {
        let line =
            |i: usize| format!("m{}{{pod=\"p{}\",zone=\"z\",le=\"{}\"}}", i / 200, i / 10 % 20, i % 10);
        let mut rows = Rows::default();
        for i in 0..1000 {
            assert!(!rows.seek(line(i).as_bytes()));
            let row = rows.insert(line(i).as_bytes(), Kind::Gauge, Some(CacheIndex(i as u32)));
            rows.take_predicted();
            assert_eq!(rows.text(row), (line(i).into_bytes(), Kind::Gauge));
        }
        assert_eq!((rows.end(true), rows.pieces.len(), size_of::<Option<Row>>()), (1000, 5 + 20 + 10, 24));
        rows.begin();
        for i in 0..200 {
            assert_eq!(rows.predict(format!("{} 1\n", line(i)).as_bytes()), Some(line(i).len()));
            assert_eq!(rows.take_predicted(), Some(CacheIndex(i as u32)));
        }
        rows.end(true);
        rows.sweep(|_, _| {});
        assert_eq!((rows.len(), rows.pieces.len()), (200, 1 + 20 + 10));
    }
}
