//! The last step of a pushdown on a holder: reads the copies that the coordinator has chosen, as rows or as chunks.

use koios_chunk::InternedList;
use koios_promql::SeriesSet;

use crate::leaf::external_labels::add_external_labels;
use crate::leaf::fragment_reader::{BlockRead, StopReason};
use crate::leaf::head_copies::{HeldCopies, check_whole, declined};
use crate::request::copies::{CopyAnswer, CopyBits, HolderRows, ReadOrder};
use crate::request::error::QueryError;
use crate::request::fragment::FragmentResponse;
use crate::request::fragment_limits::{FragmentSize, SERIES_BYTES, chunk_memory_bytes};
use crate::samples::selected_series::SelectedSeries;
use crate::traits::CancelFlag;

impl HeldCopies {
    /// The copies of these groups, these listed ones, and the series of these further blocks.
    pub(super) fn read(
        &self,
        groups: &CopyBits,
        listed: &CopyBits,
        mut blocks: Vec<BlockRead>,
        stop: &CancelFlag,
    ) -> Result<InternedList, StopReason> {
        let mut is_chosen = Vec::from_iter((0..self.groups.len()).map(|at| self.is_in(groups, at)));
        self.listed.iter().for_each(|(at, entry)| is_chosen[*at as usize] |= listed.has(*entry as usize));
        let (mut series, mut size) =
            (self.found.read(&|at| is_chosen[at], true).map_err(declined)?, FragmentSize::default());
        add_external_labels(&mut series, &self.reader.external);
        series.series.iter().for_each(|one| size.add(series.chunks_of(one)));
        self.reader.go_on(&size, SERIES_BYTES * size.series + chunk_memory_bytes(&series.chunks), stop)?;
        blocks.extend(self.blocks_by_position().map(|(first, read)| {
            let mut read = read.clone();
            read.rows.retain(|at| is_chosen[first + *at as usize]);
            read
        }));
        let mut response = FragmentResponse { series, ..FragmentResponse::default() };
        self.reader.read_blocks(&blocks, &mut response, size, stop)?;
        check_whole(&response.missing).map(|()| response.series)
    }

    /// Reads what was ordered. `shared` is this node's share of the shared bucket.
    pub(super) fn evaluate(
        &self,
        order: ReadOrder,
        shared: Vec<BlockRead>,
        stop: &CancelFlag,
    ) -> Result<CopyAnswer, StopReason> {
        let mut list = self.read(&order.groups, &order.listed, shared, stop)?;
        list.append(order.additions);
        if !order.as_rows {
            return Ok(CopyAnswer::Series(list));
        }
        let (bytes, series) = (list.chunk_bytes(), SelectedSeries::new(list, &self.sample_reader, true));
        let size = HolderRows {
            content: series.content(),
            series: series.len() as u64,
            bytes,
            ..HolderRows::default()
        };
        if series.is_ambiguous {
            return Ok(CopyAnswer::Indivisible);
        }
        // The coordinator refuses the query by this size.
        if size.series > self.request.scope.series_max {
            return Ok(CopyAnswer::Rows(size));
        }
        let (control, overlap) = (stop.control(self.reader.memory.clone()), series.overlap.clone());
        let rows = self
            .plan
            .evaluate_parts(&self.request.what, Box::new(series), &control)
            .map_err(QueryError::from)?;
        let size = HolderRows { overlap_ms: overlap.get(), ..size };
        Ok(rows.map_or(CopyAnswer::Indivisible, |rows| CopyAnswer::Rows(HolderRows { rows, ..size })))
    }
}
