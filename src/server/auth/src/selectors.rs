//! Reads the `selectors` of the access policy.

use std::collections::BTreeMap;

use koios_config::{AccessConfig, Grant};
use koios_model::{Labels, Matcher};
use koios_promql::parse_selector;
use koios_tenant::names::{FEDERATION_LABEL, STORED_LABEL};
use koios_tenant::with_external_labels;

/// Each selector of a policy by its text, as selectors for stored series, or why it is invalid.
pub(crate) struct ParsedSelectors(BTreeMap<String, Result<Vec<Vec<Matcher>>, String>>);

impl ParsedSelectors {
    pub(crate) fn new(config: &AccessConfig, external: &Labels) -> Self {
        let grants = config.principals.iter().map(|entry| &entry.grant).chain([&config.anonymous]);
        let read =
            |text: &String| (text.clone(), parse(text).map(|set| with_external_labels(&set, external)));
        Self(grants.flat_map(|grant| &grant.selectors).map(read).collect())
    }

    /// `None` if the entry has no selectors. An invalid one shows no series.
    pub(crate) fn of(&self, grant: &Grant) -> Option<Vec<Vec<Matcher>>> {
        let valid = grant.selectors.iter().filter_map(|text| self.0.get(text)?.clone().ok());
        (!grant.selectors.is_empty()).then(|| valid.flatten().collect())
    }

    pub(crate) fn problems(&self) -> impl Iterator<Item = String> {
        self.0
            .iter()
            .filter_map(|(text, parsed)| Some(format!("selector `{text}`: {}", parsed.as_ref().err()?)))
    }
}

fn parse(text: &str) -> Result<Vec<Matcher>, String> {
    // PromQL takes a selector like `{team!="a"}` only with a further matcher.
    let negative = || {
        let widened = parse_selector(&format!("{{a='b',{}", text.trim_start().strip_prefix('{')?)).ok()?;
        Some(widened[1..].to_vec()).filter(|matchers| !matchers.is_empty())
    };
    let matchers = parse_selector(text)
        .or_else(|e| negative().ok_or_else(|| format!("{e}. Write it like {{team=\"shop\"}}")))?;
    if matchers.iter().any(|m| [STORED_LABEL, FEDERATION_LABEL].contains(&&*m.name)) {
        return Err("it cannot choose tenants. Name them in `tenants`".to_owned());
    }
    Ok(matchers)
}
