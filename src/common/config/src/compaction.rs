//! `koios.compact`: compaction, downsampling and retention of the blocks in a shared bucket.
//!
//! Where Thanos has the same setting, the default is the same: blocks are kept for ever, and replaced blocks
//! are deleted after 48 hours. Blocks that Prometheus or Thanos uploaded are not compacted by default,
//! because a Thanos compactor may be working on them.

use crate::koios_section::{at_least_one, positive};
use crate::reader::document::default_by_reading;
use crate::reader::section_reader::Section;

const HOUR_MS: i64 = 3_600_000;

/// `koios.compact`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactSection {
    /// Whether this cluster compacts the shared bucket.
    pub enabled: bool,
    /// Whether blocks that Prometheus or Thanos uploaded are compacted too.
    pub include_thanos_blocks: bool,
    /// Compaction groups that a node works on at the same time.
    pub concurrency: u64,
    /// Memory limit for all compactions of a node together, bytes. A compaction that needs more runs alone.
    pub memory_limit: u64,
    /// Disk limit for all compactions of a node together, bytes. A compaction that needs more runs alone.
    pub disk_limit: u64,
    /// Size of a chunk segment, bytes. A compaction of a shared bucket keeps at most three on disk.
    pub segment_bytes: u64,
    /// Lease duration of a compaction group, milliseconds. If the node does not renew the lease, another node
    /// takes over.
    pub lease_ms: i64,
    /// Minimum age of blocks from Prometheus or Thanos before they are compacted, milliseconds.
    pub consistency_delay_ms: i64,
    /// Time between the deletion mark of a block and its deletion, milliseconds.
    pub delete_delay_ms: i64,
    /// Age at which an incomplete upload is deleted, milliseconds.
    pub partial_upload_delete_delay_ms: i64,
    /// Whether blocks are downsampled to 5m and 1h resolution.
    pub downsampling: bool,
    /// Minimum duration of a block that is downsampled to 5m and to 1h resolution, milliseconds.
    pub downsample_min_block_ms: [i64; 2],
    /// Retention of raw, 5m and 1h blocks, milliseconds. 0 keeps them for ever.
    pub retention_ms: [i64; 3],
    /// Retention of blocks whose external labels match a selector. The first matching selector applies.
    pub retention_overrides: Vec<(String, [i64; 3])>,
    /// External labels that distinguish replicas in blocks from Prometheus or Thanos. Blocks that differ only
    /// in these labels are merged and deduplicated; if the list is empty, they are kept apart.
    pub replica_labels: Vec<String>,
    /// Whether such replicas keep every distinct sample instead of being deduplicated by penalty. Only flags set it.
    pub merges_replicas_exactly: bool,
    /// The only node that compacts. Needed if the object store has no conditional writes.
    pub only_node: Option<String>,
}

default_by_reading!(CompactSection, read);

fn retention(s: &mut Section<'_>) -> [i64; 3] {
    ["retention_raw", "retention_5m", "retention_1h"].map(|name| s.duration(name).unwrap_or(0))
}

pub(crate) fn read(s: &mut Section<'_>) -> CompactSection {
    let retention_ms = retention(s);
    let retention_overrides =
        s.each("retention_overrides", |one| (one.string("selector").unwrap_or_default(), retention(one)));
    CompactSection {
        enabled: s.boolean("enabled").unwrap_or(true),
        include_thanos_blocks: s.flag("include_thanos_blocks"),
        concurrency: at_least_one(s, "concurrency", 1),
        memory_limit: s.size("memory_limit").unwrap_or(512 << 20),
        disk_limit: s.size("disk_limit").unwrap_or(20 << 30),
        segment_bytes: s.size("segment_size").unwrap_or(448 << 20),
        lease_ms: positive(s, "lease", 60_000),
        consistency_delay_ms: s.duration("consistency_delay").unwrap_or(HOUR_MS / 2),
        delete_delay_ms: s.duration("delete_delay").unwrap_or(48 * HOUR_MS),
        partial_upload_delete_delay_ms: positive(s, "partial_upload_delete_delay", 48 * HOUR_MS),
        downsampling: s.boolean("downsampling").unwrap_or(true),
        downsample_min_block_ms: [
            positive(s, "downsample_5m_min_block_duration", 40 * HOUR_MS),
            positive(s, "downsample_1h_min_block_duration", 240 * HOUR_MS),
        ],
        retention_ms,
        retention_overrides,
        replica_labels: s.strings("replica_labels"),
        merges_replicas_exactly: false,
        only_node: s.non_empty("only_node"),
    }
}
