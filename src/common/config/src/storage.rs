//! The `storage:` section of Prometheus: out-of-order window, retention, exemplars.

use crate::reader::section_reader::Section;
use crate::reader::yaml::{YamlKind, YamlNode};

/// `storage.tsdb`. Times are milliseconds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TsdbConfig {
    /// Out-of-order time window; `None` if it is not set.
    pub out_of_order_time_window_ms: Option<i64>,
    /// Share of stale series that triggers an early compaction; 0 means never.
    pub stale_series_compaction_threshold: f64,
    /// Whether `chunk_encoding.floats` is `xor2`; `None` if it is not set.
    pub xor2_floats: Option<bool>,
    /// Age at which data is deleted; `None` if it is not set, 0 keeps data for ever.
    pub retention_time_ms: Option<i64>,
    /// Size at which the oldest data is deleted, bytes.
    pub retention_size: Option<u64>,
    /// Percentage of the disk at which the oldest data is deleted.
    pub retention_percentage: Option<f64>,
}

/// The `storage:` section.
#[derive(Clone, Debug, PartialEq)]
pub struct StorageConfig {
    /// `tsdb`
    pub tsdb: TsdbConfig,
    /// Maximum number of exemplars in memory.
    pub max_exemplars: u64,
}

impl Default for StorageConfig {
    fn default() -> Self {
        Self { tsdb: TsdbConfig::default(), max_exemplars: 100_000 }
    }
}

impl StorageConfig {
    pub(crate) fn read(s: &mut Section<'_>) -> Self {
        let tsdb = s.nested("tsdb", tsdb).unwrap_or_default();
        let max_exemplars = s.nested("exemplars", |e| e.integer_or_off("max_exemplars")).flatten();
        Self { tsdb, max_exemplars: max_exemplars.unwrap_or(Self::default().max_exemplars) }
    }
}

fn tsdb(s: &mut Section<'_>) -> TsdbConfig {
    let mut out = TsdbConfig {
        out_of_order_time_window_ms: s.duration("out_of_order_time_window"),
        stale_series_compaction_threshold: s
            .float_in("stale_series_compaction_threshold", 0.0..=1.0)
            .unwrap_or(0.0),
        xor2_floats: s
            .nested("chunk_encoding", |c| c.one_of("floats", &[("xor", false), ("xor2", true)]))
            .flatten(),
        ..TsdbConfig::default()
    };
    s.nested("retention", |r| {
        out.retention_time_ms = r.duration("time");
        out.retention_size = r.size("size");
        out.retention_percentage = r.float_in("percentage", 0.0..=100.0);
    });
    out
}

/// Messages for the retentions without a value below `node`, which is at `path`.
pub(crate) fn empty_retentions(node: &YamlNode, path: &str) -> Vec<String> {
    let is_retention = path.rsplit('.').next().is_some_and(|key| key.starts_with("retention"))
        || path.ends_with("retention.time");
    match &node.kind {
        YamlKind::Map(entries) => {
            let entries =
                entries.iter().filter(|e| !path.is_empty() || ["koios", "storage"].contains(&e.key.as_str()));
            entries
                .flat_map(|e| empty_retentions(&e.value, format!("{path}.{}", e.key).trim_start_matches('.')))
                .collect()
        }
        YamlKind::Seq(items) => items
            .iter()
            .enumerate()
            .flat_map(|(i, item)| empty_retentions(item, &format!("{path}[{i}]")))
            .collect(),
        _ if is_retention && node.is_empty() => {
            vec![format!(
                "`{path}` has no value, so it counts as not set, and an entry for series keeps them for ever. Write one, or remove the key"
            )]
        }
        _ => Vec::new(),
    }
}
