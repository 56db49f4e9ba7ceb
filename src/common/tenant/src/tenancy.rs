//! The tenants of a node, and which of them a request may use, by its principal and its headers.

use std::collections::BTreeSet;
use std::sync::Arc;

use koios_model::{Clock, Matcher, Reloadable};
use parking_lot::Mutex;

use crate::limits::{LimitTable, TenantRetention};
use crate::names::{self, BLOCK_LABEL, FEDERATION_LABEL};
use crate::scope::{TenantScope, any_of};
use crate::selectors::Selectors;
use crate::usage::UsageTable;

/// Most tenants in a header.
const NAMED_MAX: usize = 200;
const THANOS_HEADER: &str = "thanos-tenant";
const MIMIR_HEADER: &str = "x-scope-orgid";

/// For which tenants a principal has the role that a request needs.
#[derive(Clone, Debug, Default)]
pub struct TenantGrant<'a> {
    /// The tenant of its requests without a header, whatever their role. `None` is the default tenant.
    pub first: Option<&'a str>,
    /// Those that its entries name.
    pub tenants: Vec<&'a str>,
    /// Whether it has the role for the default tenant, by an entry that names none.
    pub has_default: bool,
    /// Whether it has the role for any tenant.
    pub is_trusted: bool,
    /// Whether it has the role for what concerns the whole cluster.
    pub is_operator: bool,
    /// Whether the request pushes samples.
    pub is_write: bool,
    /// The entries that give it the role, if any of them has selectors.
    pub entries: Vec<EntryGrant<'a>>,
}

/// The series that one entry of the access policy shows.
#[derive(Clone, Debug)]
pub struct EntryGrant<'a> {
    /// `None` for any tenant, and empty for the default one.
    pub tenants: Option<&'a [String]>,
    /// `None` for all series of these tenants.
    pub selectors: Option<&'a [Vec<Matcher>]>,
}

/// The tenants of one request.
#[derive(Clone, Debug)]
pub struct TenantAccess {
    /// Whose data it uses.
    pub scope: TenantScope,
    /// Whether it may also use what concerns the whole cluster, and so all tenants.
    pub is_operator: bool,
}

/// Why a request has no tenant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub enum TenantError {
    /// Its headers or its principal have an invalid name.
    Invalid(String),
    /// It names a tenant that its principal may not use.
    Denied(String),
    /// It names a tenant, and only other nodes have tenants.
    Unavailable(String),
}

/// The tenants of a node that has them.
pub struct Tenancy {
    /// Has the scraped data, and that from before tenants were turned on.
    pub default_tenant: String,
    /// Headers that name tenants, beside those of Thanos and Mimir. In lower case.
    pub headers: Vec<String>,
    /// The label in which a pushed series may name its tenant.
    pub split_label: Option<String>,
    /// As the files were last read.
    pub limits: Reloadable<Arc<LimitTable>>,
    /// Locked once or twice for each request.
    pub usage: Mutex<UsageTable>,
    /// For rates.
    pub clock: Arc<dyn Clock>,
}

/// Returns all values of a header.
type Headers<'a> = &'a dyn Fn(&str) -> Vec<String>;

impl Tenancy {
    /// One tenant with its limits. `None` is the default tenant.
    pub fn scope(&self, tenant: Option<&str>) -> TenantScope {
        self.scope_of(Some([tenant.unwrap_or(&self.default_tenant).to_owned()].into()), None)
    }

    fn scope_of(&self, names: Option<BTreeSet<String>>, shown: Option<&'static str>) -> TenantScope {
        let mut scope = TenantScope::new("", &self.default_tenant);
        let table = self.limits.get();
        scope.limits = table.lowest(names.iter().flatten().map(String::as_str));
        scope.blocked_queries =
            names.iter().flatten().flat_map(|name| table.blocked_queries(name)).cloned().collect();
        (scope.names, scope.shown) = (names, shown);
        scope
    }

    /// Counts a request that reads data. Readers take no room in the table from tenants that write.
    pub fn count_read(&self, scope: &TenantScope) {
        for tenant in scope.names.iter().flatten() {
            if let Some(usage) = self.usage.lock().tenants.get_mut(tenant) {
                usage.reads += 1;
            }
        }
    }

    /// Follows the limits when they are reloaded.
    pub fn retention(&self) -> TenantRetention {
        TenantRetention { default_tenant: self.default_tenant.clone(), limits: self.limits.clone() }
    }

    /// The tenants of an HTTP request.
    ///
    /// # Errors
    /// Why it is refused.
    pub fn of_http(
        &self,
        grant: &TenantGrant<'_>,
        headers: Headers<'_>,
    ) -> Result<TenantAccess, TenantError> {
        let named = self.named(headers)?;
        let is_operator = named.is_none() && grant.first.is_none() && grant.is_operator;
        let names = named.unwrap_or_else(|| [grant.first.unwrap_or(&self.default_tenant).to_owned()].into());
        self.check(grant, &names)?;
        let shown = (names.len() > 1).then_some(FEDERATION_LABEL);
        let mut scope = self.scope_of(Some(names), shown);
        if grant.is_write && self.split_label.is_some() {
            let mut writable = TenantScope::new("", &self.default_tenant);
            writable.names = (!grant.is_trusted).then(|| self.allowed(grant).map(str::to_owned).collect());
            scope.writable = Some(writable.into());
        }
        Ok(grant.access(scope, is_operator))
    }

    /// `split_label`, if it applies to the series of a request. It does not for those of rules and imports.
    pub fn split_label_for(&self, sender: &TenantScope) -> Option<&str> {
        self.split_label.as_deref().filter(|_| sender.writable.is_some())
    }

    /// The tenant that a value of that label names. `None` if it is invalid, or the sender may not write for it.
    pub fn of_label(&self, sender: &TenantScope, tenant: &str) -> Option<TenantScope> {
        let is_allowed = names::check(tenant).is_ok() && sender.writable.as_ref()?.contains(Some(tenant));
        is_allowed.then(|| self.scope(Some(tenant)))
    }

    /// The tenants of a request to Thanos' APIs. As from Thanos Receive, series have `tenant_id`. Without a header they
    /// are those of all tenants that the principal may use.
    ///
    /// # Errors
    /// Why it is refused.
    pub fn of_grpc(
        &self,
        grant: &TenantGrant<'_>,
        headers: Headers<'_>,
    ) -> Result<TenantAccess, TenantError> {
        // A Thanos Querier sends the default tenant when its client has named none.
        let is_default = |value: &String| *value == self.default_tenant || value == names::DEFAULT_TENANT;
        let chosen = |name: &str| {
            headers(name).into_iter().filter(|value| name != THANOS_HEADER || !is_default(value)).collect()
        };
        let named = self.named(&chosen)?;
        let is_operator = named.is_none() && grant.is_operator;
        let own = || self.allowed(grant).map(str::to_owned).collect();
        let names = named.or_else(|| (!(is_operator && grant.is_trusted)).then(own));
        names.iter().try_for_each(|names| self.check(grant, names))?;
        Ok(grant.access(self.scope_of(names, Some(BLOCK_LABEL)), is_operator))
    }

    /// The tenants that a grant names.
    fn allowed<'a>(&'a self, grant: &'a TenantGrant<'_>) -> impl Iterator<Item = &'a str> {
        grant.tenants.iter().copied().chain(grant.has_default.then_some(self.default_tenant.as_str()))
    }

    fn check(&self, grant: &TenantGrant<'_>, names: &BTreeSet<String>) -> Result<(), TenantError> {
        names.iter().try_for_each(|name| names::check(name))?;
        if grant.is_trusted || names.iter().all(|name| self.allowed(grant).any(|own| own == name)) {
            return Ok(());
        }
        Err(TenantError::Denied(format!(
            "the request is for a tenant that these credentials may not use in this way. They may use {}; see `tenants` \
             and `trust_tenant_header` in koios.security.access",
            Vec::from_iter(self.allowed(grant)).join(", ")
        )))
    }

    /// The tenants that the headers name.
    fn named(&self, headers: Headers<'_>) -> Result<Option<BTreeSet<String>>, TenantError> {
        let all = self.headers.iter().map(String::as_str).chain([THANOS_HEADER, MIMIR_HEADER]);
        let split = |value: String| value.split('|').map(|name| name.trim().to_owned()).collect();
        // An empty value is invalid too: a proxy that has lost the name must not make its client an operator.
        let mut values: BTreeSet<BTreeSet<String>> = all.flat_map(headers).map(split).collect();
        let named = values.pop_first();
        if !values.is_empty() {
            return Err(TenantError::Invalid(
                "the headers name different tenants. Send only one of them".into(),
            ));
        }
        if named.as_ref().is_some_and(|names| names.len() > NAMED_MAX) {
            return Err(TenantError::Invalid(format!(
                "the header names more than {NAMED_MAX} tenants. Name fewer"
            )));
        }
        Ok(named)
    }
}

impl TenantGrant<'_> {
    fn access(&self, mut scope: TenantScope, is_operator: bool) -> TenantAccess {
        scope.selectors = self.selectors(&scope);
        TenantAccess { is_operator: is_operator && scope.selectors.is_none(), scope }
    }

    /// The selectors of each entry hold only for the tenants of that entry. `None` if no series of the scope is hidden.
    fn selectors(&self, scope: &TenantScope) -> Option<Selectors> {
        if self.entries.is_empty() {
            return None;
        }
        let (default, everything) = ([scope.default.clone()], [Vec::new()]);
        let (mut all, mut open) = (Vec::new(), BTreeSet::new());
        let has_all =
            |tenants: &BTreeSet<&str>| scope.names().is_some_and(|names| names.len() == tenants.len());
        for entry in &self.entries {
            let mut of_tenants = None;
            if let Some(named) = entry.tenants {
                let named = if named.is_empty() { &default } else { named }.iter().map(String::as_str);
                let mut own = BTreeSet::from_iter(named.filter(|name| scope.contains(Some(name))));
                if own.is_empty() {
                    continue;
                }
                open.extend(own.iter().copied().filter(|_| entry.selectors.is_none()));
                if !has_all(&own) {
                    own.extend(own.contains(&*scope.default).then_some(""));
                    of_tenants = Some(any_of(&Vec::from_iter(own)));
                }
            }
            let selectors = entry.selectors.unwrap_or(&everything).iter();
            all.extend(selectors.map(|selector| [selector, of_tenants.as_slice()].concat()));
        }
        (!has_all(&open) && !all.iter().any(Vec::is_empty)).then(|| Selectors::new(all))
    }

    /// The access in a cluster without tenants. `None` if it is not restricted by selectors.
    pub fn access_without_tenants(&self) -> Option<TenantAccess> {
        let mut access = self.access(TenantScope::new("", ""), false);
        access.scope.names = None;
        access.scope.selectors.is_some().then_some(access)
    }

    /// The access at a node without tenants whose peers have them: the default tenant only.
    ///
    /// # Errors
    /// `Unavailable` if a header names another tenant, so that senders try again.
    pub fn default_access(&self, headers: Headers<'_>) -> Result<TenantAccess, TenantError> {
        let default = names::DEFAULT_TENANT;
        if [THANOS_HEADER, MIMIR_HEADER].into_iter().flat_map(headers).any(|name| name != default) {
            let why = "the cluster has tenants, and this node serves only the default one. Start it with --tenants.enabled";
            return Err(TenantError::Unavailable(why.to_owned()));
        }
        Ok(self.access(TenantScope::new(default, default), self.is_operator))
    }

    /// Checks a request to a node without tenants.
    ///
    /// # Errors
    /// `Denied` if the principal is limited to tenants.
    pub fn check_without_tenants(&self) -> Result<(), TenantError> {
        let why = "these credentials are limited to tenants, and this node has none. Start all nodes with --tenants.enabled";
        if self.has_default { Ok(()) } else { Err(TenantError::Denied(why.to_owned())) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn principal_and_headers_decide_the_tenants() {
        let tenancy = Tenancy {
            default_tenant: "d".into(),
            headers: vec!["team".into()],
            split_label: None,
            limits: Reloadable::default(),
            usage: UsageTable::new(1).into(),
            clock: koios_model::SystemClock::shared(),
        };
        let reader = &TenantGrant { has_default: true, ..TenantGrant::default() };
        let admin = &TenantGrant { is_operator: true, ..reader.clone() };
        let gateway = &TenantGrant { is_trusted: true, ..admin.clone() };
        let member = &TenantGrant { first: Some("b"), tenants: vec!["b", "a"], ..TenantGrant::default() };
        let without_role_for_first = &TenantGrant { tenants: vec!["a"], ..member.clone() };
        for (grant, sent, http_and_grpc) in [
            (reader, "", ["d", "d"]),
            (reader, "team=a", ["denied"; 2]),
            (admin, "", ["d operator"; 2]),
            (gateway, "", ["d operator", "* operator"]),
            (gateway, "thanos-tenant=d", ["d", "* operator"]),
            (gateway, "x-scope-orgid=d", ["d", "d"]),
            (gateway, "team=c|a x-scope-orgid=a|c|a", ["a|c"; 2]),
            (gateway, "thanos-tenant=a x-scope-orgid=b", ["invalid"; 2]),
            (gateway, "team=a team=b", ["invalid"; 2]),
            (gateway, "team=", ["invalid"; 2]),
            (member, "", ["b", "a|b"]),
            (without_role_for_first, "", ["denied", "a"]),
            (without_role_for_first, "team=b", ["denied"; 2]),
            (member, "team=a|d", ["denied"; 2]),
        ] {
            let headers = |name: &str| {
                sent.split(' ')
                    .filter_map(|h| h.strip_prefix(name)?.strip_prefix('='))
                    .map(str::to_owned)
                    .collect()
            };
            let shown =
                [tenancy.of_http(grant, &headers), tenancy.of_grpc(grant, &headers)].map(
                    |found| match found {
                        Ok(access) => {
                            format!("{}{}", access.scope, if access.is_operator { " operator" } else { "" })
                        }
                        Err(TenantError::Denied(_)) => "denied".into(),
                        Err(TenantError::Invalid(_)) => "invalid".into(),
                        Err(TenantError::Unavailable(why)) => why,
                    },
                );
            assert_eq!(shown, http_and_grpc, "{grant:?} {sent}");
        }
    }
}
