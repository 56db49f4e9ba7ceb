//! The series about which other nodes are asked: those of a block, or those of a part of the head.
//!
//! The head is read in the order of the hashes of its series, so nothing is sorted by labels or written. Memory: 12 bytes for
//! each series, and the chunks of one batch.

use std::cell::RefCell;
use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;

use koios_block::Block;
use koios_compact::series_holdings::{NumberedBatch, SampleRank, SeriesBatch, Times, ranked_samples};
use koios_model::Matcher;
use koios_store::own_blocks::tenant_of;
use koios_tsdb::{HeadView, TsdbError};

use crate::error::CopyError;
use crate::holdings::head_matchers;

/// Series of one tenant, each with a number.
pub(crate) enum ComparedSeries {
    /// The directory of a block. The numbers are those of its index.
    Block(PathBuf),
    /// A number is a position in `HeadSeries::hashes`.
    Head(HeadSeries),
}

/// The samples that a tenant has in the head for some time, in all slots.
pub(crate) struct HeadSeries {
    views: Vec<Arc<HeadView>>,
    tenant: Option<String>,
    times: Times,
    /// Ascending.
    pub hashes: Arc<[u64]>,
    /// Those of `up`.
    of_up: HashSet<u64>,
}

impl ComparedSeries {
    /// The ascending numbers of all series, and their tenant.
    pub fn list(&self) -> Result<(Arc<[u32]>, Option<String>), CopyError> {
        match self {
            Self::Block(dir) => {
                let block = Block::open(dir)?;
                Ok((block.index().all_series()?.collect(), tenant_of(block.meta()).map(str::to_owned)))
            }
            Self::Head(head) => Ok(((0..head.hashes.len() as u32).collect(), head.tenant.clone())),
        }
    }

    /// A batch of the first of the series with these ascending numbers.
    pub fn read(&self, numbers: &[u32], is_summary: bool) -> Result<NumberedBatch, CopyError> {
        match self {
            Self::Block(dir) => Ok(SeriesBatch::of_block(&Block::open(dir)?, numbers, is_summary)?),
            Self::Head(head) => head.read(numbers, is_summary).map_err(CopyError::storage),
        }
    }
}

impl HeadSeries {
    /// Lists the series.
    pub fn new(views: Vec<Arc<HeadView>>, tenant: Option<String>, times: Times) -> Result<Self, TsdbError> {
        let hashes = hashes_of(&views, &head_matchers(tenant.as_deref(), false))?.into();
        let of_up = HashSet::from_iter(hashes_of(&views, &head_matchers(tenant.as_deref(), true))?);
        Ok(Self { views, tenant, times, hashes, of_up })
    }

    fn read(&self, numbers: &[u32], is_summary: bool) -> Result<NumberedBatch, TsdbError> {
        let hashes = Vec::from_iter(numbers.iter().map(|number| self.hashes[*number as usize]));
        let span = hashes.first().copied().unwrap_or(0)..=hashes.last().copied().unwrap_or(0);
        let wanted =
            |hash| (span.contains(&hash) && hashes.binary_search(&hash).is_ok()).then_some(self.times);
        let mut found = Vec::new();
        for view in &self.views {
            found.extend(view.select_by_hash(&head_matchers(self.tenant.as_deref(), false), &wanted)?);
        }
        found.sort_unstable_by_key(|(hash, _)| *hash);
        let mut found = found.into_iter().peekable();
        SeriesBatch::of_series(numbers, is_summary, |number| {
            let hash = self.hashes[number as usize];
            let mut samples: Vec<(i64, SampleRank)> = Vec::new();
            while let Some((_, chunks)) = found.next_if(|(of, _)| *of == hash) {
                samples.extend(ranked_samples(&chunks, self.times, self.of_up.contains(&hash))?);
            }
            // Of several slots, the sample that queries prefer needs the copy.
            samples.sort_by_key(|(t, rank)| (*t, std::cmp::Reverse(*rank)));
            samples.dedup_by_key(|(t, _)| *t);
            Ok((hash, samples))
        })
    }
}

/// Ascending, and each once.
fn hashes_of(views: &[Arc<HeadView>], matchers: &[Matcher]) -> Result<Vec<u64>, TsdbError> {
    let hashes = RefCell::new(Vec::new());
    for view in views {
        view.select_by_hash(matchers, &|hash| {
            hashes.borrow_mut().push(hash);
            None
        })?;
    }
    let mut hashes = hashes.into_inner();
    hashes.sort_unstable();
    hashes.dedup();
    Ok(hashes)
}
