//! Reads and checks the entries of `koios.compact.retention_by_series`.

use koios_compact::series_changes::RetentionRule;
use koios_config::{Config, SeriesRetentionConfig};
use koios_node_storage::StorageError;
use koios_promql::parse_any_selector;

/// Checks the selectors that a configuration has for retentions and budgets.
///
/// # Errors
/// The first invalid selector or tenant.
pub fn check_selectors(config: &Config) -> Result<(), StorageError> {
    for budget in &config.koios.storage.series_budgets {
        let place = || format!("series_budgets: {}", budget.selector);
        parse_any_selector(&budget.selector).map_err(|e| StorageError::context(place(), e))?;
        let tenant = budget.tenant.as_deref().map(koios_tenant::names::check).transpose();
        tenant.map_err(|e| StorageError::context(place(), e))?;
    }
    retention_rules(&config.koios.compact.retention_by_series).map(drop)
}

/// Reads the entries of `retention_by_series`.
///
/// # Errors
/// The first invalid selector or tenant.
pub fn retention_rules(entries: &[SeriesRetentionConfig]) -> Result<Vec<RetentionRule>, StorageError> {
    let rule = |entry: &SeriesRetentionConfig| {
        let place = || format!("retention_by_series: {}", entry.selector);
        let matchers = parse_any_selector(&entry.selector).map_err(|e| StorageError::context(place(), e))?;
        entry
            .tenant
            .iter()
            .try_for_each(|name| koios_tenant::names::check(name))
            .map_err(|e| StorageError::context(place(), e))?;
        Ok(RetentionRule { matchers, tenant: entry.tenant.clone(), retention_ms: entry.retention_ms })
    };
    entries.iter().map(rule).collect()
}

/// The entries as a YAML list; empty if there are none.
pub fn rules_text(entries: &[SeriesRetentionConfig]) -> String {
    if entries.is_empty() {
        String::new()
    } else {
        koios_config::to_yaml(&entries.iter().map(SeriesRetentionConfig::to_value).collect())
    }
}

/// Whether an entry has a shorter retention for samples that nothing downsamples.
pub(crate) fn lacks_downsampling(entry: &SeriesRetentionConfig, config: &Config) -> bool {
    let compact = &config.koios.compact;
    entry.retention_ms[0] != entry.retention_ms[2] && !(compact.enabled && compact.downsampling)
}

/// One sentence for each entry that does not do what it says.
pub fn entry_warnings(config: &Config) -> Vec<String> {
    let entries = &config.koios.compact.retention_by_series;
    let rules = retention_rules(entries).unwrap_or_default();
    let mut warnings = Vec::new();
    for (at, (entry, rule)) in entries.iter().zip(&rules).enumerate() {
        let name = format!("the entry `{}` of retention_by_series", entry.selector);
        let covers = |earlier: &RetentionRule| {
            (earlier.tenant.is_none() || earlier.tenant == rule.tenant)
                && earlier.matchers.iter().all(|m| rule.matchers.contains(m))
        };
        if let Some(earlier) = rules[..at].iter().position(covers) {
            let earlier = &entries[earlier].selector;
            warnings.push(format!(
                "{name} never applies, because `{earlier}` comes first and matches all its series"
            ));
        } else if lacks_downsampling(entry, config) {
            warnings.push(format!(
                "{name} keeps raw samples for its longest retention, because downsampling is off"
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_that_do_not_apply_are_named() {
        let warnings = |keys: &str| {
            entry_warnings(&koios_config::parse(&format!("koios: {{compact: {{{keys}}}}}"), "").unwrap())
                .join("\n")
        };
        let list = |entries: [&str; 2]| {
            warnings(&format!(
                "retention_by_series: [{{{}, retention: 1d}}, {{{}, retention: 2d}}]",
                entries[0], entries[1]
            ))
        };
        assert!(list(["selector: '{}'", "selector: a"]).contains("`a` of retention_by_series never applies"));
        assert!(list(["selector: a", "selector: 'a{b=\"c\"}', tenant: t"]).contains("never applies"));
        assert_eq!(
            list(["selector: a", "selector: '{}'"]) + &list(["selector: a, tenant: t", "selector: a"]),
            ""
        );
        let raw = "retention_by_series: [{selector: a, retention: 1y, retention_raw: 7d}]";
        assert!(
            warnings(raw).is_empty() && warnings(&format!("{raw}, downsampling: false")).contains("is off")
        );
    }

    #[test]
    fn a_selector_may_match_everything() {
        for (text, count) in [
            ("{}", Some(0)),
            ("{a!=\"b\"}", Some(1)),
            ("up", Some(1)),
            ("", None),
            ("{a=}", None),
            ("{}[1m]", None),
        ] {
            assert_eq!(parse_any_selector(text).ok().map(|set| set.len()), count, "{text}");
        }
    }
}
