//! Rule groups that were stored through the API. Every node has all of them; for each group the last change wins. Pure.

use std::collections::BTreeMap;

use koios_cluster::document::{Document, digest};
use koios_model::duration::parse_duration;
use koios_tenant::{Resource, TenantScope, is_within_share};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::rule_file::group_as_json;
use crate::rule_set::RuleText;

/// Most bytes of all groups as JSON. They travel in one message.
const BYTES_MAX: usize = 6 << 20;
/// Longest name of a new group or its namespace, bytes. The names of deleted groups are kept.
const NAME_BYTES_MAX: usize = 1024;
/// Shortest interval of a tenant's group, milliseconds.
const INTERVAL_MS_MIN: i64 = 1000;
/// A node that is away for longer brings deleted groups back. Milliseconds.
const DELETION_KEPT_MS: i64 = 90 * 86_400_000;
/// A deleted group may still be reported by the node that evaluated it for this long, milliseconds.
const STILL_REPORTED_MS: i64 = 60_000;

/// Why a group is not stored.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RefusedGroup {
    /// The YAML is not a valid group.
    #[error("{0}")]
    Invalid(String),
    /// The name of a new group or namespace is too long.
    #[error("the name of the group or its namespace has more than {NAME_BYTES_MAX} bytes. Shorten it")]
    LongName,
    /// All groups together would be too large.
    #[error("the stored rules would have more than {} MB. Delete groups, or move them to rule_files", BYTES_MAX >> 20)]
    TooLarge,
    /// The interval of the tenant's group with this name is too short.
    #[error("group {0:?}: the interval is too short. Write 1s or more")]
    ShortInterval(String),
    /// The group exceeds a limit of its tenant.
    #[error("{0}")]
    Limit(String),
    /// The groups of a tenant would leave too little room for other tenants.
    #[error(
        "the stored rules of tenant \"{tenant}\" would take {} kB, more than is left for the other tenants. Delete \
         groups; their names count for 90 days",
        .bytes / 1000
    )]
    OverShare {
        /// The tenant.
        tenant: String,
        /// The size of its groups.
        bytes: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct StoredGroup {
    modified_ms: i64,
    /// With the fields of Prometheus only. `null` if it was deleted.
    group: Value,
    /// The fields in which the group as it was sent differs from that; `null` for one that it lacked.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    mimir: Map<String, Value>,
}

impl StoredGroup {
    fn new(mut group: Value, modified_ms: i64) -> Self {
        let take = |field: &str| Some((field.to_owned(), group.as_object_mut()?.shift_remove(field)?));
        let mut mimir = Map::from_iter(
            ["evaluation_delay", "align_evaluation_time_on_interval"].into_iter().filter_map(take),
        );
        if let Some(delay) = mimir.get("evaluation_delay").filter(|delay| **delay != "0s").cloned() {
            mimir.insert("query_offset".to_owned(), std::mem::replace(&mut group["query_offset"], delay));
        }
        Self { modified_ms, group, mimir }
    }

    /// The group as it was sent. Clients compare it with theirs to see whether it has changed.
    fn as_sent(&self) -> Value {
        let fields = self.group.as_object().into_iter().flatten().chain(&self.mimir);
        let mut fields = Map::from_iter(fields.map(|(name, value)| (name.clone(), value.clone())));
        fields.retain(|_, value| !value.is_null());
        fields.into()
    }
}

/// Groups by namespace and name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredRules(BTreeMap<String, BTreeMap<String, StoredGroup>>);

impl StoredRules {
    /// The change that stores the group in `yaml`.
    ///
    /// # Errors
    /// Why the group is invalid or too large.
    pub fn plan_put(&self, namespace: &str, yaml: &str, now_ms: i64) -> Result<Self, RefusedGroup> {
        let group = group_as_json(yaml).map_err(RefusedGroup::Invalid)?;
        let name = group["name"].as_str().unwrap_or_default().to_owned();
        let is_new = self.groups(namespace).all(|(known, _)| known != name);
        if is_new && name.len().max(namespace.len()) > NAME_BYTES_MAX {
            return Err(RefusedGroup::LongName);
        }
        let change = self.change(namespace, [(name, group)], now_ms);
        let mut changed = self.clone();
        changed.take(change.clone(), now_ms);
        if json!(changed).to_string().len() > BYTES_MAX {
            return Err(RefusedGroup::TooLarge);
        }
        Ok(change)
    }

    /// Checks a result of `plan_put` against the limits of its tenant.
    ///
    /// # Errors
    /// The refusal.
    pub fn check_limits(&self, change: &Self, tenant: &TenantScope) -> Result<(), RefusedGroup> {
        let own = self.0.keys().filter(|namespace| tenant.visible_name(namespace).is_some());
        let count = own.flat_map(|namespace| self.groups(namespace)).count() as u64;
        for namespace in change.0.keys() {
            for (name, group) in change.groups(namespace) {
                let interval_ms = group["interval"].as_str().and_then(|text| parse_duration(text).ok());
                if interval_ms.is_some_and(|ms| (1..INTERVAL_MS_MIN).contains(&ms)) {
                    return Err(RefusedGroup::ShortInterval(name.to_owned()));
                }
                let refusal = |limit: &koios_tenant::Limit| RefusedGroup::Limit(limit.to_string());
                let rules = group["rules"].as_array().map_or(0, Vec::len) as u64;
                tenant.check(Resource::GroupRules, rules).map_err(refusal)?;
                if self.groups(namespace).all(|(known, _)| known != name) {
                    tenant.check(Resource::RuleGroups, count + 1).map_err(refusal)?;
                }
            }
        }
        let mut changed = self.clone();
        changed.merge(change.clone(), 0);
        let is_own = |namespace: &str| tenant.visible_name(namespace).is_some();
        let (before, own, all) = (self.bytes(is_own), changed.bytes(is_own), changed.bytes(|_| true));
        if own > before && !is_within_share(own, all, BYTES_MAX as u64) {
            return Err(RefusedGroup::OverShare { tenant: tenant.to_string(), bytes: own });
        }
        Ok(())
    }

    /// Size of some namespaces with their deleted groups. The labels of a group count for each of its rules.
    fn bytes(&self, is_counted: impl Fn(&str) -> bool) -> u64 {
        let of_group = |(name, stored): (&String, &StoredGroup)| {
            let copies = stored.group["rules"].as_array().map_or(0, Vec::len);
            let labels = stored.group.get("labels").map_or(0, |labels| labels.to_string().len());
            json!({ name: stored }).to_string().len() + copies * labels
        };
        let counted = self.0.iter().filter(|(namespace, _)| is_counted(namespace));
        counted.map(|(name, groups)| name.len() + groups.iter().map(of_group).sum::<usize>()).sum::<usize>()
            as u64
    }

    /// The change that deletes one group of a namespace, or all. `None` if there is none.
    pub fn plan_delete(&self, namespace: &str, name: Option<&str>, now_ms: i64) -> Option<Self> {
        let found = self.groups(namespace).filter(|(n, _)| name.is_none_or(|name| name == *n));
        let deleted: Vec<_> = found.map(|(n, _)| (n.to_owned(), Value::Null)).collect();
        (!deleted.is_empty()).then(|| self.change(namespace, deleted, now_ms))
    }

    fn change(
        &self,
        namespace: &str,
        groups: impl IntoIterator<Item = (String, Value)>,
        now_ms: i64,
    ) -> Self {
        // Later than all known changes, even if they came from a fast clock.
        let modified_ms = now_ms.max(self.modified_ms(namespace).saturating_add(1));
        let groups = groups.into_iter().map(|(name, group)| (name, StoredGroup::new(group, modified_ms)));
        Self([(namespace.to_owned(), groups.collect())].into())
    }

    fn groups(&self, namespace: &str) -> impl Iterator<Item = (&str, &Value)> {
        let all = self.0.get(namespace).into_iter().flatten();
        all.map(|(name, g)| (name.as_str(), &g.group)).filter(|(_, group)| !group.is_null())
    }

    fn modified_ms(&self, namespace: &str) -> i64 {
        self.0.get(namespace).into_iter().flatten().map(|(_, g)| g.modified_ms).max().unwrap_or(0)
    }

    /// Whether a group that a node reports is a stored one, or was until a moment ago.
    pub fn has(&self, namespace: &str, name: &str, now_ms: i64) -> bool {
        let stored = self.0.get(namespace).and_then(|groups| groups.get(name));
        stored.is_some_and(|g| !g.group.is_null() || g.modified_ms > now_ms - STILL_REPORTED_MS)
    }

    /// The lists of groups by namespace.
    pub fn namespaces(&self) -> BTreeMap<&str, Vec<Value>> {
        let list = |groups: &BTreeMap<String, StoredGroup>| {
            Vec::from_iter(groups.values().filter(|g| !g.group.is_null()).map(StoredGroup::as_sent))
        };
        let lists = self.0.iter().map(|(namespace, groups)| (namespace.as_str(), list(groups)));
        lists.filter(|(_, groups)| !groups.is_empty()).collect()
    }

    /// One rule file for each namespace.
    pub fn texts(&self) -> Vec<RuleText> {
        let text = |(namespace, groups): (&str, Vec<Value>)| RuleText {
            file: namespace.to_owned(),
            text: koios_config::to_yaml(&json!({ "groups": groups })),
            modified_ms: self.modified_ms(namespace),
        };
        self.namespaces().into_iter().map(text).collect()
    }
}

impl Document for StoredRules {
    const FILE: &'static str = "cluster/rules.json";
    const REPORT: &'static str = "stored_rules";
    const CALL: &'static str = "all_stored_rules";
    type Shared = Self;
    type Summary = u64;
    type Request = ();

    fn shared(&self) -> Self {
        self.clone()
    }

    fn summary(&self) -> u64 {
        digest(self)
    }

    fn merge(&mut self, other: Self, _: i64) -> bool {
        // Of two copies of one change, that with the fields of Mimir wins.
        let rank =
            |g: &StoredGroup| (g.modified_ms, g.group.to_string(), g.mimir.len(), json!(g.mimir).to_string());
        let mut has_changed = false;
        for (namespace, groups) in other.0 {
            let known = self.0.entry(namespace).or_default();
            for (name, new) in groups {
                if known.get(&name).is_none_or(|old| *old != new && rank(old) < rank(&new)) {
                    known.insert(name, new);
                    has_changed = true;
                }
            }
        }
        has_changed
    }

    /// `plan_put` bounds the size, so only deleted groups are forgotten here.
    fn limit(&mut self, now_ms: i64) -> bool {
        let is_expired = |g: &StoredGroup| g.group.is_null() && g.modified_ms <= now_ms - DELETION_KEPT_MS;
        let expired =
            self.0.values_mut().flat_map(|groups| groups.extract_if(.., |_, g| is_expired(g))).count();
        self.0.retain(|_, groups| !groups.is_empty());
        expired > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rule_file::{Dialect, read_dialect};

    #[test]
    fn changes_give_the_same_groups_in_every_order() {
        let put = |rules: &StoredRules, expr: &str, now| {
            rules
                .plan_put("team", &format!("{{name: g, rules: [{{record: r, expr: {expr}}}]}}"), now)
                .unwrap()
        };
        let first = put(&StoredRules::default(), "a", 100);
        // Both from a clock that is behind.
        let (second, deletion) = (put(&first, "b", 50), first.plan_delete("team", Some("g"), 50).unwrap());
        let merged = |changes: [&StoredRules; 3]| {
            let mut all = StoredRules::default();
            for change in changes {
                all.merge(change.clone(), 200);
            }
            all
        };
        assert_eq!(merged([&first, &second, &deletion]), merged([&deletion, &second, &first]));
        assert_eq!(merged([&first, &second, &first]).namespaces()["team"][0]["rules"][0]["expr"], "b");
        assert!(merged([&first, &deletion, &first]).texts().is_empty());
        assert_eq!(first.plan_delete("team", Some("other"), 0), None);
    }

    #[test]
    fn the_fields_of_mimir_take_effect_and_come_back() {
        let put =
            |fields: &str| StoredRules::default().plan_put("team", &format!("{{name: g, {fields}}}"), 1);
        for (fields, back, offset_ms) in [
            ("evaluation_delay: 1m", json!({"evaluation_delay": "1m"}), Some(60_000)),
            (
                "evaluation_delay: 0s, query_offset: 1s",
                json!({"evaluation_delay": "0s", "query_offset": "1s"}),
                Some(1000),
            ),
            (
                "evaluation_delay: 1s, query_offset: 0s",
                json!({"evaluation_delay": "1s", "query_offset": "0s"}),
                Some(1000),
            ),
            ("source_tenants: [], remote_write: [], evaluation_delay: null, limit: -1", json!({}), None),
            ("align_evaluation_time_on_interval: false", json!({}), None),
            (
                "align_evaluation_time_on_interval: true",
                json!({"align_evaluation_time_on_interval": true}),
                None,
            ),
        ] {
            let (rules, mut want) = (put(fields).unwrap(), back);
            (want["name"], want["rules"]) = (json!("g"), json!([]));
            assert_eq!(rules.namespaces()["team"], [want]);
            let group = read_dialect("f", &rules.texts()[0].text, Dialect::Mimir).unwrap().remove(0);
            assert_eq!((group.offset_ms, group.is_aligned), (offset_ms, fields.contains("true")));
            let earlier = json!({ "groups": [rules.0["team"]["g"].group] }).to_string();
            assert_eq!(read_dialect("f", &earlier, Dialect::Prometheus).unwrap()[0].offset_ms, offset_ms);
            let mut passed_on = rules.clone();
            passed_on.0.values_mut().flat_map(BTreeMap::values_mut).for_each(|g| g.mimir.clear());
            for (mut known, other) in [(rules.clone(), passed_on.clone()), (passed_on, rules.clone())] {
                known.merge(other, 1);
                assert_eq!(known, rules, "{fields}");
            }
        }
        for (fields, why) in [
            ("evaluation_delay: 1m, query_offset: 2m", "differ"),
            ("source_tenants: [a]", "own tenant"),
            ("remote_write: [{url: a}]", "Remove remote_write"),
        ] {
            assert!(put(fields).unwrap_err().to_string().contains(why), "{fields}");
        }
    }

    #[test]
    fn a_tenant_that_fills_its_share_with_deleted_groups_leaves_room_to_others() {
        let put = |rules: &StoredRules, tenant: &str, group: &str| {
            let namespace = koios_tenant::names::stored_name("team", Some(tenant));
            let change = rules.plan_put(&namespace, group, 1)?;
            rules.check_limits(&change, &TenantScope::new(tenant, "d"))
        };
        let deleted = (0..3000).map(|n| (format!("{n:01020}"), Value::Null));
        let rules =
            StoredRules::default().change(&koios_tenant::names::stored_name("team", Some("a")), deleted, 1);
        assert!(put(&rules, "a", "{name: g}").unwrap_err().to_string().contains("other tenants"));
        assert_eq!(put(&rules, "b", "{name: g, interval: 1s}"), Ok(()));
        let (long, many) = ("x".repeat(100_000), "{record: a, expr: b},".repeat(1000));
        for (group, why) in [
            (format!("{{name: {long}}}"), "Shorten"),
            ("{name: g, interval: 1ms}".to_owned(), "too short"),
            (format!("{{name: g, labels: {{a: {long}}}, rules: [{many}]}}"), "when it is loaded"),
            (
                format!("{{name: g, rules: [&a {{record: a, expr: {long}}}, {}]}}", "*a,".repeat(1000)),
                "aliases expand",
            ),
        ] {
            let error = put(&rules, "b", &group).unwrap_err().to_string();
            assert!(error.contains(why), "{error:.200}");
        }
    }
}
