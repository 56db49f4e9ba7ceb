//! The entries of `koios.storage.series_budgets`.

use serde_json::{Value, json};

use super::at_least_one;
use crate::reader::section_reader::Section;

/// Each new series is compared with all of them.
const BUDGETS_MAX: usize = 1000;

/// How many series of a selector the head takes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeriesBudgetConfig {
    /// A series selector. It may match everything.
    pub selector: String,
    /// The only tenant whose series count.
    pub tenant: Option<String>,
    /// Their number in the cluster.
    pub series: u64,
}

impl SeriesBudgetConfig {
    /// Its keys, as a file has them.
    pub fn to_value(&self) -> Value {
        let mut value = json!({ "selector": self.selector, "series": self.series });
        self.tenant.iter().for_each(|tenant| value["tenant"] = json!(tenant));
        value
    }
}

fn budget(s: &mut Section<'_>) -> SeriesBudgetConfig {
    let selector = s.non_empty("selector").unwrap_or_else(|| {
        s.missing("selector", "write e.g. `'{team=\"shop\"}'`");
        String::new()
    });
    if !s.has("series") {
        s.missing("series", "write e.g. `100000`");
    }
    SeriesBudgetConfig { selector, tenant: s.non_empty("tenant"), series: at_least_one(s, "series", 1) }
}

pub(super) fn read(s: &mut Section<'_>) -> Vec<SeriesBudgetConfig> {
    let all = s.each("series_budgets", budget);
    let is_repeated = |(at, one): (usize, &SeriesBudgetConfig)| {
        all[..at].iter().any(|other| (&other.selector, &other.tenant) == (&one.selector, &one.tenant))
    };
    if all.len() > BUDGETS_MAX {
        let cause = format!("there are more than {BUDGETS_MAX} budgets");
        s.invalid(1201, "series_budgets", cause, "give several teams one budget, or use tenants");
    } else if all.iter().enumerate().any(is_repeated) {
        s.invalid(1201, "series_budgets", "two budgets have the same selector and tenant", "remove one");
    }
    all
}
