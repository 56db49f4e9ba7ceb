//! The different pieces of text in the rows of one target, each stored once.
//!
//! They share one allocation. Allocations of their own would lie between the labels of the first scrape, and keep the memory
//! of those from returning to the system.

use std::hash::BuildHasher;
use std::num::NonZeroUsize;

use hashbrown::{DefaultHashBuilder, HashTable};

use super::slab::Slab;

#[derive(Debug)]
struct Piece {
    start: usize,
    /// Its end plus one, so that a `Slab` needs no further word.
    after: NonZeroUsize,
}

impl Piece {
    fn push(text: &[u8], all: &mut Vec<u8>) -> Self {
        all.extend_from_slice(text);
        Self { start: all.len() - text.len(), after: NonZeroUsize::MIN.saturating_add(all.len()) }
    }

    #[inline]
    fn text<'a>(&self, all: &'a [u8]) -> &'a [u8] {
        &all[self.start..self.after.get() - 1]
    }
}

/// Texts by number.
#[derive(Debug, Default)]
pub(super) struct Pieces {
    hasher: DefaultHashBuilder,
    all: Vec<u8>,
    pieces: Slab<Piece>,
    by_text: HashTable<u32>,
}

impl Pieces {
    /// All numbers are below this one.
    pub fn bound(&self) -> usize {
        self.pieces.bound()
    }

    #[inline]
    pub fn text(&self, piece: u32) -> &[u8] {
        self.pieces[piece].text(&self.all)
    }

    pub fn find(&self, text: &[u8]) -> Option<u32> {
        self.by_text.find(self.hasher.hash_one(text), |piece| self.text(*piece) == text).copied()
    }

    /// The number of a text, which is added if it is new.
    pub fn intern(&mut self, text: &[u8]) -> u32 {
        self.find(text).unwrap_or_else(|| {
            let piece = self.pieces.insert(Piece::push(text, &mut self.all));
            let hash = |piece: &u32| self.hasher.hash_one(self.pieces[*piece].text(&self.all));
            self.by_text.insert_unique(hash(&piece), piece, hash);
            piece
        })
    }

    /// Keeps those whose number is marked. Their numbers stay.
    pub fn retain(&mut self, is_used: &[bool]) {
        self.pieces.retain(|piece, _| is_used[piece as usize]);
        self.by_text.retain(|piece| is_used[*piece as usize]);
        let bytes: usize = self.pieces.iter_mut().map(|(_, piece)| piece.text(&self.all).len()).sum();
        // A large target loses a few rows in each scrape, which must not copy all others.
        if self.all.len() > bytes + bytes / 4 {
            let old = std::mem::replace(&mut self.all, Vec::with_capacity(bytes + bytes / 8));
            self.pieces
                .iter_mut()
                .for_each(|(_, piece)| *piece = Piece::push(piece.text(&old), &mut self.all));
        }
    }

    /// Returns most of the spare capacity.
    pub fn trim(&mut self) {
        self.pieces.trim();
        super::slab::trim(&mut self.all);
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.pieces.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_removed_pieces_is_freed_and_the_others_keep_their_numbers() {
        let (mut pieces, mut kept) = (Pieces::default(), std::collections::VecDeque::new());
        for n in 1000..2000 {
            kept.truncate(19);
            kept.push_front((pieces.intern(n.to_string().as_bytes()), n.to_string().into_bytes()));
            pieces
                .retain(&Vec::from_iter((0..pieces.bound() as u32).map(|at| kept.iter().any(|k| k.0 == at))));
            assert!(kept.iter().all(|(at, text)| pieces.text(*at) == text && pieces.find(text) == Some(*at)));
            assert!(pieces.all.len() <= 100 && pieces.len() == kept.len());
        }
    }
}
