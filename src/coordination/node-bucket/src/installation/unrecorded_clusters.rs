//! What tells of clusters that keep no record in the bucket: those that have never written one, and those whose records were
//! deleted. Their archived WALs have their present labels and grow while they live. Blocks have the labels of their time.

use std::collections::BTreeMap;
use std::time::Duration;

use koios_node_storage::{BlockStorage, StorageError};
use koios_objstore::installation::FIRST_INSTALLATION;
use koios_store::installations::{ClusterRecord, newest_of_clusters, stream_labels, without_slot};
use koios_wal_archive::{archive_object, decisions};

/// Such a cluster is gone when its archives have not grown for this long. By default they do every 15 s.
pub(super) const ARCHIVE_SILENCE: Duration = Duration::from_secs(40);
const FIRST_READ_CHECK: Duration = Duration::from_millis(50);

/// The clusters with archived WALs in the folder of the first installation, as records.
pub(super) async fn archiving_clusters(storage: &BlockStorage) -> Result<Vec<ClusterRecord>, StorageError> {
    let bucket = storage.bucket.for_installation(Some(FIRST_INSTALLATION));
    let mut wals = Vec::from_iter(decisions::list_archived_objects(&bucket).await?);
    wals.sort_by_key(|(_, objects)| -objects.written_ms);
    let mut clusters: BTreeMap<String, ClusterRecord> = BTreeMap::new();
    for (wal, archived) in wals {
        let last = decisions::read_wal_state(&bucket, &wal).await?.last;
        let cluster =
            last.and_then(|(_, decision)| decision.cluster).map(|id| id.to_string()).unwrap_or_default();
        if let Some(known) = clusters.get_mut(&cluster) {
            known.nodes.push(wal.node);
            continue;
        }
        // Each object has the labels, so a damaged one does not hide the cluster.
        for number in archived.numbers.iter().rev() {
            let object = bucket.find(&wal.segment_key(*number)).await?;
            if let Some(Ok((index, _))) = object.as_deref().map(archive_object::decode) {
                let (labels, nodes, written_ms) = (index.external, vec![wal.node], archived.written_ms);
                let record = ClusterRecord { cluster, labels, nodes, written_ms, ..Default::default() };
                clusters.insert(record.cluster.clone(), record);
                break;
            }
        }
    }
    Ok(clusters.into_values().collect())
}

/// Whether the newest block of any other cluster has the labels of `own`; `None` if there is no such cluster.
pub(super) async fn blocks_have_labels(
    storage: &BlockStorage,
    own: &ClusterRecord,
) -> Result<Option<bool>, StorageError> {
    // A refresh would read a large bucket a second time. The caller limits the wait.
    while !storage.view().was_read() {
        tokio::time::sleep(FIRST_READ_CHECK).await;
    }
    let view = storage.view();
    let mut newest = newest_of_clusters(view.blocks().values().map(|meta| &**meta));
    newest.remove(&Some(own.cluster.as_str()));
    Ok(newest.values().map(|meta| stream_labels(meta) == without_slot(&own.labels)).max())
}
