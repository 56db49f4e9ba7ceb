//! Reads and writes the records of the clusters in a bucket. Bound: the `RECORDS_MAX` newest ones are read.

use futures::{StreamExt, TryStreamExt, stream};
use koios_node_storage::{StorageError, objects};
use koios_objstore::Bucket;
use koios_store::installations::ClusterRecord;

const FOLDER: &str = "_koios/clusters";
const RECORDS_MAX: usize = 1000;
const READS_AT_ONCE: usize = 16;

fn path(cluster: &str) -> String {
    format!("{FOLDER}/{cluster}")
}

/// The records of a bucket, as one cluster sees them.
pub(super) struct Records {
    pub own: ClusterRecord,
    /// Whether the bucket has `own`.
    pub is_stored: bool,
    pub others: Vec<ClusterRecord>,
}

impl Records {
    /// Reads all records. `own` stands in for that of its cluster if there is none.
    ///
    /// # Errors
    /// Those of the store, or a damaged record: without it the blocks of its cluster could be taken for own ones.
    pub async fn read(bucket: &Bucket, own: ClusterRecord) -> Result<Self, StorageError> {
        let mut listed = bucket.objects(FOLDER).await?;
        listed.sort_by_key(|(path, _, written_ms)| (*path != self::path(&own.cluster), -written_ms));
        koios_telemetry::log_state!(
            (listed.len() > RECORDS_MAX)
                .then(|| format!("{} instead of at most {RECORDS_MAX}", listed.len())),
            "too many records of clusters in the bucket; those that were renewed longest ago are not read",
            folder = FOLDER
        );
        listed.truncate(RECORDS_MAX);
        let read = |(path, ..): (String, u64, i64)| async move { objects::read_json(bucket, &path).await };
        let found: Vec<Option<ClusterRecord>> =
            stream::iter(listed).map(read).buffered(READS_AT_ONCE).try_collect().await?;
        let (mut stored, others): (Vec<_>, _) =
            found.into_iter().flatten().partition(|r| r.cluster == own.cluster);
        Ok(Self { is_stored: !stored.is_empty(), own: stored.pop().unwrap_or(own), others })
    }

    /// Reads again, for this cluster under its present identity. Returns the others as they were.
    pub async fn refresh(
        &mut self,
        bucket: &Bucket,
        cluster: &str,
    ) -> Result<Vec<ClusterRecord>, StorageError> {
        let mut now =
            Self::read(bucket, ClusterRecord { cluster: cluster.to_owned(), ..self.own.clone() }).await?;
        now.own.inherit(&self.own);
        Ok(std::mem::replace(self, now).others)
    }

    /// Writes the own record, and then deletes those of the clusters that it has `replaced`.
    pub async fn write(&mut self, bucket: &Bucket, replaced: &[String]) -> Result<(), StorageError> {
        objects::write_json(bucket, &path(&self.own.cluster), &self.own).await?;
        self.is_stored = true;
        for cluster in replaced {
            bucket.delete(&path(cluster)).await?;
            self.others.retain(|other| other.cluster != *cluster);
            tracing::info!(
                cluster,
                "took over the data of a cluster with these external labels that is gone"
            );
        }
        Ok(())
    }
}
