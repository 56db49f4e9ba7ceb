//! Old names of keys below `koios:`. They still work, and a log message says the new name.
//!
//! The keys are renamed before the configuration is read. Hints, errors and `/api/v1/status/config` therefore
//! show only the new names. If both names are set, the new one is used.

use crate::reader::yaml::{YamlEntry, YamlKind, YamlNode};

/// Section and key: old name, new name.
const RENAMED: &[([&str; 2], [&str; 2])] = &[
    (["cluster", "dead_node_grace"], ["cluster", "dead_node_retention"]),
    (["storage", "ship_log"], ["storage", "wal_archive"]),
    (["storage", "ship_interval"], ["storage", "wal_archive_interval"]),
    (["store", "cache_bytes"], ["store", "disk_cache_size"]),
    (["store", "index_cache_bytes"], ["store", "index_cache_size"]),
    (["store", "settle"], ["store", "rebalance_delay"]),
    (["compact", "others"], ["compact", "include_thanos_blocks"]),
    (["compact", "memory"], ["compact", "memory_limit"]),
    (["compact", "scratch"], ["compact", "disk_limit"]),
    (["compact", "abandoned_after"], ["compact", "partial_upload_delete_delay"]),
    (["compact", "downsample_5m_from"], ["compact", "downsample_5m_min_block_duration"]),
    (["compact", "downsample_1h_from"], ["compact", "downsample_1h_min_block_duration"]),
    (["compact", "retention_of"], ["compact", "retention_overrides"]),
    (["compact", "deduplicate"], ["compact", "replica_labels"]),
    (["query", "fragment_series"], ["query", "fragment_split_series"]),
    (["query", "fragment_bytes"], ["query", "fragment_split_bytes"]),
    (["limits", "max_series"], ["storage", "max_head_series"]),
    (["limits", "max_labels"], ["receive", "label_limit"]),
    (["limits", "max_label_name_length"], ["receive", "label_name_length_limit"]),
    (["limits", "max_label_value_length"], ["receive", "label_value_length_limit"]),
    (["limits", "max_body_size"], ["receive", "body_size_limit"]),
];

/// An old section that has no keys any more. All of them moved to other sections.
const EMPTIED: &str = "limits";

/// Renames the old keys of a configuration. Returns one message for each of them.
pub(crate) fn rename(root: &mut YamlNode) -> Vec<String> {
    let Some(sections) = entries(root).and_then(|all| all.iter_mut().find(|e| e.key == "koios")) else {
        return Vec::new();
    };
    let Some(sections) = entries(&mut sections.value) else { return Vec::new() };
    let notes = RENAMED.iter().filter_map(|(old, new)| rename_one(sections, *old, *new)).collect();
    let is_empty =
        |node: &YamlNode| node.is_null() || matches!(&node.kind, YamlKind::Map(left) if left.is_empty());
    sections.retain(|s| s.key != EMPTIED || !is_empty(&s.value));
    notes
}

fn rename_one(sections: &mut Vec<YamlEntry>, old: [&str; 2], new: [&str; 2]) -> Option<String> {
    let from = sections.iter_mut().find(|s| s.key == old[0])?;
    let (span, fields) = (from.key_span, entries(&mut from.value)?);
    let at = fields.iter().position(|e| e.key == old[1])?;
    let mut moved = fields.remove(at);
    moved.key = new[1].to_owned();
    let [old_name, new_name] = [old, new].map(|path| format!("`koios.{}`", path.join(".")));
    let note = format!("{old_name} is now called {new_name}; the old name still works");
    if !sections.iter().any(|s| s.key == new[0]) {
        sections.push(YamlEntry { key: new[0].to_owned(), key_span: span, value: YamlNode::null(span) });
    }
    let to = &mut sections.iter_mut().find(|s| s.key == new[0])?.value;
    if to.is_null() {
        to.kind = YamlKind::Map(Vec::new());
    }
    // If the section is not a mapping, the code that reads it reports that.
    let fields = entries(to)?;
    let Some(given) = fields.iter_mut().find(|e| e.key == new[1]) else {
        fields.push(moved);
        return Some(note);
    };
    if given.value.is_null() {
        *given = moved;
    } else if !is_same(&given.value, &moved.value) {
        return Some(format!(
            "{new_name} and its old name {old_name} have different values; {new_name} is used. Remove {old_name}"
        ));
    }
    Some(note)
}

fn entries(node: &mut YamlNode) -> Option<&mut Vec<YamlEntry>> {
    if let YamlKind::Map(entries) = &mut node.kind { Some(entries) } else { None }
}

/// Whether two values are equal. Their positions in the file do not matter.
fn is_same(a: &YamlNode, b: &YamlNode) -> bool {
    match (&a.kind, &b.kind) {
        (YamlKind::Null, YamlKind::Null) => true,
        (YamlKind::Scalar { text: a, .. }, YamlKind::Scalar { text: b, .. }) => a == b,
        (YamlKind::Seq(a), YamlKind::Seq(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b))
        }
        (YamlKind::Map(a), YamlKind::Map(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.key == b.key && is_same(&a.value, &b.value))
        }
        _ => false,
    }
}
