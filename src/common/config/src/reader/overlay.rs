//! Merges the tree of an overlay into that of the configuration file, for `--config.overlay-file`.
//!
//! A program such as Helm can so add settings to a file without parsing it, which would change values like `NO` and
//! `1.10`. Each value keeps its position, so an error names the file that has it.

use crate::reader::yaml::{YamlError, YamlKind, YamlNode};

/// Lists that give an order of preference, and are therefore replaced as a whole.
const REPLACED_LISTS: [&str; 1] = ["scrape_protocols"];

/// Mappings are merged, lists are extended, and single values are replaced. Null changes nothing.
pub(super) fn apply(base: &mut YamlNode, overlay: YamlNode) -> Result<(), Box<YamlError>> {
    if let Some([old, new]) = conflict(base, &overlay) {
        let cause = format!("this is {}, but an overlay has {} in its place", old.describe(), new.describe());
        let error = YamlError::new(1102, old.span, cause, "write both in the same form");
        return Err(error.related(new.span, "this is the value of the overlay").into());
    }
    merge(base, overlay);
    Ok(())
}

fn merge(base: &mut YamlNode, overlay: YamlNode) {
    match (&mut base.kind, overlay.kind) {
        (_, YamlKind::Null) => {}
        (YamlKind::Map(entries), YamlKind::Map(more)) => {
            for entry in more {
                let is_replaced = REPLACED_LISTS.contains(&entry.key.as_str()) && !entry.value.is_null();
                match entries.iter_mut().find(|e| e.key == entry.key) {
                    Some(old) if is_replaced => *old = entry,
                    Some(old) => merge(&mut old.value, entry.value),
                    None => entries.push(entry),
                }
            }
        }
        (YamlKind::Seq(items), YamlKind::Seq(mut more)) => {
            more.retain(|new| !items.iter().any(|old| is_same_text(old, new)));
            items.append(&mut more);
        }
        (_, kind) => (base.kind, base.span) = (kind, overlay.span),
    }
}

/// The first two values in the same place that differ in type. One of them is wrong, and a merge could hide that.
fn conflict<'a>(base: &'a YamlNode, overlay: &'a YamlNode) -> Option<[&'a YamlNode; 2]> {
    let differs = std::mem::discriminant(&base.kind) != std::mem::discriminant(&overlay.kind);
    if differs && !base.is_null() && !overlay.is_null() {
        return Some([base, overlay]);
    }
    overlay.entries().iter().find_map(|entry| conflict(base.get(&entry.key)?, &entry.value))
}

fn is_same_text(a: &YamlNode, b: &YamlNode) -> bool {
    matches!((&a.kind, &b.kind), (YamlKind::Scalar { text: a, .. }, YamlKind::Scalar { text: b, .. }) if a == b)
}
