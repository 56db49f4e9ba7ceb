//! Adds this node's flags to the settings of the cluster, and gives it the values that it follows.

use koios_cluster_config::NodeSettings;
use koios_config::Config;
use koios_config::cluster_settings::{REPLICA_LABELS, RETENTION};
use koios_model::SystemClock;

use super::cli::RunArgs;

/// # Errors
/// An invalid flag, or a file of limits that cannot be read.
pub fn open(args: &RunArgs, config: &mut Config) -> Result<NodeSettings, String> {
    config.set_tenant_limits(args.tenants.limit_files().read().map_err(|e| e.to_string())?);
    koios_bucket_compaction::retention_list::check_selectors(config).map_err(|e| e.to_string())?;
    let mut own = config.clone();
    if args.retention_time.is_some() || args.retention_size.is_some() {
        let (retention, tsdb) = (super::storage::retention(args, config)?, &mut own.storage.tsdb);
        (tsdb.retention_time_ms, tsdb.retention_size) = (Some(retention.time_ms), Some(retention.bytes));
        own.own_settings.insert(RETENTION);
    }
    if !args.query_replica_label.is_empty() {
        own.koios.query.replica_labels.clone_from(&args.query_replica_label);
        own.own_settings.insert(REPLICA_LABELS);
    }
    let file = args.objstore_config_file.as_ref().or(config.koios.storage.objstore_config_file.as_ref());
    if file.is_some() || args.objstore_config.is_some() {
        // It has no effect on a shared bucket.
        own.local_settings.insert(RETENTION);
    }
    let settings = NodeSettings::open(own, &args.storage_path, SystemClock::shared().now_ms());
    settings.apply_followed(config);
    Ok(settings)
}
