//! Joins the six files of the ledger of releases up to 0.4.0. Of a damaged one the worst is assumed.

use std::path::Path;

use koios_cluster::state_writer::base_and_last_line;
use koios_cluster::{TimeRange, state_file};
use serde_json::{Value, json};

use crate::{MigrationError, disk};

const NODE: &str = "sole.json";
const ZONE: &str = "zone-sole.json";
const LOST: &str = "holes.json";
const LOST_UNREPLICATED: &str = "lost-alone.json";
const BLOCKS: &str = "block-copies.json";
const SCRAPES: &str = "scrapes-compared";
/// In the order of their removal. Without `LOST_UNREPLICATED`, more of `LOST` would count as unreplicated.
const OLD_FILES: [&str; 6] = [LOST, LOST_UNREPLICATED, NODE, ZONE, BLOCKS, SCRAPES];

/// Adds what the old files have to `ledger.jsonl`, which exists after a crash among the removals.
pub fn join_files(state: &Path, has_samples: bool, now_ms: i64) -> Result<(), MigrationError> {
    let path = state.join("ledger.jsonl");
    let joined = disk::read(&path)?;
    let is_unrecorded = has_samples && joined.is_empty();
    if !is_unrecorded && !OLD_FILES.iter().any(|name| state.join(name).exists()) {
        return Ok(());
    }
    let (base, line) = base_and_last_line(joined.as_bytes());
    let [joined_blocks, joined_times]: [Value; 2] =
        [base, line].map(|json| serde_json::from_slice(json).unwrap_or_default());

    let ranges = |name: &str, damaged_until: i64| {
        let path = state.join(name);
        let everything = || vec![TimeRange { from: 0, until: damaged_until }];
        path.exists().then(|| state_file::read(&path).unwrap_or_else(everything))
    };
    let node = ranges(NODE, i64::MAX).unwrap_or_default();
    // A release without this file did not look at zones.
    let all_samples = is_unrecorded.then_some(TimeRange { from: i64::MIN, until: now_ms });
    let zone = ranges(ZONE, i64::MAX).unwrap_or_else(|| Vec::from_iter(all_samples));
    let lost = ranges(LOST, now_ms).unwrap_or_default();
    let unreplicated = ranges(LOST_UNREPLICATED, now_ms).unwrap_or_else(|| node.clone());
    let lost_unreplicated =
        lost.iter().flat_map(|a| unreplicated.iter().filter_map(|b| a.intersection(*b))).collect();
    let with_joined = |field: &str, mut ranges: Vec<TimeRange>| {
        ranges.extend(
            serde_json::from_value::<Vec<TimeRange>>(joined_times[field].clone()).unwrap_or_default(),
        );
        TimeRange::merged(ranges)
    };
    let scrapes_compared = if state.join(SCRAPES).exists() {
        Some(state_file::read(&state.join(SCRAPES)).unwrap_or(i64::MIN))
    } else {
        joined_times["scrapes_compared"].as_i64()
    };
    let times = json!({
        "node": with_joined("node", node),
        "zone": with_joined("zone", zone),
        "lost": with_joined("lost", lost),
        "lost_unreplicated": with_joined("lost_unreplicated", lost_unreplicated),
        "scrapes_compared": scrapes_compared,
    });
    // A block without an entry has one copy until it is compared.
    let mut blocks = state_file::read(&state.join(BLOCKS)).unwrap_or(joined_blocks);
    if complete_blocks(&mut blocks).is_none() {
        blocks = json!({ "entries": {}, "expected": [], "lost": [] });
    }
    disk::write(&path, &format!("{blocks}\n{times}\n"))?;
    OLD_FILES.iter().try_for_each(|name| disk::remove(&state.join(name)))
}

/// The entries of 0.3.0 do not say whether a block can stand for a downsampled one, so it does not.
fn complete_blocks(blocks: &mut Value) -> Option<()> {
    blocks.get_mut("entries")?.as_object_mut()?.values_mut().try_for_each(|entry| {
        disk::fill(entry, "resolution", json!(0))?;
        disk::fill(entry, "is_complete", json!(false))
    })
}
