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

/// The labels that elements are matched by.
pub(super) fn signature(labels: &Labels, m: &VectorMatching) -> Labels {
    if m.on {
        return labels.keep(&m.labels);
    }
    labels.filtered(|name| name != METRIC_NAME && !m.labels.iter().any(|ignored| ignored == name))
}
