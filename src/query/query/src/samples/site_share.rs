//! The series that a site evaluates for another cluster, and how that one shows them.
//!
//! Invariant: they are selected and labelled as if the other cluster had fetched their chunks (`coordinator::endpoints`).

use koios_model::{Labels, Matcher};
use koios_promql::{WireReader, WireWriter};
use koios_tenant::TenantScope;
use koios_tenant::names::{BLOCK_LABEL, STORED_LABEL, renamed};

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteShare {
    /// The series are all those that have these labels.
    pub labels: Labels,
    /// External labels that the asking cluster has too, and does not show.
    pub hidden: Labels,
    /// The tenants of the request there.
    pub tenants: Option<TenantScope>,
}

/// Whether `labels` has all of `part`.
pub fn has_labels(labels: &Labels, part: &Labels) -> bool {
    part.iter().all(|(name, value)| labels.get(name) == Some(value))
}

/// The matchers for series that have all of these labels.
pub(crate) fn matchers_for(labels: &Labels) -> impl Iterator<Item = Matcher> {
    labels.iter().map(|(name, value)| Matcher::equal(name, value))
}

/// A matcher that no series satisfies, because no tenant has that name.
pub(crate) fn no_series() -> Matcher {
    Matcher::equal(STORED_LABEL, "/")
}

impl SiteShare {
    /// Changes the matchers of a query into those of a request to the site. Returns the share for the result.
    pub(crate) fn restrict(&self, matchers: &mut Vec<Matcher>) -> Self {
        let tenants = self.tenants.as_ref().map(|scope| scope.restrict(matchers));
        matchers.retain(|m| self.hidden.get(&m.name).is_none() || !m.matches(""));
        for m in matchers.iter_mut() {
            if self.hidden.get(&m.name).is_some() {
                *m = no_series();
            } else if m.name == STORED_LABEL {
                *m = renamed(m, BLOCK_LABEL);
            }
        }
        matchers.extend(matchers_for(&self.labels));
        Self { tenants, ..self.clone() }
    }

    /// The names of the labels that `shown` looks at or changes.
    pub(crate) fn label_names(&self) -> impl Iterator<Item = String> {
        let of_tenants = self.tenants.iter().flat_map(|scope| scope.label_names(true));
        self.hidden.iter().map(|(name, _)| name.to_owned()).chain(of_tenants)
    }

    /// The labels there, from those that the StoreAPI would send. `None` for a series of another tenant.
    pub(crate) fn shown(&self, labels: &Labels) -> Option<Labels> {
        let labels = labels.filtered(|name| self.hidden.get(name).is_none());
        let Some(scope) = &self.tenants else { return Some(labels) };
        let marked = labels.get(BLOCK_LABEL).map(|tenant| labels.with(STORED_LABEL, tenant));
        scope.visible_labels(marked.as_ref().unwrap_or(&labels), false)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut w = WireWriter::default();
        w.labels(&self.labels);
        w.labels(&self.hidden);
        w.list(self.tenants.as_slice(), |w, scope| {
            for text in [&scope.to_string(), scope.default_tenant(), scope.shown_label().unwrap_or_default()]
            {
                w.bytes(text.as_bytes());
            }
        });
        w.0
    }

    /// `None` if the bytes are malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let r = &mut WireReader::new(bytes);
        let (labels, hidden) = (r.labels()?, r.labels()?);
        let tenants = r.list(|r| Some(TenantScope::from_peer(&r.text()?, &r.text()?, &r.text()?)))?.pop();
        Some(Self { labels, hidden, tenants })
    }
}
