//! The slot label of the blocks that a node puts into a shared bucket. Pure.
//!
//! A Thanos compactor halts for the whole bucket when two blocks with equal labels overlap, and the blocks of Koios' nodes
//! do. So where such a compactor may work, the value of the label also names the writer.

use koios_block::BlockMeta;
use koios_block::meta::{REPLICA_LABEL, ThanosMeta};

/// When a Thanos compactor is assumed to work on the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ThanosCompactor {
    /// Koios compacts all blocks.
    Never,
    /// Once the bucket has a block that such a compactor wrote.
    IfSeen,
    /// Koios does not compact.
    Always,
}

/// How this node names slots.
#[derive(Clone, Debug)]
pub struct SlotNaming {
    /// Name of the label.
    pub label: String,
    /// See `ThanosCompactor`.
    pub compactor: ThanosCompactor,
}

impl Default for SlotNaming {
    fn default() -> Self {
        Self { label: REPLICA_LABEL.to_owned(), compactor: ThanosCompactor::Never }
    }
}

impl SlotNaming {
    /// Sets the slot label of a new block of Koios for the times `[range.0, range.1)`. `bucket` are the blocks that are
    /// there. Two writers that work at the same time must have different names.
    pub fn apply<'a>(
        &self,
        thanos: &mut ThanosMeta,
        range: (i64, i64),
        writer: &str,
        bucket: impl Iterator<Item = &'a BlockMeta> + Clone,
    ) {
        let Some(slot) = thanos.slot() else { return };
        let others = || bucket.clone().filter_map(|meta| Some((meta, meta.thanos.as_ref()?)));
        let is_beside_thanos = match self.compactor {
            ThanosCompactor::IfSeen => {
                others().any(|(meta, other)| other.source == "compactor" && meta.copied_tenant().is_none())
            }
            other => other == ThanosCompactor::Always,
        };
        if !is_beside_thanos && thanos.slot_label() == self.label {
            return;
        }
        thanos.set_slot_label(&self.label, slot, is_beside_thanos.then_some(writer));
        // A writer's own blocks overlap after a restart, and when samples come late.
        for number in (2..).take_while(|_| is_beside_thanos) {
            let is_same =
                |other: &ThanosMeta| other.labels == thanos.labels && other.downsample == thanos.downsample;
            if !others().any(|(meta, other)| {
                meta.min_time.max(range.0) < meta.max_time.min(range.1) && is_same(other)
            }) {
                return;
            }
            thanos.set_slot_label(&self.label, slot, Some(&format!("{writer}/{number}")));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_model::ReplicaSlot;

    fn add(bucket: &mut Vec<BlockMeta>, naming: &SlotNaming, writer: &str, range: (i64, i64)) -> String {
        let mut meta = crate::testing::meta(bucket.len() as u64, range, "koios", &[("replica", "1")]);
        naming.apply(meta.thanos.as_mut().unwrap(), range, writer, bucket.iter());
        let stored = BlockMeta::parse(&meta.to_json()).unwrap();
        assert!(stored.is_from_koios() && stored.slot() == ReplicaSlot(1), "{stored:?}");
        bucket.push(stored);
        Vec::from_iter(meta.external_labels().iter().map(|(n, v)| format!("{n}={v}"))).join(",")
    }

    #[test]
    fn blocks_with_equal_labels_never_overlap_beside_a_thanos_compactor() {
        let (mut bucket, naming) =
            (Vec::new(), SlotNaming { label: "slot".into(), compactor: ThanosCompactor::IfSeen });
        assert_eq!(add(&mut bucket, &naming, "a", (0, 10)), "slot=1");
        bucket[0].thanos.as_mut().unwrap().source = "compactor".into();
        for (writer, range, labels) in [
            ("a", (10, 15), "slot=1-koios-a"),
            ("b", (10, 20), "slot=1-koios-b"),
            ("a", (10, 20), "slot=1-koios-a/2"),
            ("a", (20, 30), "slot=1-koios-a"),
        ] {
            assert_eq!(add(&mut bucket, &naming, writer, range), labels);
        }
    }
}
