//! Tells peers of the blocks that a node has lost, so that they compare their own of those times again.

use std::collections::BTreeMap;

use koios_cluster::{ClusterView, TimeRange};
use koios_ledger::LostBlock;
use koios_peer_calls::{NodeReports, Report};
use serde::{Deserialize, Serialize};

/// The blocks that a node has lost.
#[derive(Serialize, Deserialize)]
pub struct LostBlocksReport(pub Vec<LostBlock>);

impl Report for LostBlocksReport {
    const NAME: &'static str = "lost_blocks";
}

/// Follows the reports of lost blocks.
#[derive(Default)]
pub struct LossesOfPeers {
    /// By node: generation and version of the last report, and when its last block was lost.
    seen: BTreeMap<String, ((u64, u64), i64)>,
}

impl LossesOfPeers {
    /// The times of the blocks that peers have lost since the last call.
    pub fn new_ones(&mut self, view: &ClusterView, reports: &NodeReports) -> Vec<TimeRange> {
        self.seen.retain(|name, _| view.members.contains_key(name));
        let mut times = Vec::new();
        for peer in view.peers() {
            let Some(version) = reports.version::<LostBlocksReport>(peer) else { continue };
            let (last, seen_ms) = self.seen.entry(peer.name.clone()).or_insert(((0, 0), i64::MIN));
            if std::mem::replace(last, (peer.generation, version)) != (peer.generation, version) {
                let lost = reports.get::<LostBlocksReport>(peer).map(|report| report.0).unwrap_or_default();
                times.extend(lost.iter().filter(|b| b.noticed_ms > *seen_ms).map(|b| b.times));
                *seen_ms = lost.last().map_or(*seen_ms, |b| b.noticed_ms);
            }
        }
        times
    }
}
