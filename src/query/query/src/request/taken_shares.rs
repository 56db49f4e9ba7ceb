//! The series that sites evaluate, and that a select therefore leaves out.

use std::sync::Arc;

use koios_block::BlockMeta;
use koios_model::Labels;

use crate::samples::site_share::has_labels;

/// The series with some external labels, as one site evaluates them.
#[derive(Clone, Debug)]
pub(crate) struct TakenShare {
    pub labels: Labels,
    /// Whether that site reads the bucket of this node too.
    pub has_bucket: bool,
    /// Its identity, if its own data is among the series. Its older blocks may have other labels.
    pub writer: Option<String>,
}

/// See the module documentation.
#[derive(Clone, Debug, Default)]
pub struct TakenShares(pub(crate) Arc<[TakenShare]>);

impl TakenShares {
    /// Whether a producer that a site has named is among them.
    pub(crate) fn has_producer(&self, labels: &Labels) -> bool {
        self.0.iter().any(|share| has_labels(labels, &share.labels))
    }

    /// Whether a block of this node's bucket is among them.
    pub(crate) fn has_block(&self, meta: &BlockMeta) -> bool {
        let has = |(name, value): (&str, &str)| {
            meta.thanos.as_ref().and_then(|t| t.labels.get(name)).is_some_and(|own| own == value)
        };
        self.0.iter().filter(|share| share.has_bucket).any(|share| {
            share.labels.iter().all(has)
                || (share.writer.is_some() && share.writer.as_deref() == meta.cluster())
        })
    }
}
