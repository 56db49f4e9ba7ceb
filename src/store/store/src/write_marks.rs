//! Writes the marks of blocks: Thanos' marks, version 1, so that Koios and Thanos both obey them.
//!
//! Owns the JSON format of Thanos' three marks, and of one that Thanos does not know (`hold`). A deletion mark from
//! Koios also names the blocks that replace the marked one (`replaced_by`), which Thanos ignores. Before a block is
//! deleted, those blocks are looked up again. A mark without replacements is an order to delete the data.
//! `block_visibility` reads marks to decide which blocks are visible.

use koios_model::BlockId;
use koios_objstore::{Bucket, ObjstoreError};
use serde_json::{Value, json};

use crate::block_visibility::{DELETION_MARK, HOLD_MARK, NO_COMPACT_MARK, NO_DOWNSAMPLE_MARK};

const REPLACED_BY: &str = "replaced_by";
/// The reason in the mark of a block that could not be merged or downsampled. It is that of Thanos.
pub const UNREADABLE_REASON: &str = "block-unreadable";

/// A kind of mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockMark {
    /// The block will be deleted.
    Deletion,
    /// The block is not compacted.
    NoCompact,
    /// The block is not downsampled.
    NoDownsample,
    /// The block is neither merged nor deleted, whatever other marks say. Only Koios knows this mark.
    Hold,
}

/// Content of a mark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MarkDetails<'a> {
    /// Text for users.
    pub details: &'a str,
    /// Reason in Thanos' terms; a deletion mark has none.
    pub reason: &'a str,
    /// Blocks that contain all samples of the marked one; empty when the samples must be deleted.
    pub replaced_by: &'a [BlockId],
}

impl BlockMark {
    /// File name within the block.
    pub fn file_name(self) -> &'static str {
        match self {
            BlockMark::Deletion => DELETION_MARK,
            BlockMark::NoCompact => NO_COMPACT_MARK,
            BlockMark::NoDownsample => NO_DOWNSAMPLE_MARK,
            BlockMark::Hold => HOLD_MARK,
        }
    }

    /// Path of the mark in the bucket.
    pub fn path(self, id: BlockId) -> String {
        format!("{id}/{}", self.file_name())
    }

    /// Content of the file; `seconds` is the time of the mark since the epoch.
    pub fn encode(self, id: BlockId, details: &MarkDetails<'_>, seconds: i64) -> Vec<u8> {
        let mut mark = json!({"id": id.to_string(), "version": 1, "details": details.details});
        match self {
            BlockMark::Deletion => {
                mark["deletion_time"] = seconds.into();
                if !details.replaced_by.is_empty() {
                    mark[REPLACED_BY] = details.replaced_by.iter().map(ToString::to_string).collect();
                }
            }
            BlockMark::NoCompact => mark["no_compact_time"] = seconds.into(),
            BlockMark::NoDownsample => mark["no_downsample_time"] = seconds.into(),
            BlockMark::Hold => mark["hold_time"] = seconds.into(),
        }
        if self != BlockMark::Deletion {
            mark["reason"] = details.reason.into();
        }
        mark.to_string().into_bytes()
    }
}

/// Whether a deletion mark demands that the samples are deleted, even if other blocks contain them: it names no
/// replacement. A mark that cannot be read demands nothing.
pub fn requests_data_removal(bytes: &[u8]) -> bool {
    let mark: Value = serde_json::from_slice(bytes).unwrap_or_default();
    mark.is_object() && mark[REPLACED_BY].as_array().is_none_or(Vec::is_empty)
}

/// Whether a mark has `UNREADABLE_REASON`, or is unreadable itself.
pub fn is_set_by_failure(bytes: &[u8]) -> bool {
    serde_json::from_slice::<Value>(bytes).ok().is_none_or(|mark| mark["reason"] == UNREADABLE_REASON)
}

/// Writes a mark and replaces an existing one.
///
/// # Errors
/// Those of the bucket.
pub async fn put_mark(
    bucket: &Bucket,
    mark: BlockMark,
    id: BlockId,
    details: &MarkDetails<'_>,
    now_ms: i64,
) -> Result<(), ObjstoreError> {
    bucket.put(&mark.path(id), mark.encode(id, details, now_ms / 1000)).await
}

/// Whether a block whose `meta.json` cannot be read is no longer wanted. Nothing misses it then.
pub async fn is_given_up(bucket: &Bucket, id: BlockId) -> bool {
    bucket.get(&BlockMark::Deletion.path(id)).await.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::block_visibility::deletion_mark_time;

    #[test]
    fn marks_are_as_thanos_writes_them() {
        let id = BlockId::from_parts(7, 7);
        let text = |m: BlockMark, w: &MarkDetails<'_>| String::from_utf8(m.encode(id, w, 5)).unwrap();
        let details = MarkDetails { details: "by hand", reason: "manual", replaced_by: &[] };
        assert_eq!(
            text(BlockMark::Deletion, &details),
            format!(r#"{{"id":"{id}","version":1,"details":"by hand","deletion_time":5}}"#)
        );
        assert_eq!(
            text(BlockMark::NoCompact, &details),
            format!(
                r#"{{"id":"{id}","version":1,"details":"by hand","no_compact_time":5,"reason":"manual"}}"#
            )
        );
        assert!(
            text(BlockMark::NoDownsample, &details).contains(r#""no_downsample_time":5,"reason":"manual""#)
        );
        let replaced = BlockMark::Deletion.encode(id, &MarkDetails { replaced_by: &[id], ..details }, 5);
        assert_eq!(deletion_mark_time(&replaced).unwrap(), 5000);
        assert!(
            !requests_data_removal(&replaced)
                && requests_data_removal(text(BlockMark::Deletion, &details).as_bytes())
                && !requests_data_removal(b"{half")
        );
    }
}
