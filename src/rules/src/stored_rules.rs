//! Rule groups that were stored through the API. Every node has all of them; for each group the last change wins. Pure.

use std::collections::BTreeMap;

use koios_tenant::{Resource, TenantScope};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::rule_file::group_as_json;
use crate::rule_set::RuleText;

/// Most bytes of all groups as JSON. They travel in one message.
const BYTES_MAX: usize = 6 << 20;
/// A node that is away for longer brings deleted groups back. Milliseconds.
const DELETION_KEPT_MS: i64 = 90 * 86_400_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct StoredGroup {
    modified_ms: i64,
    /// `null` if it was deleted.
    group: Value,
}

/// Groups by namespace and name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredRules(BTreeMap<String, BTreeMap<String, StoredGroup>>);

impl StoredRules {
    /// The change that stores the group in `yaml`.
    ///
    /// # Errors
    /// Why the group is invalid or too large.
    pub fn plan_put(&self, namespace: &str, yaml: &str, now_ms: i64) -> Result<Self, String> {
        let group = group_as_json(yaml)?;
        let name = group["name"].as_str().unwrap_or_default().to_owned();
        let change = self.change(namespace, [(name, group)], now_ms);
        let mut changed = self.clone();
        changed.merge(change.clone(), now_ms);
        if changed.to_json().len() > BYTES_MAX {
            return Err(format!(
                "the stored rules would have more than {} MB. Delete groups, or move them to rule_files",
                BYTES_MAX >> 20
            ));
        }
        Ok(change)
    }

    /// Checks a result of `plan_put` against the limits of its tenant.
    ///
    /// # Errors
    /// The refusal.
    pub fn check_limits(&self, change: &Self, tenant: &TenantScope) -> Result<(), String> {
        let own = self.0.keys().filter(|namespace| tenant.visible_name(namespace).is_some());
        let count = own.flat_map(|namespace| self.groups(namespace)).count() as u64;
        for namespace in change.0.keys() {
            for (name, group) in change.groups(namespace) {
                tenant.check(Resource::GroupRules, group["rules"].as_array().map_or(0, Vec::len) as u64)?;
                if self.groups(namespace).all(|(known, _)| known != name) {
                    tenant.check(Resource::RuleGroups, count + 1)?;
                }
            }
        }
        Ok(())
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
        let groups = groups.into_iter().map(|(name, group)| (name, StoredGroup { modified_ms, group }));
        Self([(namespace.to_owned(), groups.collect())].into())
    }

    /// Takes what is newer in `other`. The order of merges does not matter.
    pub fn merge(&mut self, other: Self, now_ms: i64) {
        for (namespace, groups) in other.0 {
            let known = self.0.entry(namespace).or_default();
            for (name, new) in groups {
                let rank = |g: &StoredGroup| (g.modified_ms, g.group.to_string());
                if known.get(&name).is_none_or(|old| *old != new && rank(old) < rank(&new)) {
                    known.insert(name, new);
                }
            }
        }
        self.0.retain(|_, groups| {
            groups.retain(|_, g| !g.group.is_null() || g.modified_ms > now_ms - DELETION_KEPT_MS);
            !groups.is_empty()
        });
    }

    fn groups(&self, namespace: &str) -> impl Iterator<Item = (&str, &Value)> {
        let all = self.0.get(namespace).into_iter().flatten();
        all.map(|(name, g)| (name.as_str(), &g.group)).filter(|(_, group)| !group.is_null())
    }

    fn modified_ms(&self, namespace: &str) -> i64 {
        self.0.get(namespace).into_iter().flatten().map(|(_, g)| g.modified_ms).max().unwrap_or(0)
    }

    /// The lists of groups by namespace.
    pub fn namespaces(&self) -> BTreeMap<&str, Vec<&Value>> {
        let lists =
            self.0.keys().map(|n| (n.as_str(), Vec::from_iter(self.groups(n).map(|(_, group)| group))));
        lists.filter(|(_, groups)| !groups.is_empty()).collect()
    }

    /// One rule file for each namespace.
    pub fn texts(&self) -> Vec<RuleText> {
        let text = |(namespace, groups): (&str, Vec<&Value>)| RuleText {
            file: namespace.to_owned(),
            text: json!({ "groups": groups }).to_string(),
            modified_ms: self.modified_ms(namespace),
        };
        self.namespaces().into_iter().map(text).collect()
    }

    /// The form on disk. Equal sets give equal texts.
    pub fn to_json(&self) -> String {
        json!(self).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            changes.into_iter().for_each(|change| all.merge(change.clone(), 200));
            all
        };
        assert_eq!(merged([&first, &second, &deletion]), merged([&deletion, &second, &first]));
        assert_eq!(merged([&first, &second, &first]).namespaces()["team"][0]["rules"][0]["expr"], "b");
        assert!(merged([&first, &deletion, &first]).texts().is_empty());
        assert_eq!(first.plan_delete("team", Some("other"), 0), None);
    }
}
