//! The current target list of one source. It has one text form, the JSON of HTTP service discovery, for storage, for peers and for
//! comparison. A peer that has the list before gets only the groups that are new. Pure.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use koios_config::StaticGroup;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

/// A part of the text of a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum ListPiece {
    /// These bytes of the list before.
    Kept(Range<usize>),
    New(String),
}

#[derive(Debug, Default)]
pub(super) struct SourceList {
    text: Arc<str>,
    etag: u64,
    /// The bytes of each group, with the bracket or comma before it.
    groups: Vec<Range<usize>>,
    /// The `etag` of the list before, and this list for a peer that has that.
    changes: (u64, Vec<ListPiece>),
}

impl SourceList {
    /// Takes a new list. Returns whether it differs from the current one.
    pub fn update(&mut self, groups: &[StaticGroup]) -> bool {
        let known = HashMap::<&str, _>::from_iter(
            self.groups.iter().map(|bytes| (&self.text[bytes.clone()], bytes.clone())),
        );
        let (mut text, mut ranges, mut pieces) = (String::new(), Vec::new(), Vec::new());
        for group in groups {
            let separator = if text.is_empty() { '[' } else { ',' };
            let one = format!(
                "{separator}{}",
                json!({ "targets": group.targets, "labels": Value::from_iter(&group.labels) })
            );
            ranges.push(text.len()..text.len() + one.len());
            text += &one;
            match (known.get(one.as_str()), pieces.last_mut()) {
                (Some(bytes), Some(ListPiece::Kept(last))) if last.end == bytes.start => last.end = bytes.end,
                (Some(bytes), _) => pieces.push(ListPiece::Kept(bytes.clone())),
                (None, _) => pieces.push(ListPiece::New(one)),
            }
        }
        let end = if groups.is_empty() { "[]" } else { "]" };
        text += end;
        pieces.push(ListPiece::New(end.to_owned()));
        let is_new = *text != *self.text;
        if is_new {
            let changes = if self.etag == 0 { Default::default() } else { (self.etag, pieces) };
            *self = Self { etag: xxh3_64(text.as_bytes()), text: text.into(), groups: ranges, changes };
        }
        is_new
    }

    /// The list as text; empty before the first list.
    pub fn text(&self) -> &Arc<str> {
        &self.text
    }

    /// Hash of the text; 0 before the first list.
    pub fn etag(&self) -> u64 {
        self.etag
    }

    /// This list for a peer that has the one with this `etag`, if that is the list before.
    pub fn changes_since(&self, etag: u64) -> Option<Vec<ListPiece>> {
        (etag != 0 && self.changes.0 == etag).then(|| self.changes.1.clone())
    }

    /// The text of the list of a peer, from its `changes_since` this one.
    pub fn with_changes(&self, pieces: &[ListPiece]) -> Option<String> {
        let texts = pieces.iter().map(|piece| match piece {
            ListPiece::Kept(bytes) => self.text.get(bytes.clone()),
            ListPiece::New(text) => Some(text.as_str()),
        });
        texts.collect()
    }
}

#[cfg(test)]
mod tests {
    use koios_scrape::file_sd::parse_json;

    use super::*;

    fn groups(numbers: impl IntoIterator<Item = u32>) -> Vec<StaticGroup> {
        let group =
            |number| json!({ "targets": [format!("t{number}:1")], "labels": { "z": "1", "a": "ü\"" } });
        parse_json(&numbers.into_iter().map(group).collect::<Value>().to_string()).unwrap()
    }

    #[test]
    fn an_empty_list_is_an_answer() {
        let mut current = SourceList::default();
        assert!(current.update(&groups([1])) && !current.update(&groups([1])));
        let etag = current.etag();
        assert!(current.update(&[]) && !current.update(&[]));
        assert!(&**current.text() == "[]" && current.etag() != etag);
        assert!(current.update(&groups([1])) && current.etag() == etag);
    }

    #[test]
    fn a_peer_with_the_list_before_gets_what_is_new() {
        let [mut leader, mut peer] = <[SourceList; 2]>::default();
        leader.update(&groups(0..1000));
        assert_eq!(leader.changes_since(peer.etag()), None);
        peer.update(&groups(0..1000));
        for next in [groups((1..500).chain(501..1001)), groups([]), groups([7, 7])] {
            leader.update(&next);
            let sent = serde_json::to_string(&leader.changes_since(peer.etag()).unwrap()).unwrap();
            assert!(sent.len() < 300, "{sent}");
            let received =
                parse_json(&peer.with_changes(&serde_json::from_str::<Vec<_>>(&sent).unwrap()).unwrap())
                    .unwrap();
            assert!(received == next && peer.update(&received) && peer.etag() == leader.etag());
        }
    }
}
