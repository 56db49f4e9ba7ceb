//! One node lists a shared bucket regularly, and each node fetches the listing of a peer that knows something new.
//!
//! The lister is the first node in rendezvous order among the ready ones that report that they read the bucket, and
//! that can be reached. Each node decides that by its own view: two listers only cost requests. News is a changed digest
//! of a peer that differs from this node's: that of its visible blocks, which gossip spreads at once, or that of all its
//! blocks and marks in its report. If the peer cannot tell its listing, as a dead or an old one, this node lists the
//! bucket once. Bound: one request to a peer at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_cluster::{ClusterView, Gossip, Member, ranked};
use koios_objstore::BucketAccess;
use koios_peer_calls::{CallRefusal, PeerCalls, PeerClients, Report};
use koios_store::PeerListing;
use serde::{Deserialize, Serialize};

use crate::block_storage::BlockStorage;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

koios_peer_calls::peer_call! {
    /// The blocks and marks that a node knows. A node that cannot read the bucket has no answer.
    ListingCall = Read("listing", ()) -> PeerListing;
}

/// The report of a node that can read a shared bucket.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct BucketReport {
    /// `Listing::digest`.
    listing: u64,
    /// `ListingRole::set_open_wals`.
    open_wals: u64,
    /// The lister also keeps the identity of the bucket and its mirrors, so it should be able to write.
    is_writable: bool,
    /// Always true, and not read. Without it, nodes of the previous release renew the record of the cluster too.
    #[serde(skip_deserializing)]
    renews_record: bool,
}

impl Report for BucketReport {
    const NAME: &'static str = "bucket";
}

/// The digest of a node's visible blocks, and that of its listing. `None` where it is unknown.
type Digests = [Option<u64>; 2];

/// The digests of each peer that this node has dealt with.
#[derive(Default)]
pub struct SeenDigests(BTreeMap<String, Digests>);

impl SeenDigests {
    /// The index of the first of `peers` with news. All others without news count as dealt with.
    fn first_with_news(&mut self, own: Digests, peers: &[(&Member, Digests)]) -> Option<usize> {
        let (before, mut first) = (std::mem::take(&mut self.0), None);
        for (index, (peer, digests)) in peers.iter().enumerate() {
            let seen = before.get(&peer.name).copied().unwrap_or_default();
            let has_news = (0..2).any(|n| ![None, own[n], seen[n]].contains(&digests[n]));
            self.0.insert(peer.name.clone(), if has_news { seen } else { *digests });
            first = first.or(has_news.then_some(index));
        }
        first
    }

    /// Records that this node knows all that a node with the digests `learned` does.
    fn record(&mut self, learned: Digests, peers: &[(&Member, Digests)]) {
        for (peer, digests) in peers {
            let seen = self.0.entry(peer.name.clone()).or_default();
            (0..2).filter(|n| digests[*n] == learned[*n]).for_each(|n| seen[n] = digests[n]);
        }
    }

    /// Has all listings that still differ fetched again.
    pub fn forget_listings(&mut self) {
        self.0.values_mut().for_each(|seen| seen[1] = None);
    }
}

/// The node that lists, among those with a report.
fn choose_lister(candidates: &[(Arc<Member>, BucketReport)]) -> Option<&(Arc<Member>, BucketReport)> {
    let has_writer = candidates.iter().any(|(_, report)| report.is_writable);
    let best = candidates.iter().filter(|(_, report)| report.is_writable == has_writer);
    let first = ranked(&Vec::from_iter(best.map(|(node, _)| node.clone())), 0).into_iter().next()?;
    candidates.iter().find(|(node, _)| node.name == first.name)
}

/// Keeps this node's role and its catalogue in step with the peers on its bucket.
#[derive(Clone)]
pub struct SharedListing {
    /// The bucket and its catalogue.
    pub storage: Arc<BlockStorage>,
    /// The members of the cluster.
    pub gossip: Arc<Gossip>,
    /// Calls the other nodes, and has their reports.
    pub peers: Arc<PeerClients>,
}

/// Lets peers ask for this node's listing.
pub fn register_calls(calls: &PeerCalls, storage: Arc<BlockStorage>) {
    calls.register_blocking::<ListingCall>(move |()| {
        let listing = storage.catalogue.listing.load_full().ok_or(CallRefusal::NoAnswer)?;
        Ok(listing.for_peer(storage.clock.mono_ns()))
    });
}

impl SharedListing {
    /// The report of a node that is alive and can be reached.
    fn report_of(&self, node: &Member) -> Option<BucketReport> {
        let is_there = node.is_alive() && !self.peers.reachability().is_ejected(&node.name, node.generation);
        self.peers.reports().get(node).filter(|_| is_there)
    }

    /// Publishes the report of this node, and decides who lists.
    pub fn update_role(&self, view: &ClusterView) {
        let BlockStorage { bucket, catalogue, own_bucket, .. } = &*self.storage;
        let report = catalogue.listing.load_full().filter(|_| !own_bucket).map(|listing| BucketReport {
            listing: listing.digest,
            open_wals: catalogue.role.open_wals.load(Ordering::Relaxed),
            is_writable: bucket.access() == BucketAccess::Writable,
            renews_record: true,
        });
        self.peers.reports().publish(report.as_ref());
        let on_bucket = view.members.values().filter(|m| m.is_ready() && m.record.bucket == bucket.id());
        let candidates = Vec::from_iter(on_bucket.filter_map(|m| Some((m.clone(), self.report_of(m)?))));
        let lister = choose_lister(&candidates).filter(|(node, _)| !own_bucket && node.name != view.me);
        catalogue.role.follows.store(lister.is_some(), Ordering::Relaxed);
        let open_wals = lister.map_or(0, |(_, report)| report.open_wals);
        catalogue.role.open_wals_of_lister.store(open_wals, Ordering::Relaxed);
    }

    /// Learns what one peer with news knows. Returns whether there was such a peer.
    pub async fn follow_news(&self, view: &ClusterView, seen: &mut SeenDigests) -> bool {
        let catalogue = &self.storage.catalogue;
        let (Some(me), Some(listing)) = (view.local_member(), catalogue.listing.load_full()) else {
            return false;
        };
        // The digest of a node that starts may be that of its last run.
        let on_bucket = view.peers().filter(|m| me.shares_bucket_with(m) && m.record.state.can_answer());
        let digests = |m: &Member| [Some(m.record.catalogue), self.report_of(m).map(|report| report.listing)];
        let mut peers: Vec<(&Member, Digests)> = on_bucket.map(|m| (&**m, digests(m))).collect();
        // Nodes begin at different peers, and with those that can answer.
        peers.sort_by_key(|(m, digests)| (digests[1].is_none(), m.name < me.name));
        let own = [Some(self.storage.view().digest()), Some(listing.digest)];
        let Some(index) = seen.first_with_news(own, &peers) else { return false };
        let ((peer, learned), asked_ns) = (peers[index], self.storage.clock.mono_ns());
        let listing = if peer.is_alive() {
            self.peers.call::<ListingCall>(peer, &(), CALL_TIMEOUT).await.ok()
        } else {
            None
        };
        if let Some(listing) = listing {
            if catalogue.actor.follow(listing, asked_ns).await {
                seen.record(learned, &peers);
            }
        } else if catalogue.refresh().await.is_ok() {
            // A listing has the blocks of all peers.
            peers.iter().for_each(|peer| seen.record(peer.1, std::slice::from_ref(peer)));
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use koios_test_members::member;

    use super::*;

    #[test]
    fn each_new_digest_is_fetched_from_one_peer_once() {
        let (b, c, mut seen) = (member("b", "z", 1), member("c", "z", 1), SeenDigests::default());
        let (old, new, marked) = ([Some(1), Some(10)], [Some(2), Some(20)], [Some(2), Some(21)]);
        assert_eq!(seen.first_with_news(old, &[(&b, old), (&c, [Some(1), None])]), None);
        assert_eq!(seen.first_with_news(new, &[(&b, old), (&c, [Some(1), None])]), None, "they are behind");

        let peers = [(&b, marked), (&c, marked)];
        assert_eq!(seen.first_with_news(new, &peers), Some(0));
        assert_eq!(seen.first_with_news(new, &peers), Some(0), "the first attempt has failed");
        seen.record(marked, &peers);
        assert_eq!(seen.first_with_news(new, &peers), None);
        seen.forget_listings();
        assert_eq!(seen.first_with_news(new, &peers), Some(0), "a lasting difference");
    }

    #[test]
    fn a_node_that_selects_other_blocks_is_no_news_for_ever() {
        let (b, mut seen) = (member("b", "z", 1), SeenDigests::default());
        let (own, peers) = ([Some(1), Some(10)], [(&b, [Some(2), Some(10)])]);
        assert_eq!(seen.first_with_news(own, &peers), Some(0));
        seen.record(peers[0].1, &peers);
        seen.forget_listings();
        assert_eq!(seen.first_with_news(own, &peers), None);
    }

    #[test]
    fn a_node_that_can_write_lists_first() {
        let candidate = |name: &str, is_writable| {
            (
                Arc::new(member(name, "z", 1)),
                BucketReport { listing: 0, open_wals: 0, is_writable, renews_record: false },
            )
        };
        for writer in ["a", "b", "c"] {
            let candidates = ["a", "b", "c"].map(|name| candidate(name, name == writer));
            assert_eq!(choose_lister(&candidates).unwrap().0.name, writer);
        }
        assert!(choose_lister(&[candidate("a", false)]).is_some() && choose_lister(&[]).is_none());
    }
}
