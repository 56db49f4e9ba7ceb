//! `koios.compact`: compaction, downsampling and retention of the blocks in a shared bucket.
//!
//! Where Thanos has the same setting, the default is the same: blocks are kept for ever, and replaced blocks
//! are deleted after 48 hours. Blocks that Prometheus or Thanos uploaded are not compacted by default,
//! because a Thanos compactor may be working on them.

use koios_model::duration::format_duration;
use serde_json::{Value, json};

use crate::error::ConfigErrors;
use crate::koios_section::{at_least_one, positive};
use crate::reader::document::default_by_reading;
use crate::reader::section_reader::{Ctx, Section, items};

const HOUR_MS: i64 = 3_600_000;
const RETENTION_KEYS: [&str; 3] = ["retention_raw", "retention_5m", "retention_1h"];

/// An entry of `retention_by_series`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeriesRetentionConfig {
    /// A series selector. It may match everything.
    pub selector: String,
    /// The only tenant to which it applies.
    pub tenant: Option<String>,
    /// Retention of raw, 5m and 1h samples, milliseconds. 0 keeps them for ever.
    pub retention_ms: [i64; 3],
}

impl SeriesRetentionConfig {
    /// Its keys, as a file has them.
    pub fn to_value(&self) -> Value {
        let mut value = json!({ "selector": self.selector });
        self.tenant.iter().for_each(|tenant| value["tenant"] = json!(tenant));
        let is_uniform = self.retention_ms == [self.retention_ms[0]; 3];
        let keys = if is_uniform { &["retention"][..] } else { &RETENTION_KEYS };
        keys.iter().zip(self.retention_ms).for_each(|(key, ms)| value[key] = json!(format_duration(ms)));
        value
    }
}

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
    /// Retention of the series that match a selector. The first matching entry applies.
    pub retention_by_series: Vec<SeriesRetentionConfig>,
    /// How long a change of these entries can be taken back, milliseconds.
    pub retention_grace_ms: i64,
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
    RETENTION_KEYS.map(|name| s.duration(name).unwrap_or(0))
}

fn series_retention(s: &mut Section<'_>) -> SeriesRetentionConfig {
    let selector = s.non_empty("selector").unwrap_or_else(|| {
        s.missing("selector", "write e.g. `'{env=\"dev\"}'`, or `'{}'` for all series");
        String::new()
    });
    if !s.has("retention") && !RETENTION_KEYS.iter().any(|key| s.has(key)) {
        s.missing("retention", "write e.g. `30d`, or `0` to keep the series for ever");
    }
    let all = s.duration("retention").unwrap_or(0);
    let retention_ms = RETENTION_KEYS.map(|key| s.duration(key).unwrap_or(all));
    if !retention_ms.is_sorted_by_key(|ms| if *ms == 0 { i64::MAX } else { *ms }) {
        let cause = "this entry keeps downsampled samples for a shorter time than finer ones";
        s.invalid(
            1201,
            "selector",
            cause,
            "set `retention` to the longest time, and `retention_raw` to a shorter one",
        );
    }
    SeriesRetentionConfig { selector, tenant: s.non_empty("tenant"), retention_ms }
}

/// Reads a document that is only a list of sections.
fn parse_list<T>(text: &str, name: &str, read: fn(&mut Section<'_>) -> T) -> Result<Vec<T>, ConfigErrors> {
    let ctx = Ctx::new(name, text);
    let root = ctx.parse();
    let list = items(&ctx, &root, "this must be a list", "start each entry with `- `");
    let all = list
        .iter()
        .enumerate()
        .map(|(i, node)| Section::open(&ctx, node, format!("[{i}]")).read(read))
        .collect();
    ctx.finish().map(|_| all)
}

/// Reads a list like `retention_by_series`. `name` is that of its origin.
///
/// # Errors
/// All mistakes, in file order.
pub fn parse_series_retention(text: &str, name: &str) -> Result<Vec<SeriesRetentionConfig>, ConfigErrors> {
    parse_list(text, name, series_retention)
}

/// An entry of Thanos' `--rewrite.to-delete-config`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ThanosDeletion {
    /// A series selector.
    pub matchers: String,
    /// Inclusive ranges, milliseconds. None stands for all times.
    pub intervals: Vec<(i64, i64)>,
}

/// Reads a list of such entries. `name` is that of its origin.
///
/// # Errors
/// All mistakes, in file order.
pub fn parse_thanos_deletions(text: &str, name: &str) -> Result<Vec<ThanosDeletion>, ConfigErrors> {
    parse_list(text, name, |s| {
        s.string("request_id");
        let time = |text: &str| {
            text.parse::<i64>().map_err(|e| (e.to_string(), "write Unix milliseconds".to_owned()))
        };
        let intervals = s.each("intervals", |one| {
            ["mint", "maxt"].map(|key| one.parsed(key, 1201, time).unwrap_or(0)).into()
        });
        let matchers = s.non_empty("matchers").unwrap_or_else(|| {
            s.missing("matchers", "write a series selector");
            String::new()
        });
        ThanosDeletion { matchers, intervals }
    })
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
        retention_by_series: s.each("retention_by_series", series_retention),
        retention_grace_ms: s.duration("retention_grace_period").unwrap_or(24 * HOUR_MS),
        replica_labels: s.strings("replica_labels"),
        merges_replicas_exactly: false,
        only_node: s.non_empty("only_node"),
    }
}
