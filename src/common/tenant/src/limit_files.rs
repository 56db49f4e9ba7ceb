//! Reads limits as Thanos Receive has them (`write:`) and as Mimir has them (`limits:`, `overrides:`), and from
//! `--query.limit`.

use std::collections::BTreeSet;

use koios_config::yaml;
use koios_model::duration::parse_duration;
use koios_model::size::parse_size;
use serde_json::Value;

use crate::limits::{HaOverrides, LimitTable, LimitValues, Resource};
use crate::{names, tenant_rules};

/// Thanos' keys, then Mimir's, then those of Koios.
const KEYS: [(&str, Resource); 24] = [
    ("head_series_limit", Resource::HeadSeries),
    ("size_bytes_limit", Resource::RequestBytes),
    ("series_limit", Resource::RequestSeries),
    ("samples_limit", Resource::RequestSamples),
    ("max_global_series_per_user", Resource::HeadSeries),
    ("max_global_series_per_metric", Resource::MetricSeries),
    ("ingestion_rate", Resource::SampleRate),
    ("ingestion_burst_size", Resource::SampleBurst),
    ("ingestion_tenant_shard_size", Resource::ShardSize),
    ("max_label_names_per_series", Resource::Labels),
    ("max_label_names_per_info_series", Resource::InfoLabels),
    ("max_label_name_length", Resource::LabelNameBytes),
    ("max_label_value_length", Resource::LabelValueBytes),
    ("max_fetched_series_per_query", Resource::QuerySeries),
    ("max_fetched_chunk_bytes_per_query", Resource::QueryBytes),
    ("max_query_length", Resource::QueryLength),
    ("max_total_query_length", Resource::QueryLength),
    ("compactor_blocks_retention_period", Resource::Retention),
    ("ruler_max_rule_groups_per_tenant", Resource::RuleGroups),
    ("ruler_max_rules_per_rule_group", Resource::GroupRules),
    ("max_running_queries", Resource::RunningQueries),
    ("max_estimated_series_per_query", Resource::EstimatedSeries),
    ("max_estimated_samples_per_query", Resource::EstimatedSamples),
    ("max_estimated_bytes_per_query", Resource::EstimatedBytes),
];

/// The names in `--query.limit`.
const FLAG_KEYS: [(&str, Resource); 4] = [
    ("series", Resource::EstimatedSeries),
    ("samples", Resource::EstimatedSamples),
    ("bytes", Resource::EstimatedBytes),
    ("concurrency", Resource::RunningQueries),
];

/// Mimir's keys for HA pairs, in the order of `HaOverrides`.
const HA_KEYS: [&str; 3] = ["accept_ha_samples", "ha_cluster_label", "ha_replica_label"];

fn entries<'a>(value: &'a Value, path: &str) -> Result<Vec<(&'a String, &'a Value)>, String> {
    match value {
        Value::Null => Ok(Vec::new()),
        Value::Object(map) => Ok(map.iter().filter(|(_, value)| !value.is_null()).collect()),
        Value::String(text) if text.contains(":\u{a0}") => {
            Err(format!("{path} has a no-break space (U+00A0) after a colon. Replace it with a space"))
        }
        _ => Err(format!("{path} must be a mapping. Write `key: value` lines, indented below the name")),
    }
}

fn amount(value: &Value, resource: Resource) -> Result<u64, &'static str> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    if resource.is_duration() {
        return parse_duration(&text).map(i64::unsigned_abs).map_err(|_| "a duration such as 30d");
    }
    // Helm writes large numbers as `1e+06`.
    let number = text.replace('_', "").parse::<f64>().ok().filter(|n| *n >= 0.0).map(|n| n.ceil() as u64);
    let is_size =
        matches!(resource, Resource::RequestBytes | Resource::QueryBytes | Resource::EstimatedBytes);
    number.or(parse_size(&text).ok().filter(|_| is_size)).ok_or("a number that is not negative")
}

fn read_values(
    section: &Value,
    path: &str,
    values: &mut LimitValues,
    ignored: &mut BTreeSet<String>,
) -> Result<(), String> {
    let mut own = LimitValues::new();
    for (name, value) in entries(section, path)? {
        match KEYS.iter().find(|(key, _)| key == name) {
            Some(&(key, resource)) => {
                let wrong = |wanted| format!("{path}.{key} is {value}. Write {wanted}, or 0 for no limit");
                let value = amount(value, resource).map_err(wrong)?;
                // Of two names for one limit, the lower counts.
                if own.get(&resource).is_none_or(|(other, _)| *other == 0 || (1..*other).contains(&value)) {
                    own.insert(resource, (value, key));
                }
            }
            None if name == "request" => read_values(value, &format!("{path}.request"), values, ignored)?,
            None if HA_KEYS.iter().chain(&tenant_rules::KEYS).any(|key| key == name) => {}
            None => drop(ignored.insert(name.clone())),
        }
    }
    values.extend(own);
    Ok(())
}

fn read_ha(section: &Value, path: &str, ha: &mut HaOverrides) -> Result<(), String> {
    let [enabled, cluster, replica] = HA_KEYS;
    let wrong = |key: &str, wanted| format!("{path}.{key} is {}. Write {wanted}", section[key]);
    if let Some(value) = section.get(enabled).filter(|value| !value.is_null()) {
        ha.is_enabled = Some(yaml::flag(value).ok_or_else(|| wrong(enabled, "true or false"))?);
    }
    for (key, label) in [(cluster, &mut ha.cluster_label), (replica, &mut ha.replica_label)] {
        if let Some(value) = section.get(key).filter(|value| !value.is_null()) {
            let name = yaml::text(value).filter(|name| !name.is_empty() && name != koios_model::METRIC_NAME);
            *label = Some(name.ok_or_else(|| wrong(key, "the name of a label"))?);
        }
    }
    Ok(())
}

/// Why limits cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LimitsError {
    /// A part of `--query.limit`.
    #[error(
        "{0:?} is no limit. Write [TENANT:]series=100000,samples=1e9,bytes=2GB,concurrency=4 or some of them"
    )]
    Flag(String),
    /// The first mistake in a file, with its place and the fix.
    #[error("{0}")]
    File(String),
}

impl LimitTable {
    /// Adds a value of `--query.limit`.
    pub fn add_flag(&mut self, text: &str) -> Result<(), LimitsError> {
        let (values, list) = match text.rsplit_once(':') {
            Some((tenant, list)) => (self.tenants.entry(tenant.to_owned()).or_default(), list),
            None => (&mut self.defaults, text),
        };
        for pair in list.split(',') {
            let read = || {
                let (name, value) = pair.trim().split_once('=')?;
                let (_, resource) = FLAG_KEYS.into_iter().find(|(key, _)| *key == name)?;
                Some((resource, (amount(&value.into(), resource).ok()?, "--query.limit")))
            };
            values.extend([read().ok_or_else(|| LimitsError::Flag(pair.to_owned()))?]);
        }
        Ok(())
    }

    /// Adds the limits of a file. Returns the keys without effect: Mimir has hundreds.
    pub fn add_yaml(&mut self, text: &str) -> Result<BTreeSet<String>, LimitsError> {
        self.read_file(text).map_err(LimitsError::File)
    }

    fn read_file(&mut self, text: &str) -> Result<BTreeSet<String>, String> {
        let root: Value = yaml::read(text).map_err(|e| e.to_string())?;
        let top = entries(&root, "the file")?.into_iter().map(|(key, value)| (key.clone(), value));
        let write =
            entries(&root["write"], "write")?.into_iter().map(|(key, value)| (format!("write.{key}"), value));
        let mut ignored = BTreeSet::new();
        for (path, section) in write.chain(top) {
            match path.as_str() {
                "write" => {}
                "limits" | "write.default" => {
                    read_values(section, &path, &mut self.defaults, &mut ignored)?;
                    read_ha(section, &path, self.ha.entry(None).or_default())?;
                    self.rules.entry(None).or_default().read(section, &path, &mut ignored)?;
                }
                "overrides" | "write.tenants" => {
                    for (tenant, own) in entries(section, &path)? {
                        names::check(tenant).map_err(|why| format!("{path}: {why}"))?;
                        let values = self.tenants.entry(tenant.clone()).or_default();
                        let path = format!("{path}.{tenant}");
                        read_values(own, &path, values, &mut ignored)?;
                        read_ha(own, &path, self.ha.entry(Some(tenant.clone())).or_default())?;
                        if tenant_rules::KEYS.iter().any(|key| !own[*key].is_null()) {
                            self.rules.entry(Some(tenant.clone())).or_default().read(
                                own,
                                &path,
                                &mut ignored,
                            )?;
                        }
                    }
                }
                _ => drop(ignored.insert(path)),
            }
        }
        Ok(ignored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_thanos_and_mimir_are_read() {
        let mut table = LimitTable::new("Ask Ann");
        let thanos = "write:\r\n  global: {max_concurrency: 3}\r\n  default: {request: {series_limit: 9}, head_series_limit: 7}\r\n  \
                      tenants: {a: {request: {series_limit: 0, size_bytes_limit: 1KiB}}}\r\n";
        assert_eq!(table.add_yaml(thanos), Ok(["write.global".to_owned()].into()));
        let mimir = "overrides:\n  b: &small {max_global_series_per_user: 1e+06, max_query_length: 0, other: true}\n  \
                     0123: {<<: *small, ingestion_rate: 30_000, compactor_blocks_retention_period: 1w}\n  c:\n";
        assert_eq!(table.add_yaml(mimir), Ok(["other".to_owned()].into()));
        assert_eq!(table.add_yaml("# nothing yet\n"), Ok(BTreeSet::new()));
        let values = |tenant| Vec::from_iter(table.of(tenant).values().map(|limit| limit.value));
        assert_eq!((values("a"), values("c")), (vec![7, 1024], vec![7, 9]));
        assert_eq!(values("0123"), [1_000_000, 30_000, 300_000, 9, 604_800_000]);
        assert_eq!(
            table.of("c")[&Resource::HeadSeries].to_string(),
            "tenant \"c\" exceeds its limit of 7 series in the head (head_series_limit). Ask Ann"
        );
    }

    #[test]
    fn texts_stay_as_written_and_switches_may_have_quotes() {
        let mut table = LimitTable::default();
        let text = "limits:\n  drop_labels: [y]\n  metric_relabel_configs: [{source_labels: [v], regex: 1.10, action: drop}]\n  \
                    blocked_queries: [{pattern: 'a.*', regex: 'true'}]\n  max_label_names_per_series: 30\n---\n";
        assert_eq!(table.add_yaml(text), Ok(BTreeSet::new()));
        let kept = |name, value| {
            let labels = koios_model::Labels::from_pairs([(name, value)]);
            koios_config::relabel::process(&labels, &table.relabel_rules("t").concat()) == Some(labels)
        };
        assert_eq!([kept("v", "1.1"), kept("v", "1.10"), kept("y", "1")], [true, false, false]);
        assert!(table.blocked_queries("t")[0].regexp.is_some());
        assert_eq!(table.of("t")[&Resource::labels_of("target_info")].value, 80);
    }

    #[test]
    fn a_mistake_is_named_with_its_place() {
        for (text, place) in [
            ("overrides: {a: {ingestion_rate: -1}}", "overrides.a.ingestion_rate is -1"),
            ("limits: {compactor_blocks_retention_period: 30}", "such as 30d"),
            ("write: {tenants: [a]}", "write.tenants must be a mapping"),
            (
                "limits: {blocked_queries: [{pattern: (, regex: true}]}",
                "limits.blocked_queries: error parsing",
            ),
            (
                "overrides: {a: {metric_relabel_configs: [{action: lose}]}}",
                "overrides.a.metric_relabel_configs",
            ),
            ("overrides: {a/b: {}}", "not a valid tenant"),
        ] {
            let error = LimitTable::default().add_yaml(text).unwrap_err().to_string();
            assert!(error.contains(place), "{error}");
        }
    }

    #[test]
    fn thousands_of_tenants_may_share_an_anchor() {
        let others: String = (0..2000).map(|n| format!("  t{n}: {{<<: *a}}\n")).collect();
        let mut table = LimitTable::default();
        table.add_yaml(&format!("overrides:\n  a: &a {{head_series_limit: 5}}\n{others}")).unwrap();
        assert_eq!(table.of("t1999")[&Resource::HeadSeries].value, 5);
    }
}
