//! The node's own bucket: retention, compaction policy, and the actor that compacts and cleans it up.
//!
//! This is only `<storage.path>/bucket`, the bucket of a node without an object store. `shared_bucket`
//! handles a configured object store, because other nodes may use it too.

use std::sync::Arc;
use std::time::Duration;

use koios_actors::actix_ext::Mailbox;
use koios_actors::compaction::{LocalBucket, LocalBucketSetup, LocalCompactor, local_compactor};
use koios_compact::bucket_plan::CompactionPolicy;
use koios_compact::disk_usage::dir_bytes;
use koios_compact::level_ranges;
use koios_compact::retention::Retention;
use koios_config::Config;
use koios_model::duration::{format_duration, parse_duration};
use koios_model::size::{format_size, parse_size};

use crate::cli::RunArgs;
use crate::components::BlockComponents;
use crate::settings::Settings;
use crate::shared_bucket::compaction_policy;

/// Maximum duration of a compacted block, as in Prometheus.
const BLOCK_MS_MAX: i64 = 31 * 86_400_000;
/// A block spans at most this fraction (1/n) of the retention, so that the retention can be applied.
const RETENTION_PART: i64 = 10;
/// The same if downsampling needs longer blocks.
const RETENTION_PART_LEAST: i64 = 2;
/// Blocks are kept this much longer than the longest query, for clock differences and responses in transit.
/// At most the duration of a block.
const KEEP_MARGIN: Duration = Duration::from_secs(30);

/// The retention from flags and configuration file. As in Prometheus 3, `storage.tsdb.retention` in the file replaces the
/// flags, also those that it does not set. Then come the flags, `koios.storage.retention` and 15 days. If only a size is
/// set, there is no limit of time.
///
/// # Errors
/// An error message for the terminal.
pub fn retention(args: &RunArgs, config: &Config) -> Result<Retention, String> {
    let file = &config.storage.tsdb;
    if file.retention_time_ms.is_some()
        || file.retention_size.is_some()
        || file.retention_percentage.is_some()
    {
        return Ok(Retention {
            time_ms: file.retention_time_ms.unwrap_or(0),
            bytes: file.retention_size.unwrap_or(0),
            percentage: file.retention_percentage.unwrap_or(0.0),
        });
    }
    let bytes = match &args.retention_size {
        Some(text) => parse_size(text)
            .map_err(|e| format!("--storage.tsdb.retention.size: {e}. Write a size like 512MB"))?,
        None => 0,
    };
    let time_ms = match &args.retention_time {
        Some(text) => parse_duration(text)
            .map_err(|e| format!("--storage.tsdb.retention.time: {e}. Write a duration like 15d"))?,
        None => {
            let own = config.koios.storage.retention_ms;
            let default = Config::default().koios.storage.retention_ms;
            if own == default && bytes > 0 { 0 } else { own }
        }
    };
    Ok(Retention { time_ms, bytes, percentage: 0.0 })
}

/// The retention as `/api/v1/status/runtimeinfo` shows it, e.g. `15d or 10GiB`.
pub fn retention_text(r: &Retention) -> String {
    let mut parts = Vec::new();
    if r.time_ms > 0 {
        parts.push(format_duration(r.time_ms));
    }
    if r.percentage > 0.0 {
        parts.push(format!("{}%", r.percentage));
    } else if r.bytes > 0 {
        parts.push(format_size(r.bytes));
    }
    parts.join(" or ")
}

/// The compaction policy for the node's own blocks. It is the same as for a shared bucket, except that
/// replicas are not merged and block durations follow Prometheus, so that the retention limits them.
fn local_policy(config: &Config, retention_ms: i64) -> CompactionPolicy {
    let wanted = match compaction_policy(config) {
        Ok(policy) if config.koios.compact.enabled => policy,
        Ok(_) => CompactionPolicy { downsample: false, ..CompactionPolicy::default() },
        Err(why) => {
            tracing::error!(
                err = why,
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

impl BlockComponents {
    /// Starts the compactor if the bucket belongs to this node alone.
    pub fn open_compactor(&self, settings: &Settings) {
        let Some(root) = self.bucket.local_root().filter(|_| settings.own_bucket) else { return };
        let logs = settings.args.storage_path.join("head");
        let range_ms = settings.config.koios.storage.block_range_ms;
        let block = Duration::from_millis(range_ms.max(0) as u64);
        let local = LocalBucket::new(LocalBucketSetup {
            bucket: self.bucket.clone(),
            root: root.to_path_buf(),
            catalogue: self.catalogue.clone(),
            block_pool: self.block_pool.clone(),
            pool: self.runtime.pool.clone(),
            clock: self.runtime.clock.clone(),
            memory: self.runtime.memory.clone(),
            policy: CompactionPolicy {
                tenant_retention: settings.tenant_retention(),
                ..local_policy(&settings.config, settings.retention.time_ms)
            },
            retention: self.retention.clone(),
            other_bytes: Arc::new(move || dir_bytes(&logs)),
            keep: Duration::from_millis(settings.query_timeout_ms) + KEEP_MARGIN.min(block),
        });
        let mailbox: Mailbox<LocalCompactor> = Mailbox::new("compactor", local_compactor::BOUND);
        let (blocks, net) = (local.clone(), self.runtime.net.clone());
        self.runtime.start_actor(&mailbox, "background", move |exit_guard| {
            LocalCompactor::new(blocks.clone(), net.clone(), exit_guard)
        });
        // This runs only once, so the cell is always empty here.
        let _ = self.compactor.set((mailbox, local));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser as _;

    fn read(flags: &[&str], yaml: &str) -> Result<String, String> {
        let args = crate::cli::Cli::parse_from([&["koios"], flags].concat()).run;
        let config = koios_config::parse(yaml, "test").map_err(|e| e.to_string())?;
        retention(&args, &config).map(|r| retention_text(&r))
    }

    #[test]
    fn file_before_flag_before_default() {
        let file = "storage: {tsdb: {retention: {time: 30d, size: 100GB}}}";
        let share = "storage: {tsdb: {retention: {size: 1GB, percentage: 80}}}";
        for (flags, yaml, want) in [
            (&[][..], "", "15d"),
            (&[], "koios: {storage: {retention: 3d}}", "3d"),
            (&[], file, "30d or 100GiB"),
            (&["--storage.tsdb.retention.time=2h"], file, "30d or 100GiB"),
            (&["--storage.tsdb.retention.time=2h"], "storage: {tsdb: {retention: {size: 1GB}}}", "1GiB"),
            (&["--storage.tsdb.retention.time=0s", "--storage.tsdb.retention.size=0"], "", ""),
            (&["--storage.tsdb.retention.size=512MB"], "", "512MiB"),
            (&[], share, "80%"),
            (&["--storage.tsdb.retention.size=512MB"], share, "80%"),
            (&["--storage.tsdb.retention.size=512MB"], "koios: {storage: {retention: 3d}}", "3d or 512MiB"),
        ] {
            assert_eq!(read(flags, yaml).as_deref(), Ok(want), "{flags:?} {yaml}");
        }
        for flag in ["--storage.tsdb.retention.time=soon", "--storage.tsdb.retention.size=10"] {
            assert!(read(&[flag], "").unwrap_err().contains("Write a"));
        }
    }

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
