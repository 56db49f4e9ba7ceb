//! Describes this cluster, renews its record in the bucket, and compares that with the others.

use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{ClusterId, Gossip, KeyRing, Protections, RequiredProtections};
use koios_model::Reloadable;
use koios_node_storage::{BlockStorage, StorageError};
use koios_store::installations::{BlockOwners, ClusterRecord, NODES_MAX, Succession, node_key, secret_proof};
use koios_store::{BucketIssue, BucketNotice};

use super::records::Records;

/// Time between two renewals of the record, in an object store and in a directory.
const RENEWAL: Duration = Duration::from_secs(10);
pub(crate) const LOCAL_RENEWAL: Duration = Duration::from_secs(1);
/// Another cluster of this installation is gone when its record has not changed for this long, milliseconds.
const GONE_MS: i64 = 3_600_000;

/// What a node is for the installations of its bucket.
pub struct InstallationSetup {
    /// The bucket, its blocks and the external labels.
    pub storage: Arc<BlockStorage>,
    /// The members of the cluster.
    pub gossip: Arc<Gossip>,
    /// The secret and the identity of this node's cluster.
    pub ring: Arc<KeyRing>,
    /// Gets the protections that the clusters of the bucket have had.
    pub required: Arc<RequiredProtections>,
    /// Whether `--objstore.take-over` is set.
    pub takes_over: bool,
    /// Gets whether the data of the bucket is known to be this cluster's to delete.
    pub is_confirmed: Reloadable<Option<bool>>,
    /// Generation of the first process on this disk.
    pub born: u64,
    /// Whether the node stores no samples of its own.
    pub is_guest: bool,
    /// Whether it has the command line of a Thanos component.
    pub replaces_thanos: bool,
    /// Whether it is `koios compact`, which works with the records of the first installation.
    pub compacts_all_blocks: bool,
    /// Whether it used this bucket before that had records of installations.
    pub was_here_before: bool,
}

pub(crate) async fn within<T>(
    timeout: Duration,
    requests: impl Future<Output = Result<T, StorageError>>,
) -> Result<T, StorageError> {
    let late = |_| format!("the object store did not respond within {timeout:?}");
    tokio::time::timeout(timeout, requests).await.map_err(late)?
}

impl InstallationSetup {
    fn cluster(&self) -> Option<ClusterId> {
        self.ring.membership().cluster()
    }

    /// Whether the cluster `own` may replace `other`.
    pub(super) fn succession(&self, own: &ClusterRecord, other: &ClusterRecord) -> Succession {
        if self.takes_over { Succession::Proved } else { own.succession(other, &self.ring) }
    }

    /// The protections that all readers of this cluster's data must have.
    fn protections(&self) -> Protections {
        let all = self.required.get() - Protections::NODE_CERTIFICATES;
        // Each component of Thanos has logins of its own, and they do not hold for its data.
        if self.replaces_thanos { all & Protections::TENANTS } else { all }
    }

    pub(super) fn renewal(&self) -> Duration {
        self.storage.bucket.local_root().map_or(RENEWAL, |_| LOCAL_RENEWAL)
    }

    /// Whether this node renews the record.
    pub(super) fn renews(&self) -> bool {
        self.storage.catalogue.role.is_lister() || self.cluster().is_none()
    }

    /// The record of this cluster as it is now, without its installation and its past.
    pub(super) fn describe(&self) -> ClusterRecord {
        let (node, view, id) = (&self.storage.node, self.gossip.view(), self.cluster());
        let peers = view.members.values().filter(|m| id.is_some() && m.is_ready() && m.name != *node);
        ClusterRecord {
            cluster: id.map_or_else(|| node_key(node, self.born), |id| id.to_string()),
            labels: self.storage.external.get().iter().map(|(n, v)| (n.to_owned(), v.to_owned())).collect(),
            nodes: std::iter::once(node).chain(peers.map(|m| &m.name)).take(NODES_MAX).cloned().collect(),
            replaces_thanos: self.replaces_thanos,
            written_ms: self.storage.clock.now_ms(),
            protections: self.protections().to_string(),
            secret_proof: secret_proof(&self.ring),
            ..ClusterRecord::default()
        }
    }

    /// The installation of the static peers among `others`, which may have different labels, as the nodes of a hash ring
    /// do. If they have chosen different ones before they met, all go to the one with the smallest id.
    pub(super) fn installation_of_peers<'a>(&self, others: &'a [ClusterRecord]) -> Option<&'a String> {
        let view = self.gossip.view();
        let keys = Vec::from_iter(view.members.values().map(|m| node_key(&m.name, m.record.born)));
        others.iter().filter(|other| keys.contains(&other.cluster)).map(|other| &other.installation).min()
    }

    /// Lets the node work by these records. The owners come first, because work begins when the installation is known.
    pub(super) fn apply(&self, records: &Records) {
        // A node reads the blocks of all installations.
        let all = records.others.iter().chain([&records.own]);
        self.required.add(all.map(|record| Protections::from_stored(&record.protections)).collect());
        self.is_confirmed.set(Some(self.takes_over || !records.own.is_unconfirmed));
        let mut own = records.own.clone();
        let mut others = records.others.clone();
        // Only the lister writes a change of the labels.
        own.set_labels(self.describe().labels);
        if self.is_guest && !records.is_stored {
            let id = own.installation.clone();
            others.extract_if(.., |o| o.installation == id).for_each(|host| own.inherit(&host));
        }
        let view = self.storage.view();
        let owners = BlockOwners::new(&own, &others);
        self.storage.own_blocks().set_owners(owners, view.newest_of_clusters());
        self.storage.bucket.set_installation(&own.installation);
    }

    /// One round of the loop. It `reads` the records of the others, or only renews its own.
    pub(super) async fn keep(&self, known: &mut Records, reads: bool) -> Result<(), StorageError> {
        let (bucket, now) = (&self.storage.bucket, self.describe());
        let mut gone = Vec::new();
        if reads || now.cluster != known.own.cluster {
            let before = known.refresh(bucket, &now.cluster).await?;
            if let Some(id) =
                self.installation_of_peers(&known.others).filter(|id| **id < known.own.installation)
            {
                known.own.installation.clone_from(id);
            }
            gone = self.compare(known, &before, now.written_ms);
        }
        if self.renews() && !self.is_guest {
            known.own.set_labels(now.labels);
        }
        self.apply(known);
        if if known.is_stored { self.renews() } else { !self.is_guest } {
            (known.own.nodes, known.own.written_ms) = (now.nodes, now.written_ms);
            (known.own.protections, known.own.secret_proof) =
                (self.protections().to_string(), now.secret_proof);
            known.own.is_unconfirmed &= !self.takes_over;
            known.write(bucket, &gone).await?;
        }
        Ok(())
    }

    /// Deals with other clusters in this installation or with these labels. `before` are their records at the last read.
    /// Returns those whose data this cluster has taken over.
    fn compare(&self, known: &mut Records, before: &[ClusterRecord], now_ms: i64) -> Vec<String> {
        let Records { own, others, is_stored } = known;
        let (mut gone, mut twin, decides) = (Vec::new(), None, *is_stored && self.renews());
        for other in others.iter().filter(|_| *is_stored) {
            let Some(earlier) = before.iter().find(|earlier| earlier.cluster == other.cluster) else {
                continue;
            };
            let (is_peer, has_labels) = (own.is_peer_of(other), other.labels == own.labels);
            let shares = decides && other.installation == own.installation;
            if earlier.written_ms == other.written_ms {
                let is_gone = now_ms.saturating_sub(other.written_ms) > GONE_MS;
                let succession = self.succession(own, other);
                if shares && is_gone && (is_peer || has_labels && succession != Succession::Refused) {
                    own.is_unconfirmed |= !is_peer && succession == Succession::Unconfirmed;
                    own.inherit(other);
                    gone.push(other.cluster.clone());
                }
            } else if has_labels && !is_peer {
                twin = Some(other);
            } else if shares && !is_peer && own.cluster > other.cluster {
                // One of the two has got labels of its own. The younger one leaves.
                own.become_separate(others);
            }
        }
        let notice = twin.map(|twin| BucketNotice {
            cause: format!(
                "another running cluster (nodes {}) writes to the bucket with the same external labels {}",
                twin.nodes.join(", "),
                twin.labels_text()
            ),
            advice: "give one of them other global.external_labels, or join them. Until then they may share \
                     stored rules and deletions"
                .to_owned(),
        });
        self.storage.view().status().set(BucketIssue::Installation, notice);
        gone
    }
}
