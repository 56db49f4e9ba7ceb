//! The settings that decide which samples are kept, and therefore belong to the cluster.
//!
//! `CLUSTER_SETTINGS` is the list. A setting is a few keys that only make sense together. Its value is a JSON object with
//! these keys as a file has them, so a value from a peer is checked like a file. Names are used between nodes and on disk.

use koios_model::duration::format_duration;
use koios_model::size::format_size;
use serde_json::{Value, json};

use crate::config_file::{Config, parse};
use crate::reader::yaml::YamlNode;
use crate::yaml_writer::to_yaml;

/// Age and size at which a node deletes blocks of its own directory.
pub const RETENTION: &str = "retention";
/// Retention and downsampling in `koios.compact`.
pub const RETENTION_BY_RESOLUTION: &str = "retention by resolution";
/// `koios.compact.retention_by_series`, with its grace period.
pub const RETENTION_BY_SERIES: &str = "retention by series";
/// The files of `--tenants.limits-file`.
pub const TENANT_LIMITS: &str = "limits of tenants";
/// How late a sample may come.
pub const OUT_OF_ORDER_WINDOW: &str = "out-of-order window";
/// How many exemplars a node keeps.
pub const EXEMPLAR_LIMIT: &str = "exemplar limit";
/// The labels by which queries tell replicas apart.
pub const REPLICA_LABELS: &str = "replica labels";
/// The label that shows the replica slot.
pub const SLOT_LABEL: &str = "slot label";
/// Which blocks of a shared bucket are compacted, and by whom.
pub const COMPACTION: &str = "compaction";

/// One setting of the cluster.
pub struct ClusterSetting {
    /// Its name for users, peers and the disk.
    pub name: &'static str,
    /// Whether it takes effect without a restart.
    pub is_live: bool,
    /// Its value in a configuration.
    pub value: fn(&Config) -> Value,
    /// How much a configuration keeps, in each respect. Empty if no value keeps more than another.
    pub keeps: fn(&Config) -> Vec<u64>,
    /// The section that has its keys.
    section: &'static str,
    /// Whether a file sets it other than by the keys of its default value.
    is_also_set: fn(&YamlNode) -> bool,
    /// Copies it into the first configuration.
    copy: fn(&mut Config, Config),
}

const PLAIN: ClusterSetting = ClusterSetting {
    name: "",
    is_live: false,
    value: |_| Value::Null,
    keeps: |_| Vec::new(),
    section: "",
    is_also_set: |_| false,
    copy: |_, _| {},
};

/// All settings of the cluster.
pub static CLUSTER_SETTINGS: [ClusterSetting; 16] = [
    ClusterSetting {
        name: RETENTION,
        is_live: true,
        value: |c| {
            let (time_ms, bytes, percentage) = retention(c);
            let mut value = json!({ "time": format_duration(time_ms) });
            if percentage > 0.0 {
                value["percentage"] = json!(percentage);
            } else if bytes > 0 {
                value["size"] = json!(format_size(bytes));
            }
            value
        },
        keeps: |c| {
            let (time_ms, bytes, percentage) = retention(c);
            [time_ms.unsigned_abs(), bytes, (percentage * 1e6) as u64].map(unlimited).into()
        },
        section: "storage.tsdb.retention",
        is_also_set: |file| {
            let keys = ["storage.tsdb.retention.size", "storage.tsdb.retention.percentage"];
            keys.iter().any(|key| has(file, key)) || has(file, "koios.storage.retention")
        },
        copy: |to, from| {
            let (to, from) = (&mut to.storage.tsdb, from.storage.tsdb);
            (to.retention_time_ms, to.retention_size) = (from.retention_time_ms, from.retention_size);
            to.retention_percentage = from.retention_percentage;
        },
    },
    ClusterSetting {
        name: RETENTION_BY_RESOLUTION,
        value: |c| {
            let c = &c.koios.compact;
            let times = |ms: &[i64; 3]| {
                let [raw, minutes, hour] = ms.map(format_duration);
                json!({ "retention_raw": raw, "retention_5m": minutes, "retention_1h": hour })
            };
            let overrides = c.retention_overrides.iter().map(|(selector, ms)| {
                let mut one = times(ms);
                one["selector"] = json!(selector);
                one
            });
            let mut value = times(&c.retention_ms);
            value["retention_overrides"] = overrides.collect();
            value["downsampling"] = json!(c.downsampling);
            let [minutes, hour] = c.downsample_min_block_ms.map(format_duration);
            value["downsample_5m_min_block_duration"] = json!(minutes);
            value["downsample_1h_min_block_duration"] = json!(hour);
            value
        },
        keeps: |c| {
            let c = &c.koios.compact;
            let times = c.retention_ms.map(|ms| unlimited(ms.unsigned_abs()));
            times.into_iter().chain([c.retention_overrides.is_empty().into()]).collect()
        },
        section: "koios.compact",
        copy: |to, from| {
            let (to, from) = (&mut to.koios.compact, from.koios.compact);
            (to.retention_ms, to.retention_overrides) = (from.retention_ms, from.retention_overrides);
            (to.downsampling, to.downsample_min_block_ms) = (from.downsampling, from.downsample_min_block_ms);
        },
        ..PLAIN
    },
    ClusterSetting {
        name: TENANT_LIMITS,
        is_live: true,
        value: |c| json!(c.tenant_limits),
        keeps: |c| vec![c.tenant_limits.is_empty().into()],
        copy: |to, from| to.tenant_limits = from.tenant_limits,
        ..PLAIN
    },
    ClusterSetting {
        name: OUT_OF_ORDER_WINDOW,
        is_live: true,
        value: |c| json!({ "out_of_order_time_window": format_duration(c.out_of_order_window_ms()) }),
        keeps: |c| vec![c.out_of_order_window_ms().unsigned_abs()],
        section: "storage.tsdb",
        is_also_set: |file| has(file, "koios.storage.out_of_order_window"),
        copy: |to, from| to.storage.tsdb.out_of_order_time_window_ms = Some(from.out_of_order_window_ms()),
    },
    ClusterSetting {
        name: EXEMPLAR_LIMIT,
        is_live: true,
        value: |c| json!({ "max_exemplars": c.storage.max_exemplars }),
        keeps: |c| vec![c.storage.max_exemplars],
        section: "storage.exemplars",
        copy: |to, from| to.storage.max_exemplars = from.storage.max_exemplars,
        ..PLAIN
    },
    ClusterSetting {
        name: "block range",
        value: |c| json!({ "block_range": format_duration(c.koios.storage.block_range_ms) }),
        section: "koios.storage",
        copy: |to, from| to.koios.storage.block_range_ms = from.koios.storage.block_range_ms,
        ..PLAIN
    },
    ClusterSetting {
        name: "series limit",
        value: |c| json!({ "max_head_series": c.koios.storage.max_head_series }),
        keeps: |c| vec![unlimited(c.koios.storage.max_head_series)],
        section: "koios.storage",
        copy: |to, from| to.koios.storage.max_head_series = from.koios.storage.max_head_series,
        ..PLAIN
    },
    ClusterSetting {
        name: "series limit of a metric",
        is_live: true,
        value: |c| json!({ "max_series_per_metric": c.koios.storage.max_series_per_metric }),
        keeps: |c| vec![unlimited(c.koios.storage.max_series_per_metric)],
        section: "koios.storage",
        copy: |to, from| to.koios.storage.max_series_per_metric = from.koios.storage.max_series_per_metric,
        ..PLAIN
    },
    ClusterSetting {
        name: "budgets of series",
        is_live: true,
        value: |c| {
            let budgets = c.koios.storage.series_budgets.iter().map(|budget| budget.to_value());
            json!({ "series_budgets": Value::from_iter(budgets) })
        },
        keeps: |c| vec![c.koios.storage.series_budgets.is_empty().into()],
        section: "koios.storage",
        copy: |to, from| to.koios.storage.series_budgets = from.koios.storage.series_budgets,
        ..PLAIN
    },
    ClusterSetting {
        name: "labels of costs",
        value: |c| json!({ "cost_labels": c.koios.storage.cost_labels }),
        section: "koios.storage",
        copy: |to, from| to.koios.storage.cost_labels = from.koios.storage.cost_labels,
        ..PLAIN
    },
    ClusterSetting {
        name: REPLICA_LABELS,
        value: |c| json!({ "replica_labels": c.koios.query.replica_labels }),
        section: "koios.query",
        copy: |to, from| to.koios.query.replica_labels = from.koios.query.replica_labels,
        ..PLAIN
    },
    ClusterSetting {
        name: SLOT_LABEL,
        value: |c| json!({ "slot_label": c.koios.query.slot_label }),
        section: "koios.query",
        copy: |to, from| to.koios.query.slot_label = from.koios.query.slot_label,
        ..PLAIN
    },
    ClusterSetting {
        name: "limits of pushed samples",
        value: |c| {
            let c = &c.koios.receive;
            json!({
                "label_limit": c.label_limit,
                "label_name_length_limit": c.label_name_length_limit,
                "label_value_length_limit": c.label_value_length_limit,
                "body_size_limit": format_size(c.body_size_limit),
            })
        },
        keeps: |c| {
            let c = &c.koios.receive;
            let all =
                [c.label_limit, c.label_name_length_limit, c.label_value_length_limit, c.body_size_limit];
            all.map(unlimited).into()
        },
        section: "koios.receive",
        copy: |to, from| {
            let (to, from) = (&mut to.koios.receive, from.koios.receive);
            (to.label_limit, to.body_size_limit) = (from.label_limit, from.body_size_limit);
            to.label_name_length_limit = from.label_name_length_limit;
            to.label_value_length_limit = from.label_value_length_limit;
        },
        ..PLAIN
    },
    ClusterSetting {
        name: "handling of HA pairs",
        value: |c| {
            let c = &c.koios.receive;
            json!({
                "accept_ha_samples": c.accept_ha_samples,
                "ha_cluster_label": c.ha_cluster_label,
                "ha_replica_label": c.ha_replica_label,
                "ha_failover_timeout": format_duration(c.ha_failover_timeout_ms),
            })
        },
        section: "koios.receive",
        copy: |to, from| {
            let (to, from) = (&mut to.koios.receive, from.koios.receive);
            (to.ha_cluster_label, to.ha_replica_label) = (from.ha_cluster_label, from.ha_replica_label);
            to.accept_ha_samples = from.accept_ha_samples;
            to.ha_failover_timeout_ms = from.ha_failover_timeout_ms;
        },
        ..PLAIN
    },
    ClusterSetting {
        name: RETENTION_BY_SERIES,
        is_live: true,
        value: |c| {
            let c = &c.koios.compact;
            let rules = Value::from_iter(c.retention_by_series.iter().map(|rule| rule.to_value()));
            json!({ "retention_by_series": rules, "retention_grace_period": format_duration(c.retention_grace_ms) })
        },
        // A selector can shorten and lengthen, so both adding and removing one may lose samples.
        keeps: |c| {
            let is_empty = c.koios.compact.retention_by_series.is_empty();
            vec![(!is_empty).into(), is_empty.into()]
        },
        section: "koios.compact",
        copy: |to, from| {
            let (to, from) = (&mut to.koios.compact, from.koios.compact);
            (to.retention_by_series, to.retention_grace_ms) =
                (from.retention_by_series, from.retention_grace_ms);
        },
        ..PLAIN
    },
    ClusterSetting {
        name: COMPACTION,
        value: |c| {
            let c = &c.koios.compact;
            json!({
                "enabled": c.enabled,
                "include_thanos_blocks": c.include_thanos_blocks,
                "replica_labels": c.replica_labels,
                "only_node": c.only_node,
            })
        },
        section: "koios.compact",
        // Files may differ on purpose, to keep some nodes from compacting. So only nodes without a file follow.
        is_also_set: |file| !file.entries().is_empty(),
        copy: |to, from| {
            let (to, from) = (&mut to.koios.compact, from.koios.compact);
            (to.enabled, to.include_thanos_blocks) = (from.enabled, from.include_thanos_blocks);
            (to.replica_labels, to.only_node) = (from.replica_labels, from.only_node);
        },
        ..PLAIN
    },
];

impl ClusterSetting {
    /// Gives `config` this value. Returns false, and changes nothing, if the value is invalid.
    pub fn set(&self, config: &mut Config, value: &Value) -> bool {
        let read = if self.name == TENANT_LIMITS {
            serde_json::from_value(value.clone()).ok().map(|texts| {
                let mut read = Config::default();
                read.tenant_limits = texts;
                read
            })
        } else {
            let file = self.section.rsplit('.').fold(value.clone(), |inner, key| json!({ key: inner }));
            parse(&to_yaml(&file), "").ok()
        };
        read.map(|read| (self.copy)(config, read)).is_some()
    }

    /// Whether `file`, which was read into `config`, has a value for this setting.
    pub(crate) fn is_in(&self, file: &YamlNode, config: &Config) -> bool {
        let value = (self.value)(config);
        let mut keys = value.as_object().into_iter().flat_map(|value| value.keys());
        keys.any(|key| has(file, &format!("{}.{key}", self.section))) || (self.is_also_set)(file)
    }
}

impl Config {
    /// Takes the texts of this node's files with the limits of tenants.
    pub fn set_tenant_limits(&mut self, texts: Vec<String>) {
        // All settings of a node travel in one report of at most 1 MiB.
        if texts.iter().map(String::len).sum::<usize>() > 256 << 10 {
            self.local_settings.insert(TENANT_LIMITS);
        } else if !texts.is_empty() {
            self.own_settings.insert(TENANT_LIMITS);
        }
        self.tenant_limits = texts;
    }
}

fn has(file: &YamlNode, path: &str) -> bool {
    path.split('.').try_fold(file, YamlNode::get).is_some_and(|value| !value.is_null())
}

fn unlimited(limit: u64) -> u64 {
    if limit == 0 { u64::MAX } else { limit }
}

/// Time, size and percentage. Where `storage.tsdb.retention` has any of them, the others are 0.
fn retention(config: &Config) -> (i64, u64, f64) {
    let tsdb = &config.storage.tsdb;
    match (tsdb.retention_time_ms, tsdb.retention_size, tsdb.retention_percentage) {
        (None, None, None) => (config.koios.storage.retention_ms, 0, 0.0),
        (time, size, share) => (time.unwrap_or(0), size.unwrap_or(0), share.unwrap_or(0.0)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"
storage: {tsdb: {retention: {size: 100GB}, out_of_order_time_window: 2h}, exemplars: {max_exemplars: 0}}
koios:
  storage: {block_range: 30m, max_head_series: 7, max_series_per_metric: 3, cost_labels: [team],
            series_budgets: [{selector: '{a="b"}', series: 2}, {selector: '{}', tenant: t, series: 9}]}
  query: {replica_labels: [], slot_label: slot}
  receive: {label_limit: 0, body_size_limit: 1MB, accept_ha_samples: true, ha_cluster_label: pair}
  compact:
    {retention_raw: 30d, retention_overrides: [{selector: '{a="b"}', retention_1h: 1y}], only_node: n1,
     retention_by_series: [{selector: '{}', retention: 2d}, {selector: up, tenant: t, retention_raw: 6h}]}
"#;

    #[test]
    fn every_value_arrives_as_it_was() {
        let mut set = parse(FILE, "p.yml").unwrap();
        assert_eq!(set.own_settings.len(), CLUSTER_SETTINGS.len() - 1, "tenants have files of their own");
        set.tenant_limits = vec!["limits: {}".to_owned()];
        let mut follower = Config::default();
        for (source, differs) in [(&set, true), (&Config::default(), true), (&Config::default(), false)] {
            for setting in &CLUSTER_SETTINGS {
                let value = (setting.value)(source);
                assert_eq!((setting.value)(&follower) != value, differs, "{}", setting.name);
                assert!(setting.set(&mut follower, &value), "{value}");
                assert_eq!((setting.value)(&follower), value);
            }
            assert_eq!(follower.koios, source.koios);
        }
    }

    #[test]
    fn a_default_that_is_written_is_a_value_of_the_node() {
        let own = |text| Vec::from_iter(parse(text, "p.yml").unwrap().own_settings);
        assert_eq!(own("koios: {storage: {retention: 15d}}"), [COMPACTION, RETENTION]);
        assert_eq!(own("storage: {tsdb: {retention: }}"), [COMPACTION]);
        assert!(parse("scrape_configs: []", "").unwrap().own_settings.is_empty(), "from the cluster");
        assert!(!CLUSTER_SETTINGS[0].set(&mut Config::default(), &json!({ "time": "soon" })));
    }
}
