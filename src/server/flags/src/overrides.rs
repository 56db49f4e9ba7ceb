//! Flags of Thanos that replace fields of the configuration.
//!
//! They apply also over a configuration from the cluster. Other nodes get only those that are settings of the cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use koios_config::Config;
use koios_config::cluster_settings::{
    COMPACTION, EXEMPLAR_LIMIT, OUT_OF_ORDER_WINDOW, RETENTION_BY_RESOLUTION, SLOT_LABEL,
};
use koios_model::duration::parse_duration;
use koios_model::labels::is_legacy_label_name;
use koios_model::{Labels, read_text};

use crate::FlagError;

/// Flags that replace fields of the configuration.
#[derive(Args, Clone, Debug, Default)]
pub struct ConfigOverrides {
    /// An external label, in addition to global.external_labels. Repeatable.
    #[arg(long = "label", value_name = "NAME=VALUE", value_parser = parse_label)]
    more_labels: Vec<(String, String)>,
    /// Replaces storage.tsdb.out_of_order_time_window.
    #[arg(long = "tsdb.out-of-order.time-window", value_name = "DURATION", value_parser = parse_duration)]
    out_of_order_window_ms: Option<i64>,
    /// Replaces storage.exemplars.max_exemplars.
    #[arg(long = "tsdb.max-exemplars", value_name = "N")]
    max_exemplars: Option<i64>,
    /// Replaces global.rule_query_offset.
    #[arg(long = "rule-query-offset", value_name = "DURATION", value_parser = parse_duration)]
    rule_query_offset_ms: Option<i64>,
    /// File whose section remote_write replaces that of the configuration.
    #[arg(long = "remote-write.config-file", value_name = "FILE")]
    remote_write_file: Option<PathBuf>,
    /// The same as YAML text instead of a file.
    #[arg(long = "remote-write.config", value_name = "YAML", conflicts_with = "remote_write_file")]
    remote_write_yaml: Option<String>,
    /// Work as the compactor of Thanos does: on the blocks of all producers that --selector.relabel-config, --min-time and
    /// --max-time choose, and also in a store without conditional writes, where no other compactor may then run.
    #[arg(long = "compact.all-blocks")]
    pub compacts_all_blocks: bool,
    /// Leave the shared bucket to another compactor, as with koios.compact.enabled: false.
    #[arg(long = "compact.disable", conflicts_with = "compacts_all_blocks")]
    compaction_is_off: bool,
    /// Replaces koios.compact.concurrency.
    #[arg(long = "compact.concurrency", value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    compact_concurrency: Option<u64>,
    /// Replaces koios.compact.consistency_delay.
    #[arg(long = "compact.consistency-delay", value_name = "DURATION", value_parser = parse_duration)]
    compact_delay_ms: Option<i64>,
    /// Replaces koios.compact.delete_delay.
    #[arg(long = "delete-delay", value_name = "DURATION", value_parser = parse_duration)]
    delete_delay_ms: Option<i64>,
    /// Replaces koios.compact.retention_raw.
    #[arg(long = "retention.resolution-raw", value_name = "DURATION", value_parser = parse_duration)]
    retention_raw_ms: Option<i64>,
    /// Replaces koios.compact.retention_5m.
    #[arg(long = "retention.resolution-5m", value_name = "DURATION", value_parser = parse_duration)]
    retention_5m_ms: Option<i64>,
    /// Replaces koios.compact.retention_1h.
    #[arg(long = "retention.resolution-1h", value_name = "DURATION", value_parser = parse_duration)]
    retention_1h_ms: Option<i64>,
    /// Make no downsampled blocks.
    #[arg(long = "downsampling.disable")]
    downsampling_is_off: bool,
    /// Replaces koios.compact.replica_labels. Every distinct sample of the replicas is kept, unless --deduplication.func
    /// is set. Repeatable.
    #[arg(long = "deduplication.replica-label", value_name = "LABEL", value_delimiter = ',')]
    deduplicated_labels: Vec<String>,
    /// Deduplicate these replicas by penalty, because they were scraped at different times.
    #[arg(long = "deduplication.func", value_name = "NAME", value_parser = ["penalty"], requires = "deduplicated_labels")]
    deduplication: Option<String>,
}

/// Reads `name="value"`, as Thanos takes a label, or the same without quotes.
///
/// # Errors
/// The correct form.
pub fn parse_label(text: &str) -> Result<(String, String), &'static str> {
    let form = "write name=\"value\", with letters, digits and _ in the name";
    let (name, value) = text.split_once('=').filter(|(name, _)| is_legacy_label_name(name)).ok_or(form)?;
    let value = if value.starts_with('"') {
        serde_json::from_str(value).map_err(|_| form)?
    } else {
        value.to_owned()
    };
    Ok((name.to_owned(), value))
}

impl ConfigOverrides {
    /// Changes `config`. Reads the file of `--remote-write.config-file`.
    ///
    /// # Errors
    /// The flag, the cause and the fix.
    pub fn apply(&self, config: &mut Config) -> Result<(), FlagError> {
        self.apply_labels(config);
        self.apply_compaction(config);
        self.mark_settings(config);
        let storage = &mut config.storage;
        storage.tsdb.out_of_order_time_window_ms =
            self.out_of_order_window_ms.or(storage.tsdb.out_of_order_time_window_ms);
        storage.max_exemplars = self.max_exemplars.map_or(storage.max_exemplars, |n| n.max(0).unsigned_abs());
        config.global.rule_query_offset_ms =
            self.rule_query_offset_ms.unwrap_or(config.global.rule_query_offset_ms);
        let (name, text) = match (&self.remote_write_file, &self.remote_write_yaml) {
            (Some(file), _) => {
                (file.to_string_lossy(), read_text(file).map_err(|e| FlagError::Unreadable(file.clone(), e))?)
            }
            (None, Some(text)) => ("--remote-write.config".into(), text.clone()),
            (None, None) => return Ok(()),
        };
        config.remote_write = koios_config::parse(&text, &name)?.remote_write;
        Ok(())
    }

    /// A label of the flags that tells replicas apart also becomes the slot label. Otherwise Thanos would see a further
    /// label on the series and blocks of this node, which its Querier does not know as a replica label.
    fn apply_labels(&self, config: &mut Config) {
        let given = self.more_labels.iter().map(|(name, value)| (&**name, &**value));
        let all = BTreeMap::from_iter(config.global.external_labels.iter().chain(given));
        let slot_label = &mut config.koios.query.slot_label;
        if *slot_label == Config::default().koios.query.slot_label
            && !all.contains_key(&**slot_label)
            && let Some((name, _)) = self.more_labels.iter().find(|(name, _)| name.ends_with("replica"))
        {
            slot_label.clone_from(name);
            config.local_settings.insert(SLOT_LABEL);
        }
        config.global.external_labels = Labels::from_pairs(all);
    }

    /// Notes the settings of the cluster that the flags give a value.
    fn mark_settings(&self, config: &mut Config) {
        let retention = self.retention_raw_ms.or(self.retention_5m_ms).or(self.retention_1h_ms);
        let given = [
            (OUT_OF_ORDER_WINDOW, self.out_of_order_window_ms.is_some()),
            (EXEMPLAR_LIMIT, self.max_exemplars.is_some()),
            (RETENTION_BY_RESOLUTION, retention.is_some() || self.downsampling_is_off),
        ];
        config.own_settings.extend(given.into_iter().filter(|(_, is_given)| *is_given).map(|(name, _)| name));
        if self.compacts_all_blocks || self.compaction_is_off || !self.deduplicated_labels.is_empty() {
            config.local_settings.insert(COMPACTION);
        }
        // Compactors in place of those of Thanos may each have their blocks, and their retention for them.
        if self.compacts_all_blocks {
            config.local_settings.insert(RETENTION_BY_RESOLUTION);
        }
    }

    fn apply_compaction(&self, config: &mut Config) {
        let compact = &mut config.koios.compact;
        compact.enabled = (compact.enabled || self.compacts_all_blocks) && !self.compaction_is_off;
        compact.include_thanos_blocks |= self.compacts_all_blocks;
        compact.downsampling &= !self.downsampling_is_off;
        compact.concurrency = self.compact_concurrency.unwrap_or(compact.concurrency);
        compact.consistency_delay_ms = self.compact_delay_ms.unwrap_or(compact.consistency_delay_ms);
        compact.delete_delay_ms = self.delete_delay_ms.unwrap_or(compact.delete_delay_ms);
        let given = [self.retention_raw_ms, self.retention_5m_ms, self.retention_1h_ms];
        compact.retention_ms = std::array::from_fn(|at| given[at].unwrap_or(compact.retention_ms[at]));
        if !self.deduplicated_labels.is_empty() {
            compact.replica_labels.clone_from(&self.deduplicated_labels);
            compact.merges_replicas_exactly = self.deduplication.is_none();
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        overrides: ConfigOverrides,
    }

    fn applied(yaml: &str, flags: &str) -> Config {
        let mut config = koios_config::parse(yaml, "").unwrap();
        Line::parse_from(["koios"].into_iter().chain(flags.split_whitespace()))
            .overrides
            .apply(&mut config)
            .unwrap();
        config
    }

    #[test]
    fn without_flags_nothing_changes() {
        let yaml = "global: {external_labels: {a_replica: b}}\nkoios: {compact: {replica_labels: [r], retention_5m: 1y}}";
        assert_eq!(applied(yaml, ""), koios_config::parse(yaml, "").unwrap());
    }

    #[test]
    fn labels_are_added_and_that_of_the_replica_shows_the_slot() {
        let config =
            applied("global: {external_labels: {a: x, b: y}}", r#"--label=a="\"z\"" --label=rule_replica=0"#);
        let want = Labels::from_pairs([("a", "\"z\""), ("b", "y"), ("rule_replica", "0")]);
        assert_eq!((config.external_labels(), &*config.koios.query.slot_label), (&want, "rule_replica"));
        assert!(["a", "=b", "a-b=c", "a=\"b"].iter().all(|text| parse_label(text).is_err()));
    }

    #[test]
    fn replicas_are_deduplicated_by_penalty_only_on_request() {
        let flags = "--compact.all-blocks --retention.resolution-5m=2d --deduplication.replica-label=r";
        let compact = applied("koios: {compact: {retention_raw: 1d}}", flags).koios.compact;
        assert!(compact.include_thanos_blocks && compact.merges_replicas_exactly);
        assert_eq!(compact.retention_ms, [86_400_000, 172_800_000, 0]);
        assert!(
            !applied("", &format!("{flags} --deduplication.func=penalty"))
                .koios
                .compact
                .merges_replicas_exactly
        );
    }
}
