//! Renamed fields of the cluster API. Responses contain both names, so existing scripts still work.
//!
//! Reports between nodes have only the old names. The new names are added here, when a node sends a response
//! to a client.

use actix_web::HttpResponse;
use serde_json::Value;

use crate::codec::response::{ResponseNotes, success};

/// Old name, new name.
const RENAMED: &[(&str, &str)] = &[
    ("ringHash", "membershipHash"),
    ("otherBlocks", "nodesWithDifferentBlocks"),
    ("strip", "timeline"),
    ("weak", "problems"),
    ("agrees", "agreesOnMembership"),
    ("sole", "singleCopyRanges"),
    ("zone_sole", "singleZoneRanges"),
    ("holes", "lostRanges"),
    ("lost_alone", "unrecoverableRanges"),
    ("uncovered", "unscrapedSlots"),
    ("double", "duplicateSlots"),
    ("standsStill", "assignmentsFrozen"),
    ("own", "localData"),
    ("rank", "candidates"),
    ("jobs", "compactions"),
    ("about", "externalLabels"),
    ("leader", "leaseHolder"),
    ("term", "leaseNumber"),
    ("waits", "waitingReason"),
];

/// Objects with arbitrary keys, e.g. labels. Their keys are not renamed.
const FREE: [&str; 2] = ["labels", "slotsByNode"];

/// Creates a response that has both names of each renamed field.
pub fn answer(mut data: Value, notes: ResponseNotes) -> HttpResponse {
    add_new_names(&mut data);
    success(&data.to_string(), notes)
}

pub(super) fn add_new_names(value: &mut Value) {
    match value {
        Value::Array(list) => list.iter_mut().for_each(add_new_names),
        Value::Object(fields) => {
            let named = fields.iter_mut().filter(|(name, _)| !FREE.contains(&name.as_str()));
            named.for_each(|(_, value)| add_new_names(value));
            for (old, new) in RENAMED {
                if let Some(value) = fields.get(*old).cloned() {
                    fields.insert((*new).to_owned(), value);
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn renamed_fields_have_both_names() {
        let mut data = json!({ "jobs": [{ "leader": "a", "group": "g" }], "labels": { "own": "x" } });
        add_new_names(&mut data);
        let one = json!({ "leader": "a", "group": "g", "leaseHolder": "a" });
        assert_eq!(data, json!({ "jobs": [one], "labels": { "own": "x" }, "compactions": [one] }));
    }
}
