//! Which nodes hold which samples of a block, and which of them need another copy. Pure.

use std::sync::Arc;

use koios_cluster::Member;
use koios_compact::series_holdings::{SeriesBatch, Times};

use crate::protocol::Holdings;

/// Number of nodes that must hold each sample, in as many zones.
pub const COPIES: u8 = 2;

/// The nodes that hold consecutive samples of a series, or a whole block.
#[derive(Clone, Copy)]
pub struct Holders<'a> {
    /// Number of the series in the block, and time of the samples.
    pub part: (u32, Times),
    /// Number of nodes.
    pub count: u8,
    first: Option<&'a Member>,
    /// Whether they are in two zones.
    pub is_zone_safe: bool,
}

impl<'a> Holders<'a> {
    /// Samples that only `stays` is known to hold, or no node.
    pub fn new(part: (u32, Times), stays: Option<&'a Member>) -> Self {
        Self { part, count: u8::from(stays.is_some()), first: stays, is_zone_safe: false }
    }

    /// Counts another holder.
    pub fn add(&mut self, m: &'a Member) {
        self.count = self.count.saturating_add(1);
        self.is_zone_safe |= self.first.get_or_insert(m).record.zone != m.record.zone;
    }

    /// Whether a copy on this node would help.
    pub fn needs(&self, m: &Member) -> bool {
        self.first.is_none_or(|first| {
            let adds_zone = !self.is_zone_safe && first.record.zone != m.record.zone;
            adds_zone || self.count < COPIES && first.name != m.name
        })
    }
}

/// The result of comparing a block with other nodes.
pub struct Comparison<'a> {
    nodes: &'a [Arc<Member>],
    /// This node, if it goes on holding the block.
    pub stays: Option<&'a Member>,
    /// The samples that have too few holders, ascending by series and time.
    pub needy: Vec<Holders<'a>>,
    /// Whether these are all samples of the block.
    pub is_whole: bool,
    /// Whether all other samples are in two zones.
    pub is_zone_safe: bool,
    /// For each node, whether it holds any sample.
    pub is_holder: Vec<bool>,
    /// For each node, why it did not answer.
    pub errors: Vec<Option<crate::error::CopyError>>,
}

impl<'a> Comparison<'a> {
    /// Begins a comparison with `nodes`. `stays` is this node, if it goes on holding the block.
    pub fn new(nodes: &'a [Arc<Member>], stays: Option<&'a Member>) -> Self {
        let (is_holder, errors) = nodes.iter().map(|_| (false, None)).unzip();
        Self { nodes, stays, needy: Vec::new(), is_whole: true, is_zone_safe: true, is_holder, errors }
    }

    /// Takes the answers of the nodes for the series at a position of a batch, which has this number in its block.
    pub fn add_series(
        &mut self,
        batch: &SeriesBatch,
        (at, number): (usize, u32),
        answers: &[Option<Holdings>],
    ) {
        let lacking = |node: usize| answers[node].as_ref().and_then(|holdings| holdings[at].as_ref());
        let holds = |node: usize, t: i64| lacking(node).is_some_and(|l| l.iter().all(|r| t < r.0 || r.1 < t));
        let edges = (0..answers.len()).filter_map(lacking).flatten();
        let mut edges = Vec::from_iter(edges.flat_map(|r| [r.0, r.1.saturating_add(1)]));
        if edges.is_empty() {
            let times = batch.times_of(at);
            self.add_part((number, times), |node| holds(node, times.0));
            return;
        }
        // The same nodes hold all samples between two edges.
        edges.sort_unstable();
        let times = Vec::from_iter(batch.samples(at).map(|(t, _)| t));
        let section = |t: &i64| edges.partition_point(|edge| edge <= t);
        for same in times.chunk_by(|a, b| section(a) == section(b)) {
            self.add_part((number, (same[0], same[same.len() - 1])), |node| holds(node, same[0]));
        }
    }

    /// Takes samples that the same nodes hold.
    pub fn add_part(&mut self, part: (u32, Times), holds: impl Fn(usize) -> bool) {
        let mut holders = Holders::new(part, self.stays);
        for node in (0..self.nodes.len()).filter(|node| holds(*node)) {
            holders.add(&self.nodes[node]);
            self.is_holder[node] = true;
        }
        if holders.count < COPIES || self.nodes.iter().any(|m| holders.needs(m)) {
            self.needy.push(holders);
        } else {
            self.is_whole = false;
            self.is_zone_safe &= holders.is_zone_safe;
        }
    }

    /// Whether some samples are on no other node.
    pub fn has_unreplicated(&self) -> bool {
        self.needy.iter().any(|holders| holders.count < COPIES)
    }
}
