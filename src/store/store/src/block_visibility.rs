//! Decides which blocks of a bucket are visible to queries.
//!
//! Owns Thanos' two delays for readers. A block that is marked for deletion (`deletion-mark.json`) stays visible until
//! other components had time to find its replacement, and becomes invisible well before its files are deleted. A block
//! that another producer has just uploaded may stay invisible until all of its files can be read everywhere. Compacted
//! blocks replace existing ones and are visible at once. So are blocks that Koios itself uploaded, because their
//! samples are no longer in any head. Pure.

use koios_block::BlockMeta;
use koios_model::timestamp::parse_time;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::StoreError;

/// File name of the mark of a block that will be deleted.
pub const DELETION_MARK: &str = "deletion-mark.json";
/// File name of the mark of a block that must not be compacted.
pub const NO_COMPACT_MARK: &str = "no-compact-mark.json";
/// File name of the mark of a block that must not be downsampled.
pub const NO_DOWNSAMPLE_MARK: &str = "no-downsample-mark.json";
/// File name of the mark of a block that must be neither merged nor deleted. Thanos does not know this mark.
pub const HOLD_MARK: &str = "hold-mark.json";
/// File name of a block's tombstones.
pub const TOMBSTONES: &str = "tombstones";
/// Size of a tombstones file without tombstones, in bytes.
const NO_TOMBSTONES_BYTES: u64 = 9;
/// File names of the marks, of the tombstones, and of the file without which a block does not exist.
pub(crate) const MARKS: [&str; 5] =
    [DELETION_MARK, NO_COMPACT_MARK, NO_DOWNSAMPLE_MARK, TOMBSTONES, koios_block::meta::META_FILE];

/// Whether a tombstones file of this size contains tombstones.
pub fn has_tombstones(bytes: u64) -> bool {
    bytes > NO_TOMBSTONES_BYTES
}

/// The marks of a block.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BlockMarks {
    /// When it was marked for deletion, wall-clock milliseconds.
    pub deletion_ms: Option<i64>,
    /// Reason why it must not be compacted.
    pub no_compact: Option<String>,
    /// Reason why it must not be downsampled.
    pub no_downsample: Option<String>,
    /// When series were last deleted in it, wall-clock milliseconds.
    pub deletions_ms: Option<i64>,
}

/// The reason from a mark's JSON. The mark counts even if it gives no valid reason.
pub(crate) fn mark_reason(bytes: &[u8]) -> String {
    let mark: Value = serde_json::from_slice(bytes).unwrap_or_default();
    let texts = ["reason", "details"].into_iter().filter_map(|f| mark[f].as_str()).filter(|t| !t.is_empty());
    let why: String = texts.collect::<Vec<_>>().join(": ").chars().take(WHY_CHARS_MAX).collect();
    if why.is_empty() { "no reason given".to_owned() } else { why }
}

/// Maximum number of characters kept of a mark's reason.
const WHY_CHARS_MAX: usize = 500;

/// Producers of blocks that replace others, as in `meta.json`.
const REPLACING: [&str; 3] = ["compactor", "compactor.repair", "bucket.repair"];

/// How long blocks stay visible or invisible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VisibilityDelays {
    /// How long a block that is marked for deletion stays visible, milliseconds.
    pub ignore_deletion_marks_ms: i64,
    /// How long a block that another producer uploaded stays invisible, milliseconds.
    pub consistency_delay_ms: i64,
}

impl Default for VisibilityDelays {
    fn default() -> Self {
        Self { ignore_deletion_marks_ms: 86_400_000, consistency_delay_ms: 0 }
    }
}

impl VisibilityDelays {
    /// Whether a block is visible at `now_ms`; `marked_ms` is when it was marked for deletion.
    pub fn is_visible(&self, meta: &BlockMeta, marked_ms: Option<i64>, now_ms: i64) -> bool {
        let over = marked_ms.is_some_and(|t| now_ms.saturating_sub(t) > self.ignore_deletion_marks_ms);
        let source = meta.thanos.as_ref().map_or("", |t| t.source.as_str());
        let may_wait = self.consistency_delay_ms > 0 && meta.is_foreign() && !REPLACING.contains(&source);
        let waits = may_wait && now_ms.saturating_sub(uploaded_ms(meta)) < self.consistency_delay_ms;
        !over && !waits
    }
}

/// When a block was uploaded: the time in its `meta.json`, else the time in its id.
fn uploaded_ms(meta: &BlockMeta) -> i64 {
    let written = meta.thanos.as_ref().and_then(|t| t.other.get("upload_time")).and_then(Value::as_str);
    written
        .and_then(parse_time)
        .unwrap_or_else(|| i64::try_from(meta.ulid.timestamp_ms()).unwrap_or(i64::MAX))
}

/// When a block was marked for deletion, wall-clock milliseconds, from the mark's JSON.
///
/// # Errors
/// `Mark` when it is not a mark of version 1.
pub fn deletion_mark_time(bytes: &[u8]) -> Result<i64, StoreError> {
    let bad = |why: &str| StoreError::Mark(why.to_owned());
    let mark: Value = serde_json::from_slice(bytes).map_err(|e| StoreError::Mark(e.to_string()))?;
    match (mark["version"].as_i64(), mark["deletion_time"].as_i64()) {
        (Some(1), Some(seconds)) => Ok(seconds.saturating_mul(1000)),
        (Some(1), None) => Err(bad("no deletion_time")),
        _ => Err(bad(&format!("version {}, only 1 is known", mark["version"]))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meta(source: &str, uploaded: &str) -> BlockMeta {
        let mut meta = crate::testing::meta(1_000_000, (0, 1), source, &[("a", "b")]);
        meta.thanos.as_mut().unwrap().other.insert("upload_time".to_owned(), uploaded.into());
        meta
    }

    #[test]
    fn marked_blocks_are_read_for_a_day() {
        let v = VisibilityDelays::default();
        let m = meta("compactor", "");
        assert!(v.is_visible(&m, None, 0));
        assert_eq!([86_400_000, 86_400_001].map(|now| v.is_visible(&m, Some(0), now)), [true, false]);
    }

    #[test]
    fn only_what_others_uploaded_waits() {
        let v = VisibilityDelays { consistency_delay_ms: 60_000, ..VisibilityDelays::default() };
        let at = "1970-01-01T00:01:00Z";
        let is_visible = |source, uploaded, now| v.is_visible(&meta(source, uploaded), None, now);
        assert!(!is_visible("sidecar", at, 119_999) && is_visible("sidecar", at, 120_000));
        assert!(is_visible("compactor", at, 60_000) && is_visible("koios", at, 60_000));
        assert!(!is_visible("sidecar", "", 1_000_000) && is_visible("sidecar", "", 1_060_000), "by its id");
    }

    #[test]
    fn a_mark_that_leaves_a_block_alone_needs_no_reason() {
        let mark = br#"{"id":"x","version":1,"details":"by hand","no_compact_time":5,"reason":"manual"}"#;
        assert_eq!(mark_reason(mark), "manual: by hand");
        for mark in [&b"{half"[..], b"{}", b"[]"] {
            assert_eq!(mark_reason(mark), "no reason given");
        }
    }

    #[test]
    fn marks_are_read_or_refused() {
        assert_eq!(
            deletion_mark_time(br#"{"id":"x","version":1,"details":"d","deletion_time":5}"#).unwrap(),
            5000
        );
        for bad in ["", "{}", r#"{"version":1}"#, r#"{"version":2,"deletion_time":5}"#] {
            assert!(deletion_mark_time(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}
