//! The compaction policies that follow from the configuration, for the node's own bucket and for a shared one.

use koios_compact::bucket_plan::{CompactionPolicy, scaled_ranges};
use koios_compact::retention::Retention;
use koios_compact::series_changes::RetentionPlan;
use koios_compact::{DedupMode, level_ranges};
use koios_config::Config;
use koios_model::duration::format_duration;
use koios_model::size::format_size;
use koios_node_storage::StorageError;
use koios_store::served_block::REPLICA_LABEL;
use koios_store::slot_naming::{SlotNaming, ThanosCompactor};

use crate::shared_bucket::scheduler::CompactionConfig;

/// Maximum duration of a compacted block, as in Prometheus.
const BLOCK_MS_MAX: i64 = 31 * 86_400_000;
/// A block spans at most this fraction (1/n) of the retention, so that the retention can be applied.
const RETENTION_PART: i64 = 10;
/// The same if downsampling needs longer blocks.
const RETENTION_PART_LEAST: i64 = 2;

/// The compaction policy for Koios' own blocks.
///
/// # Errors
/// An invalid selector, or settings that contradict each other.
pub fn compaction_policy(config: &Config) -> Result<CompactionPolicy, StorageError> {
    let (storage, c) = (&config.koios.storage, &config.koios.compact);
    let of = |(selector, keep): &(String, [i64; 3])| {
        let set = koios_promql::parse_selector(selector);
        set.map(|set| (set, *keep))
            .map_err(|e| StorageError::context(format!("koios.compact.retention_overrides: {selector}"), e))
    };
    let policy = CompactionPolicy {
        // Samples of all replica slots have the same timestamps, so two replicas can be merged exactly.
        replica_labels: vec![REPLICA_LABEL.to_owned()],
        how: DedupMode::Exact,
        merge_pause_ms: storage.block_range_ms,
        downsample: c.downsampling,
        spans_ms: c.downsample_min_block_ms,
        retention_ms: c.retention_ms,
        retention_of: c.retention_overrides.iter().map(of).collect::<Result<_, _>>()?,
        delete_delay_ms: c.delete_delay_ms,
        ranges_ms: scaled_ranges(storage.block_range_ms),
        ..CompactionPolicy::default()
    };
    policy.validate().map_err(StorageError::other)?;
    Ok(policy)
}

/// Says which work is not done because the settings of compaction contradict each other.
pub fn switched_off(config: &Config, own_bucket: bool) -> Option<String> {
    if !config.koios.compact.enabled {
        return None;
    }
    let why = compaction_policy(config).err()?;
    let what = if own_bucket {
        "downsampling and the retention by resolution are"
    } else {
        "the compaction of a shared bucket is"
    };
    Some(format!("{what} switched off: {why}"))
}

/// The slot label of the blocks of this node. Only Koios reads the bucket of a single node.
pub fn slot_naming(config: &Config, own_bucket: bool) -> SlotNaming {
    let koios = &config.koios;
    let compactor = match (koios.compact.enabled, koios.compact.include_thanos_blocks) {
        _ if own_bucket => return SlotNaming::default(),
        (false, _) => ThanosCompactor::Always,
        (true, false) => ThanosCompactor::IfSeen,
        (true, true) => ThanosCompactor::Never,
    };
    SlotNaming { label: koios.query.slot_label.clone(), compactor }
}

/// The compaction settings for a shared bucket, with the policy `own` for Koios' own blocks.
pub fn shared_config(config: &Config, own: CompactionPolicy) -> CompactionConfig {
    let c = &config.koios.compact;
    let others = c.include_thanos_blocks.then(|| CompactionPolicy {
        replica_labels: c.replica_labels.clone(),
        how: if c.replica_labels.is_empty() || c.merges_replicas_exactly {
            DedupMode::Exact
        } else {
            DedupMode::Penalty
        },
        ranges_ms: CompactionPolicy::default().ranges_ms,
        ..own.clone()
    });
    CompactionConfig {
        own,
        others,
        at_once: c.concurrency as usize,
        selector: None,
        abandoned_ms: c.partial_upload_delete_delay_ms,
    }
}

/// The retention of raw samples as `/api/v1/status/runtimeinfo` shows it, e.g. `15d or 10GiB`. `r` has the limit of size.
pub fn retention_text(plan: &RetentionPlan, r: Retention) -> String {
    let of_other_series = plan.rules_of_tenant(None).last().map(|(_, ms)| ms[0]).filter(|ms| *ms < i64::MAX);
    let mut parts = Vec::from_iter(of_other_series.map(format_duration));
    if r.percentage > 0.0 {
        parts.push(format!("{}%", r.percentage));
    } else if r.bytes > 0 {
        parts.push(format_size(r.bytes));
    }
    parts.extend((!plan.rules.is_empty()).then(|| "by series".to_owned()));
    parts.join(" or ")
}

/// The compaction policy for the node's own blocks. It is the same as for a shared bucket, except that
/// replicas are not merged and block durations follow Prometheus, so that the retention limits them.
pub fn local_policy(config: &Config, retention_ms: i64) -> CompactionPolicy {
    let wanted = match compaction_policy(config) {
        Ok(policy) if config.koios.compact.enabled => policy,
        Ok(_) => CompactionPolicy { downsample: false, ..CompactionPolicy::default() },
        Err(why) => {
            tracing::error!(
                err = %why,
                "blocks of this node are only compacted: downsampling and retention by resolution are off"
            );
            CompactionPolicy { downsample: false, ..CompactionPolicy::default() }
        }
    };
    let ranges_ms = local_ranges(&wanted, config.koios.storage.block_range_ms, retention_ms);
    CompactionPolicy { replica_labels: Vec::new(), index_bytes_max: u64::MAX, ranges_ms, ..wanted }
}

/// The durations of the compaction levels. If raw samples are deleted before downsampled ones, blocks become
/// as long as downsampling needs, if the retention allows it.
fn local_ranges(wanted: &CompactionPolicy, range_ms: i64, retention_ms: i64) -> Vec<i64> {
    let bound =
        |part: i64| if retention_ms == 0 { BLOCK_MS_MAX } else { BLOCK_MS_MAX.min(retention_ms / part) };
    let keeps =
        || std::iter::once(&wanted.retention_ms).chain(wanted.retention_of.iter().map(|(_, keep)| keep));
    let levels = level_ranges(range_ms, bound(RETENTION_PART_LEAST));
    let needed = |n: usize| {
        let goes = wanted.downsample && keeps().any(|keep| keep[n] > 0);
        levels.iter().copied().find(|level| goes && *level >= wanted.spans_ms[n])
    };
    let longest = [0, 1].into_iter().filter_map(needed).fold(bound(RETENTION_PART), i64::max);
    level_ranges(range_ms, longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_directory_is_wanted_what_a_shared_bucket_is() {
        const H: i64 = 3_600_000;
        let policy = |compact: &str, days: i64| {
            let yaml = format!("koios: {{compact: {{{compact}}}}}");
            local_policy(&koios_config::parse(&yaml, "test").unwrap(), days * 24 * H)
        };
        let levels = |hours: &[i64]| hours.iter().map(|h| h * H).collect::<Vec<_>>();
        let usual = policy("", 15);
        assert_eq!((usual.ranges_ms, usual.downsample), (levels(&[2, 6, 18]), true));
        assert_eq!(policy("", 0).ranges_ms, levels(&[2, 6, 18, 54, 162, 486]));
        let coarse = policy("retention_raw: 5d", 15);
        assert_eq!(coarse.ranges_ms, levels(&[2, 6, 18, 54]), "long enough for five minutes");
        assert_eq!(coarse.retention_ms, [120 * H, 0, 0]);
        assert!(coarse.replica_labels.is_empty(), "each replica by itself");
        // Raw samples would be deleted before they are downsampled, so the configuration is rejected.
        let short = policy("retention_raw: 1h", 15);
        assert_eq!((short.retention_ms, short.downsample), ([0; 3], false));
        assert_eq!(policy("enabled: false, retention_raw: 5d", 15).retention_ms, [0; 3]);
    }
}
