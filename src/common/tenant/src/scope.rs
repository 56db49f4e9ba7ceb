//! The tenants whose data a request may use: the matcher that restricts a select, and the labels that its result shows.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use koios_model::{Labels, MatchType, Matcher};

use crate::limits::{Limit, Resource};
use crate::names::{
    BLOCK_LABEL, COPIED_BLOCK_LABEL, FEDERATION_LABEL, STORED_LABEL, renamed, split_name, with_tenant,
};
use crate::selectors::Selectors;
use crate::tenant_rules::BlockedQuery;

/// The tenants of a request, with their limits. Its `Debug` form is part of the keys of cached results.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TenantScope {
    /// The tenant whose data has no mark.
    pub(crate) default: String,
    /// `None` for all.
    pub(crate) names: Option<BTreeSet<String>>,
    /// The label that tells the tenants apart in results. Without one there is exactly one tenant.
    pub(crate) shown: Option<&'static str>,
    /// The matchers of a select on that label.
    wanted: Vec<Matcher>,
    /// The lowest limits of these tenants.
    pub(crate) limits: BTreeMap<Resource, Limit>,
    /// Those of any of these tenants.
    pub(crate) blocked_queries: Vec<BlockedQuery>,
    /// `None` if all series of these tenants are visible.
    pub(crate) selectors: Option<Selectors>,
    /// For a sender whose series may name their tenant in a label: those that it may write.
    pub(crate) writable: Option<Box<Self>>,
}

impl TenantScope {
    /// One tenant without limits, in a cluster whose default tenant is `default`.
    pub fn new(tenant: &str, default: &str) -> Self {
        let (default, names) = (default.to_owned(), Some([tenant.to_owned()].into()));
        Self {
            default,
            names,
            shown: None,
            wanted: Vec::new(),
            limits: BTreeMap::new(),
            blocked_queries: Vec::new(),
            selectors: None,
            writable: None,
        }
    }

    /// The queries that must be refused.
    pub fn blocked_queries(&self) -> &[BlockedQuery] {
        &self.blocked_queries
    }

    /// False in a cluster without tenants, where a request has a scope only for its `selectors`.
    pub fn has_tenants(&self) -> bool {
        !self.default.is_empty()
    }

    /// The selectors of a request that sees only some series. The querier applies them, and `restrict` does not.
    pub fn selectors(&self) -> Option<&Selectors> {
        self.selectors.as_ref()
    }

    /// The scope that a peer has sent as its text, `default_tenant` and `shown_label`. It has no limits.
    pub fn from_peer(text: &str, default: &str, shown: &str) -> Self {
        let names = (text != "*").then(|| text.split_terminator('|').map(str::to_owned).collect());
        let shown = [BLOCK_LABEL, FEDERATION_LABEL].into_iter().find(|label| *label == shown);
        Self { names, shown, ..Self::new(default, default) }
    }

    /// The name of the default tenant.
    pub fn default_tenant(&self) -> &str {
        &self.default
    }

    /// The tenants; `None` for all.
    pub fn names(&self) -> Option<&BTreeSet<String>> {
        self.names.as_ref()
    }

    /// The only tenant, if results do not show it.
    pub fn single(&self) -> Option<&str> {
        self.names.as_ref().filter(|_| self.shown.is_none())?.first().map(String::as_str)
    }

    /// The mark of the data of the only tenant. The default tenant has none.
    pub fn mark(&self) -> Option<&str> {
        self.single().filter(|name| *name != self.default)
    }

    /// Whether this is the default tenant alone, whose series are shown as they are stored.
    pub fn is_default(&self) -> bool {
        self.single() == Some(&self.default)
    }

    /// The label that tells the tenants apart in results.
    pub fn shown_label(&self) -> Option<&'static str> {
        self.shown
    }

    /// The lowest limit of the tenants.
    pub fn limit(&self, resource: Resource) -> Option<&Limit> {
        self.limits.get(&resource)
    }

    /// All their lowest limits.
    pub fn limits(&self) -> &BTreeMap<Resource, Limit> {
        &self.limits
    }

    /// Checks an amount against a limit.
    ///
    /// # Errors
    /// The limit that it exceeds, whose text is the refusal.
    pub fn check(&self, resource: Resource, amount: u64) -> Result<(), &Limit> {
        self.limit(resource).filter(|limit| amount > limit.value).map_or(Ok(()), Err)
    }

    /// Whether data with this mark may be used. `None` is the default tenant.
    pub fn contains(&self, tenant: Option<&str>) -> bool {
        let tenant = tenant.unwrap_or(&self.default);
        self.names.as_ref().is_none_or(|names| names.contains(tenant))
            && self.wanted.iter().all(|m| m.matches(tenant))
    }

    /// Changes a client's matchers so that they select only stored series of these tenants. Returns the scope for the
    /// result, which is narrower if the client has chosen among the tenants.
    pub fn restrict(&self, matchers: &mut Vec<Matcher>) -> Self {
        // For clients, no series has the stored label.
        if matchers.iter().any(|m| m.name == STORED_LABEL && !m.matches_empty()) {
            matchers.push(any_of(&[]));
            return self.clone();
        }
        matchers.retain(|m| m.name != STORED_LABEL);
        let mut scope = self.clone();
        scope.wanted.extend(matchers.extract_if(.., |m| Some(m.name.as_str()) == self.shown));
        let named =
            scope.wanted.iter().find(|m| m.kind == MatchType::Equal).map(|m| [m.value.clone()].into());
        let Some(mut names) = self.names.clone().or(named) else {
            // The others would lose the default tenant, which has no mark. `visible_labels` applies them.
            let usable = scope.wanted.iter().filter(|m| m.matches_empty() || !m.matches(&self.default));
            matchers.extend(usable.map(|m| renamed(m, STORED_LABEL)));
            return scope;
        };
        names.retain(|name| !name.is_empty() && scope.contains(Some(name)));
        let unmarked = names.contains(&self.default).then_some("");
        matchers.push(any_of(&Vec::from_iter(unmarked.into_iter().chain(names.iter().map(String::as_str)))));
        Self { names: Some(names), ..scope }
    }

    /// The labels that a result shows for a series that `restrict` has selected; `None` if it must not be shown.
    /// `is_foreign`: another producer wrote it, whose mark is `BLOCK_LABEL`.
    pub fn visible_labels(&self, stored: &Labels, is_foreign: bool) -> Option<Labels> {
        let mark = stored.get(STORED_LABEL);
        let tenant =
            mark.or_else(|| stored.get(BLOCK_LABEL).filter(|t| is_foreign && self.contains(Some(t))));
        if !self.contains(tenant) {
            return None;
        }
        let mut labels = if mark.is_some() { stored.without(&[STORED_LABEL]) } else { stored.clone() };
        if is_foreign && is_copied(stored) {
            labels = labels.without(&[BLOCK_LABEL, COPIED_BLOCK_LABEL]);
        }
        let Some(shown) = self.shown else { return Some(labels) };
        Some(with_tenant(&labels, shown, tenant.unwrap_or(&self.default)))
    }

    /// The names of the labels that `visible_labels` looks at or changes.
    pub fn label_names(&self, is_foreign: bool) -> Vec<String> {
        let names = [
            Some(STORED_LABEL),
            is_foreign.then_some(BLOCK_LABEL),
            is_foreign.then_some(COPIED_BLOCK_LABEL),
            self.shown,
        ]
        .into_iter()
        .flatten();
        names.map(str::to_owned).chain(self.shown.map(|shown| format!("original_{shown}"))).collect()
    }

    /// Whether a series names its tenant in another way than Koios stores it. A series with other stored labels may then
    /// have the same visible ones.
    pub fn is_unusual(&self, stored: &Labels, is_foreign: bool) -> bool {
        stored.get(STORED_LABEL) == Some(&self.default)
            || self.shown.is_some_and(|shown| stored.get(shown).is_some())
            || (is_foreign && stored.get(BLOCK_LABEL).is_some_and(|tenant| tenant != self.default))
            || (is_foreign && is_copied(stored))
    }

    /// The name that clients see for a result of `names::stored_name`; `None` if it belongs to another tenant.
    pub fn visible_name<'a>(&self, stored: &'a str) -> Option<&'a str> {
        let (tenant, name) = split_name(stored);
        self.contains(tenant).then_some(name)
    }
}

fn is_copied(stored: &Labels) -> bool {
    stored.get(COPIED_BLOCK_LABEL).is_some_and(|tenant| stored.get(BLOCK_LABEL) == Some(tenant))
}

/// The matcher for series with one of these marks.
pub(crate) fn any_of(marks: &[&str]) -> Matcher {
    // No valid name.
    let nothing = || Matcher::equal(STORED_LABEL, "/");
    if marks.is_empty() {
        nothing()
    } else {
        Matcher::one_of(STORED_LABEL, marks).unwrap_or_else(|_| nothing())
    }
}

/// As in the header `X-Scope-OrgID`.
impl fmt::Display for TenantScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(names) = &self.names else { return f.write_str("*") };
        f.write_str(&Vec::from_iter(names.iter().map(String::as_str)).join("|"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::{selects_tenant, stored_labels};

    #[test]
    fn a_matcher_on_the_tenant_chooses_only_among_those_of_the_scope() {
        const ALL: [&str; 4] = ["a.b", "axb", "c", "d"];
        let kinds = [MatchType::Equal, MatchType::NotEqual, MatchType::Regex, MatchType::NotRegex];
        let subset =
            |bits: usize| (0..4).filter(|at| bits >> at & 1 == 1).map(|at| ALL[at].to_owned()).collect();
        for names in (1..16).map(|bits| Some(subset(bits))).chain([None]) {
            let scope = TenantScope { names, shown: Some(BLOCK_LABEL), ..TenantScope::new("d", "d") };
            for (kind, value) in
                kinds.iter().flat_map(|kind| ["", "a.b", "d", "c|d", "c|", ".*", ".+"].map(|v| (*kind, v)))
            {
                let asked = Matcher::new(kind, BLOCK_LABEL, value).unwrap();
                let mut matchers = vec![asked.clone()];
                let narrowed = scope.restrict(&mut matchers);
                for tenant in ALL {
                    let stored = stored_labels(Labels::empty(), Some(tenant).filter(|t| *t != "d"));
                    let is_read = selects_tenant(&matchers, stored.value(STORED_LABEL));
                    let is_wanted = scope.contains(Some(tenant)) && asked.matches(tenant);
                    assert!(
                        is_read == is_wanted || (is_read && scope.names.is_none()),
                        "{scope} {asked} {tenant}"
                    );
                    let shown = is_wanted.then(|| Labels::from_pairs([(BLOCK_LABEL, tenant)]));
                    assert_eq!(narrowed.visible_labels(&stored, false), shown);
                }
            }
        }
    }
}
