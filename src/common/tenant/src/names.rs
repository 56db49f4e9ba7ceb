//! Names of tenants, and how series, blocks and other stored things are marked with them.

use koios_model::{Labels, LabelsBuilder, MatchType, Matcher};

use crate::TenantError;

/// Holds the tenant of a stored series. Clients can neither set nor see it.
pub const STORED_LABEL: &str = "__koios_tenant__";
/// The external label of a tenant's blocks, as in Thanos.
pub const BLOCK_LABEL: &str = "tenant_id";
/// Repeats `BLOCK_LABEL` on the series of copied history that another program has read. They show neither label.
pub(crate) const COPIED_BLOCK_LABEL: &str = "__org_id__";
/// Shows the tenant in a query over several, as in Mimir.
pub const FEDERATION_LABEL: &str = "__tenant_id__";
/// The usual name of the default tenant, as in Thanos.
pub const DEFAULT_TENANT: &str = "default-tenant";
/// As in Mimir.
const NAME_BYTES_MAX: usize = 150;

/// Checks the name of a tenant.
///
/// # Errors
/// Which names are valid.
pub fn check(name: &str) -> Result<(), TenantError> {
    let is_plain = name.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b));
    if is_plain && name.len() <= NAME_BYTES_MAX && !["", ".", ".."].contains(&name) && !name.starts_with("__")
    {
        return Ok(());
    }
    Err(TenantError::Invalid(format!(
        "{:?} is not a valid tenant. Use 1 to {NAME_BYTES_MAX} letters, digits, `_`, `.` and `-`; not `.` or `..`, and \
         no `__` at the start",
        &name[..name.floor_char_boundary(NAME_BYTES_MAX)]
    )))
}

/// The mark of the one tenant to which the matchers of a select of stored series are restricted, if there is one.
pub fn selected_mark(matchers: &[Matcher]) -> Option<&str> {
    let is_restriction = |m: &&Matcher| m.name == STORED_LABEL && m.kind == MatchType::Equal;
    matchers.iter().rfind(is_restriction).map(|m| m.value.as_str()).filter(|mark| !mark.is_empty())
}

/// The labels with which a series from outside is stored. `None` is the default tenant. A `STORED_LABEL` that it brings
/// is renamed, like a scraped label that collides with one of the target.
pub fn stored_labels(mut labels: Labels, tenant: Option<&str>) -> Labels {
    if let Some(value) = labels.get(STORED_LABEL) {
        let exported = format!("exported_{STORED_LABEL}");
        labels = LabelsBuilder::from_labels(&labels).del(STORED_LABEL).set(&exported, value).build();
    }
    match tenant {
        Some(tenant) => labels.with(STORED_LABEL, tenant),
        None => labels,
    }
}

/// Names the tenant in the label `name`. As in Mimir, another value of that label moves to `original_NAME`, so that series
/// and alerts that differ only there stay apart.
pub fn with_tenant(labels: &Labels, name: &str, tenant: &str) -> Labels {
    let own = labels.get(name).filter(|own| *own != tenant);
    own.map_or_else(|| labels.clone(), |own| labels.with(&format!("original_{name}"), own)).with(name, tenant)
}

/// The name with which a metric family or a namespace of rules is stored. `None` is the default tenant.
pub fn stored_name(name: &str, tenant: Option<&str>) -> String {
    match tenant {
        None if !name.starts_with(STORED_LABEL) => name.to_owned(),
        _ => format!("{STORED_LABEL}:{}:{name}", tenant.unwrap_or_default()),
    }
}

/// The tenant and the name that `stored_name` was given.
pub fn split_name(stored: &str) -> (Option<&str>, &str) {
    let parts = stored.strip_prefix(STORED_LABEL).and_then(|rest| rest.strip_prefix(':')?.split_once(':'));
    parts.map_or((None, stored), |(tenant, name)| (Some(tenant).filter(|t| !t.is_empty()), name))
}

/// Whether a select with these matchers may read data with this value of `STORED_LABEL` or `BLOCK_LABEL`.
pub fn selects_tenant(matchers: &[Matcher], tenant: &str) -> bool {
    matchers.iter().all(|m| m.name != STORED_LABEL || m.matches(tenant))
}

/// The same condition on another label.
pub fn renamed(matcher: &Matcher, name: &str) -> Matcher {
    let mut renamed = matcher.clone();
    name.clone_into(&mut renamed.name);
    renamed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_or_label_changes_the_owner() {
        for tenant in [None, Some("a")] {
            for name in ["up", "", ":b:up", "__koios_tenant__:b:up", "__koios_tenant__::up"] {
                assert_eq!(split_name(&stored_name(name, tenant)), (tenant, name));
            }
            let stored = stored_labels(Labels::from_pairs([("A", "1"), (STORED_LABEL, "b")]), tenant);
            assert_eq!((stored.get(STORED_LABEL), stored.value("exported___koios_tenant__")), (tenant, "b"));
        }
        for name in ["", "..", "../a", "a:b", "a|b", "a b", "a\0", "__a", &"ä".repeat(99), &"a".repeat(151)]
        {
            assert!(check(name).is_err(), "{name}");
        }
    }
}
