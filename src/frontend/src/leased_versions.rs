//! The versions that peers gave with a lease. While it holds, the same question is not asked again.
//!
//! Bound: `VERSIONS_MAX` small versions, each for as long as its lease lasts.

use std::collections::HashMap;
use std::sync::Arc;

use koios_cluster::Member;
use koios_query::Leases;
use koios_query::leases::Lease;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::version::NodeVersion;

const VERSIONS_MAX: usize = 4096;
/// A version with more sums is not kept. Each takes 16 bytes.
const SUMS_MAX: usize = 256;

/// Versions by the hash of question and peer.
#[derive(Default)]
pub(crate) struct LeasedVersions(Mutex<HashMap<u64, (Lease, Arc<NodeVersion>)>>);

fn key(question: u64, node: &Member) -> u64 {
    xxh3_64_with_seed(node.name.as_bytes(), question ^ node.generation)
}

impl LeasedVersions {
    /// The answer of `node` to the question with this hash, if its lease holds.
    pub fn get(&self, leases: &Leases, question: u64, node: &Member) -> Option<Arc<NodeVersion>> {
        let (lease, version) = self.0.lock().get(&key(question, node))?.clone();
        leases.is_valid(node, &lease).then_some(version)
    }

    pub fn insert(&self, question: u64, node: &Member, lease: Lease, version: &Arc<NodeVersion>) {
        let mut versions = self.0.lock();
        if versions.len() < VERSIONS_MAX && version.sums() <= SUMS_MAX {
            versions.insert(key(question, node), (lease, version.clone()));
        }
    }

    /// Frees the versions whose lease has run out.
    pub fn expire(&self, leases: &Leases) {
        let now = leases.now();
        self.0.lock().retain(|_, (lease, _)| !lease.is_over(now));
    }
}
