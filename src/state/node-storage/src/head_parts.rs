//! Which blocks a time range of the head becomes: one for each replica slot and tenant.

use std::collections::BTreeSet;
use std::sync::Arc;

use koios_block::BlockMetaExtras;
use koios_block::meta::{KOIOS_SOURCE, ThanosMeta};
use koios_model::{Labels, Matcher, ReplicaSlot};
use koios_store::served_block::REPLICA_LABEL;
use koios_tenant::{BLOCK_LABEL, STORED_LABEL};
use koios_tsdb::{CutSeries, HeadView};

/// The series of one block.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeadPart {
    /// Their replica slot.
    pub slot: ReplicaSlot,
    /// `None` for the default tenant.
    pub tenant: Option<String>,
}

impl HeadPart {
    /// Every series of the heads is in exactly one of these parts. Some may be empty.
    pub fn all(views: &[Arc<HeadView>]) -> BTreeSet<Self> {
        let mut parts = BTreeSet::new();
        for view in views {
            let slots = view.slots_present();
            for tenant in view.label_values(STORED_LABEL, &[]).into_iter().map(Some).chain([None]) {
                parts.extend(slots.iter().map(|&slot| Self { slot, tenant: tenant.clone() }));
            }
        }
        parts
    }

    /// What to cut.
    pub fn series(&self) -> CutSeries {
        let matchers = vec![Matcher::equal(STORED_LABEL, self.tenant.clone().unwrap_or_default())];
        CutSeries { matchers, ..self.slot.into() }
    }

    /// Makes the text from which a block id is derived differ between tenants.
    pub fn origin(&self, origin: &str) -> String {
        self.tenant.as_ref().map_or_else(|| origin.to_owned(), |tenant| format!("{origin}\n{tenant}"))
    }

    /// The Thanos section of its block in a cluster with these external labels.
    pub fn extras(&self, external: &Labels) -> BlockMetaExtras {
        let labels = self.tenant.as_ref().map(|tenant| external.with(BLOCK_LABEL, tenant));
        block_meta_extras(labels.as_ref().unwrap_or(external), self.slot)
    }
}

/// Thanos section of `meta.json`: the external labels of the cluster and the replica slot.
pub fn block_meta_extras(external: &Labels, slot: ReplicaSlot) -> BlockMetaExtras {
    let mut labels: std::collections::BTreeMap<String, String> =
        external.iter().map(|(n, v)| (n.to_owned(), v.to_owned())).collect();
    labels.insert(REPLICA_LABEL.to_owned(), slot.to_string());
    let thanos = ThanosMeta { labels, source: KOIOS_SOURCE.to_owned(), ..ThanosMeta::default() };
    BlockMetaExtras { thanos: Some(thanos), ..BlockMetaExtras::default() }
}
