//! Converts the other state files. A conversion of JSON gives `None` for a file that has neither the old form nor the new.

use std::collections::HashMap;
use std::path::Path;

use koios_cluster::state_file;
use serde_json::{Value, json};

use crate::{MigrationError, disk};

/// Turns the list of deletions of 0.1.0 into the log. Later releases left that list beside their log.
pub fn deletions(state: &Path) -> Result<(), MigrationError> {
    let (list, log) = (state.join("deletions.json"), state.join("deletion-log.json"));
    if !log.exists()
        && let Some(mut entries) = state_file::read::<Vec<Value>>(&list)
    {
        // The list also has refused deletions. One that was accepted comes again from a peer.
        entries.retain(|entry| entry["done"] == true);
        disk::write(&log, &json!({ "forgotten_until_ms": 0, "entries": entries }).to_string())?;
    }
    disk::remove(&list)
}

/// Puts the time range of each recently cut block on its line. It was on a line `range ID FROM UNTIL`, or unknown.
pub fn cut_blocks(path: &Path) -> Result<(), MigrationError> {
    let old = disk::read(path)?;
    let ranges = old.lines().filter_map(|line| line.strip_prefix("range ")?.split_once(' '));
    let ranges = HashMap::<&str, &str>::from_iter(ranges);
    let ever = format!("{} {}", i64::MIN, i64::MAX);
    let convert = |line: &str| match Vec::from_iter(line.split(' '))[..] {
        ["range", ..] => String::new(),
        [_, id] => format!("{line} {}\n", ranges.get(id).unwrap_or(&&*ever)),
        _ => format!("{line}\n"),
    };
    let new = String::from_iter(old.lines().map(convert));
    if new == old { Ok(()) } else { disk::write(path, &new) }
}

/// The rules of 0.3.0 saw no external labels. With an empty set they keep at least the same samples.
pub fn retentions(history: &mut Value) -> Option<()> {
    let complete = |plan: &mut Value| {
        disk::fill(plan, "external_labels", json!({}))?;
        disk::fill(plan, "tenant_limits", json!(0))
    };
    disk::fill(history, "grace_ms", json!(0))?;
    complete(history.get_mut("present")?)?;
    history.get_mut("earlier")?.as_array_mut()?.iter_mut().try_for_each(|plan| complete(plan.get_mut(0)?))
}

/// The points of 0.2.0 lack the last four values, which count requests.
pub fn load_history(history: &mut Value) -> Option<()> {
    disk::fill(history, "week", json!([]))?;
    for list in ["points", "week"] {
        for point in history.get_mut(list)?.as_array_mut()? {
            point.get_mut(1)?.as_array_mut()?.resize(10, json!(0.0));
        }
    }
    Some(())
}

/// Of a queue of remote write, 0.2.0 knew only the hash of its position, which was its id.
pub fn queues(state: &mut Value) -> Option<()> {
    state.get_mut("queues")?.as_object_mut()?.iter_mut().try_for_each(|(id, queue)| {
        let position: u64 = id.parse().ok()?;
        disk::fill(
            queue,
            "identity",
            json!({ "position": position, "destination": null, "details": [0, 0, 0] }),
        )
    })
}
