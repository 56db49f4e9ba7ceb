//! The copies that the coordinator has chosen on a holder, and the reading of their chunks.

use koios_chunk::InternedList;

use crate::leaf::head_copies::{HeldCopies, declined};
use crate::request::copies::{CopyBits, CopyChunks};
use crate::request::error::QueryError;
use crate::request::fragment_limits::chunk_memory_bytes;

impl HeldCopies {
    /// The copies of these groups, and these listed ones.
    pub(super) fn choose(&self, groups: &CopyBits, listed: &CopyBits) -> ChosenCopies {
        let mut chosen = Vec::from_iter((0..self.len()).map(|at| self.is_in(groups, at)));
        for (_, at) in self.listed.iter().enumerate().filter(|(n, _)| listed.has(*n)) {
            chosen[*at as usize] = true;
        }
        ChosenCopies(chosen)
    }

    /// Those of the chosen copies in the head whose positions are wanted.
    pub(super) fn read_head(
        &self,
        chosen: &ChosenCopies,
        wanted: impl Fn(usize) -> bool,
    ) -> Result<InternedList, QueryError> {
        let list = self.found.read(&|at| chosen.has(at) && wanted(at)).map_err(declined)?;
        self.memory.add(chunk_memory_bytes(&list.chunks))?;
        Ok(list)
    }

    /// The chunks of these listed copies.
    pub(super) fn chunks(&self, listed: &CopyBits) -> Result<Vec<CopyChunks>, QueryError> {
        let chosen = self.choose(&CopyBits::default(), listed);
        let head = self.read_head(&chosen, |_| true)?;
        let of_head = head.series.iter().map(|s| (s.hash, s.slot, head.chunks_of(s)));
        let blocks = (self.in_head()..).zip(&self.in_blocks).filter(|(at, _)| chosen.has(*at));
        let of_blocks = blocks.map(|(at, s)| (self.hash(at), s.slot, &s.chunks[..]));
        Ok(of_head
            .chain(of_blocks)
            .map(|(hash, slot, chunks)| CopyChunks { hash, slot, chunks: chunks.to_vec() })
            .collect())
    }
}

/// For each position of a copy, whether it is chosen.
pub(super) struct ChosenCopies(Vec<bool>);

impl ChosenCopies {
    #[inline]
    pub(super) fn has(&self, at: usize) -> bool {
        self.0[at]
    }
}
