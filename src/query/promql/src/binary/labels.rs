//! Label sets for binary operators.

use koios_model::format::go_quote;
use koios_model::labels::is_legacy_label_name;
use koios_model::{Labels, METRIC_NAME};

use crate::syntax::ast::VectorMatching;

/// Formats labels as `{__name__="a", b="c"}`, like Prometheus' error messages.
pub(crate) fn go_labels(labels: &Labels) -> String {
    let one = |(n, v): (&str, &str)| {
        let name = if is_legacy_label_name(n) { n.to_owned() } else { go_quote(n) };
        format!("{name}={}", go_quote(v))
    };
    format!("{{{}}}", labels.iter().map(one).collect::<Vec<_>>().join(", "))
}

/// Whether elements are matched by a label.
#[inline]
pub(crate) fn is_matched(name: &str, m: &VectorMatching) -> bool {
    let is_named = m.labels.iter().any(|label| label == name);
    if m.on { is_named } else { name != METRIC_NAME && !is_named }
}

/// The labels that elements are matched by.
pub(super) fn signature(labels: &Labels, m: &VectorMatching) -> Labels {
    labels.filtered(|name| is_matched(name, m))
}
