//! What a node of the simulation answers when another asks which samples it lacks.

use std::collections::{BTreeMap, BTreeSet};

use koios_compact::series_holdings::{LackingSamples, SampleRank, SeriesBatch};

use super::node::Process;
use super::types::{BlockData, Ms, Msg};

/// The best rank at each time of a series, of all slots.
pub(super) fn ranked(data: &BlockData, series: u16, from: Ms) -> Vec<(Ms, SampleRank)> {
    let mut best: BTreeMap<Ms, SampleRank> = BTreeMap::new();
    for (t, v) in data.iter().filter(|(key, _)| key.0 == series).flat_map(|(_, all)| all.range(from..)) {
        let rank = SampleRank::of(*v, true);
        best.entry(*t).and_modify(|known| *known = rank.max(*known)).or_insert(rank);
    }
    best.into_iter().collect()
}

impl Process {
    /// Answers from the head and the own bucket.
    pub(super) fn tell_lacking(&mut self, to: usize, id: u64, batch: &SeriesBatch) {
        let mut lacking = LackingSamples::new(batch);
        for data in self.disk.blocks.values().map(|(_, data)| &**data).chain([&self.head]) {
            for series in BTreeSet::from_iter(data.keys().map(|key| key.0)) {
                if let Some((from, _)) = lacking.wanted(series.into()) {
                    lacking.add_samples(series.into(), &ranked(data, series, from));
                }
            }
        }
        self.send(to, Msg::Lacking { id, holdings: lacking.finish() });
    }
}
