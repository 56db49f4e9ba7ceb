//! What tenants see of the reports of nodes. These are filtered where the request arrives, because peers
//! report everything.

use koios_peer_calls::rule_reports::GroupReport;
use koios_tenant::TenantScope;
use serde_json::Value;

/// The entries of an object that belong to the tenants, by their visible names.
pub(crate) fn entries<'a>(
    scope: &'a TenantScope,
    stored: &'a Value,
) -> impl Iterator<Item = (&'a str, Value)> {
    stored
        .as_object()
        .into_iter()
        .flatten()
        .filter_map(|(name, v)| Some((scope.visible_name(name)?, v.clone())))
}

/// The marks that the data of the tenants may have, with `None` for data without one. `None` if it may have any.
pub(crate) fn marks(scope: &TenantScope) -> Option<Vec<Option<String>>> {
    let names = scope.names().filter(|_| scope.has_tenants())?;
    Some(names.iter().cloned().map(Some).chain(scope.contains(None).then_some(None)).collect())
}

/// Keeps the rule groups of the tenants.
pub(crate) fn retain_groups(scope: &TenantScope, groups: &mut Vec<GroupReport>) {
    groups.retain_mut(|group| {
        let Some(file) = scope.visible_name(&group.file) else { return false };
        group.file = file.to_owned();
        true
    });
}

/// The lines of `/metrics` that are about the tenants.
pub(crate) fn metrics(scope: &TenantScope, all: &str) -> String {
    let is_own = |line: &str| {
        let tenant = line
            .strip_prefix("koios_tenant_")
            .and_then(|rest| rest.split_once("tenant=\"")?.1.split_once('"'));
        tenant.is_some_and(|(tenant, _)| scope.contains(Some(tenant)))
    };
    let (mut shown, mut comments) = (String::new(), Vec::new());
    for line in all.split_inclusive('\n') {
        if line.starts_with("# HELP") {
            comments.clear();
        }
        if line.starts_with('#') {
            comments.push(line);
        } else if is_own(line) {
            shown.extend(comments.drain(..).chain([line]));
        }
    }
    shown
}
