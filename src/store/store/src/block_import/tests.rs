//! Every source into every target: the same order of checking, labelling and publishing.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use koios_block::meta::ThanosMeta;
use koios_block::{Block, BlockMetaExtras, BlockWriter};
use koios_compact::coordination::decision;
use koios_faulty_store::FaultyStore;
use koios_model::SampleColumns;
use koios_objstore::BucketConfig;
use koios_objstore::block_transfer::upload_block;

use super::*;
use crate::OwnBlocks;
use crate::testing::id;

/// Writes block 1 as a Prometheus does, without a `thanos` section.
fn write_block(parent: &Path) -> PathBuf {
    let (mut writer, mut samples) = (BlockWriter::create(parent, id(1)).unwrap(), SampleColumns::default());
    (0..500).for_each(|t| samples.push(t, (t * t) as f64));
    writer.add_series(&Labels::from_pairs([("a", "b")]), &koios_chunk::encode(&samples, 120)).unwrap();
    writer.finish(0, 500, BlockMetaExtras::default()).unwrap();
    parent.join(id(1).to_string())
}

fn damage(block: &Path) {
    let mut bytes = std::fs::read(block.join("chunks/000001")).unwrap();
    bytes[100] ^= 1;
    std::fs::write(block.join("chunks/000001"), bytes).unwrap();
}

async fn directory(dir: &Path) -> Bucket {
    Bucket::open(&BucketConfig::directory(dir), id(99)).await.unwrap()
}

fn imported(bucket: &Bucket, id: BlockId) -> BlockMeta {
    let block = Block::open(&bucket.local_block_dir(id).unwrap()).unwrap();
    assert_eq!(block.verify().unwrap().samples, 500);
    block.meta().clone()
}

#[tokio::test]
async fn every_source_reaches_every_target_with_its_labels_and_stays_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let (block, scratch) = (write_block(dir.path()), dir.path().join("scratch"));
    let local = directory(&dir.path().join("local")).await;
    let remote = Bucket::from_store(Arc::new(FaultyStore::in_memory(1)), None, id(98)).await.unwrap();
    for bucket in [&local, &remote] {
        upload_block(bucket, &block, id(1)).await.unwrap();
        bucket.put(&format!("{}/deletion-mark.json", id(1)), "{}").await.unwrap();
    }
    let of = |bucket| BlockSource::Bucket { bucket, id: id(1), scratch: &scratch, rate: None };
    let own = OwnBlocks::of_cluster(Labels::from_pairs([("site", "a")]), Arc::new(|| "c".to_owned()));
    let labelling =
        Labelling::Cluster { own: &own, bucket: &BTreeMap::new(), tenant: Some("t"), claims: true };
    for source in [BlockSource::Directory(&block, Check::Samples), of(&local), of(&remote)] {
        for kind in 0..3 {
            let root = tempfile::tempdir().unwrap();
            let to = directory(root.path()).await;
            let target = [
                ImportTarget::Directory(root.path()),
                ImportTarget::Shared(&to, "n"),
                ImportTarget::Plain(&to),
            ][kind];
            for _ in 0..2 {
                assert_eq!(import_block(source, labelling, target).await.unwrap(), id(1));
            }
            let meta = imported(&to, id(1));
            let labels = [("replica", "0"), ("site", "a"), (koios_tenant::BLOCK_LABEL, "t")];
            assert_eq!(meta.external_labels(), ThanosMeta::new("", labels).labels);
            assert!(meta.is_from_koios() && meta.cluster() == (kind > 0).then_some("c"), "{meta:?}");
            assert_eq!(meta.thanos.unwrap().files.len(), 3);
            assert_eq!(read_decision(&to, id(1)).await.unwrap().is_some(), kind == 1);
            assert!(!root.path().join(id(1).to_string()).join("deletion-mark.json").exists());
        }
    }
    assert!(BlockMeta::read(&block).unwrap().thanos.is_none());
    assert_eq!(std::fs::read_dir(scratch).unwrap().count(), 0);
}

#[tokio::test]
async fn a_damaged_block_leaves_nothing_in_the_target_unless_only_its_index_counts() {
    let dir = tempfile::tempdir().unwrap();
    let (block, to) = (write_block(dir.path()), directory(&dir.path().join("to")).await);
    damage(&block);
    let import = |check| {
        import_block(BlockSource::Directory(&block, check), Labelling::Keep, ImportTarget::Shared(&to, "n"))
    };
    assert!(matches!(import(Check::Samples).await, Err(ImportError::Unreadable(_))));
    assert_eq!(to.list_blocks().await.unwrap(), []);
    assert_eq!(import(Check::Index).await.unwrap(), id(1));
}

#[tokio::test]
async fn a_block_whose_upload_was_aborted_gets_another_id_and_keeps_its_sources() {
    let dir = tempfile::tempdir().unwrap();
    let (block, to) = (write_block(dir.path()), directory(&dir.path().join("to")).await);
    to.put(&decision::key(id(1)), BlockDecision::Abort { by: "m".into() }.to_json()).await.unwrap();
    let section = ThanosMeta::new("sidecar", [("site", "p")]);
    let source = BlockSource::Directory(&block, Check::Index);
    let import = || import_block(source, Labelling::Producer(&section), ImportTarget::Shared(&to, "n"));
    let new = import().await.unwrap();
    assert_eq!((import().await.unwrap(), to.list_blocks().await.unwrap()), (new, vec![new]));
    let meta = imported(&to, new);
    assert!(new != id(1) && meta.compaction.sources == [id(1)] && meta.is_foreign(), "{meta:?}");
}
