//! What tenants see of the reports of nodes. These are filtered where the request arrives, because peers of older versions
//! report everything.

use koios_store::storeapi::api_resources::ApiResourceRequest;
use koios_tenant::TenantScope;
use serde_json::{Value, json};

use koios_query::thanos::rule_groups::each;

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

/// The visible parts of a node's report of metadata or exemplars, each in the form of a report.
pub(crate) fn report(scope: &TenantScope, resource: &ApiResourceRequest, mut report: Value) -> Vec<Value> {
    let series = |series: &mut Value| {
        let stored = super::restricted::labels_of(series.get("seriesLabels")?);
        let is_selected = scope.selectors().is_none_or(|selectors| selectors.matches(&stored));
        let visible = scope.visible_labels(&stored, false).filter(|_| is_selected)?;
        series["seriesLabels"] = Value::from_iter(&visible);
        Some(series.take())
    };
    match resource {
        // Several tenants may have a family of one name.
        ApiResourceRequest::Metadata(_) => {
            entries(scope, &report).map(|(name, v)| json!({ name: v })).collect()
        }
        ApiResourceRequest::Exemplars(_) => vec![each(&mut report).filter_map(series).collect()],
        _ => Vec::new(),
    }
}

/// Keeps the rule groups of the tenants.
pub(crate) fn retain_groups(scope: &TenantScope, groups: &mut Vec<Value>) {
    groups.retain_mut(|group| {
        group["file"] = json!(group["file"].as_str().and_then(|file| scope.visible_name(file)));
        group["file"].is_string()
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
