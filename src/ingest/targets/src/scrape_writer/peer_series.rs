//! What another holder has of a target: its last scrape, the metadata, and the number of each series.
//!
//! The number of a series is its id in the head of that node. A head never gives an id to a second series, so a number cannot become
//! wrong, only unknown. Both heads create the series of a target in the same order, so one run of ids usually stands for all.

use koios_heads::SeriesId;

use crate::scrape::NO_ID;

/// Series whose ids follow each other in both heads.
struct Run {
    own: u64,
    number: u64,
    len: u64,
}

/// That of one process.
pub(crate) struct PeerSeries {
    pub node: String,
    pub generation: u64,
    /// The time of the last scrape that it is known to have.
    pub due: i64,
    /// The hash of the families that it has.
    pub families: Option<u64>,
    /// Ascending.
    runs: Vec<Run>,
}

impl PeerSeries {
    pub fn new(node: &str, generation: u64, due: i64) -> Self {
        Self { node: node.to_owned(), generation, due, families: None, runs: Vec::new() }
    }

    /// The number of each series, or `NO_ID`.
    pub fn numbers(&self, ids: impl Iterator<Item = SeriesId>) -> impl Iterator<Item = SeriesId> {
        let mut at = 0;
        ids.map(move |SeriesId(id)| {
            let number = |at: usize| {
                let run = self.runs.get(at).filter(|run| id.wrapping_sub(run.own) < run.len)?;
                Some(SeriesId(run.number + (id - run.own)))
            };
            number(at).unwrap_or_else(|| {
                at = self.runs.partition_point(|run| run.own <= id).saturating_sub(1);
                number(at).unwrap_or(NO_ID)
            })
        })
    }

    /// Takes the numbers that the peer has `given` to some samples of a scrape with these series. It forgets those of other series.
    pub fn learn(&mut self, ids: &[SeriesId], given: &[(usize, SeriesId)]) {
        if given.is_empty() {
            return;
        }
        let mut pairs = Vec::from_iter(ids.iter().copied().zip(self.numbers(ids.iter().copied())));
        given.iter().for_each(|(at, number)| pairs[*at].1 = *number);
        pairs.retain(|(id, number)| *id != NO_ID && *number != NO_ID);
        pairs.sort_unstable_by_key(|(id, _)| id.0);
        let runs = pairs.chunk_by(|a, b| (a.0.0 + 1, a.1.0 + 1) == (b.0.0, b.1.0));
        self.runs =
            runs.map(|run| Run { own: run[0].0.0, number: run[0].1.0, len: run.len() as u64 }).collect();
    }
}
