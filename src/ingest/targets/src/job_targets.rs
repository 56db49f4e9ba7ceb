//! The targets of one job, and the results of their scrapes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, Ordering};

use koios_config::ScrapeConfig;
use koios_model::ReplicaSlot;
use koios_scrape::{SharedFamilies, Target, TargetSet, TargetStatus};
use parking_lot::Mutex;

/// A target whose scrapes this node stores. Its scraper writes the results; its pool and requests read them.
pub struct ActiveTarget {
    /// Hash of the target. It selects the nodes that scrape it.
    pub key: u64,
    /// The position of this node among its holders.
    pub slot: AtomicU8,
    /// The result of the last scrape.
    pub status: Mutex<TargetStatus>,
    /// The metadata of its metrics.
    pub families: SharedFamilies,
    /// Scheduled time of the last scrape whose samples were stored, here or by enough other nodes, milliseconds.
    pub stored: AtomicI64,
    /// Number of samples of the last successful scrape; negative before the first scrape.
    pub samples: AtomicI64,
    /// Whether a peer would begin another target in its place if it did not hear this node.
    pub is_contested: AtomicBool,
}

impl ActiveTarget {
    /// A target before its first scrape.
    pub fn new(target: &Target, external_host: &str) -> Arc<Self> {
        Arc::new(Self {
            key: target.key,
            slot: AtomicU8::new(0),
            status: Mutex::new(TargetStatus::new(target, external_host)),
            families: SharedFamilies::default(),
            stored: i64::MIN.into(),
            samples: (-1).into(),
            is_contested: false.into(),
        })
    }

    pub(crate) fn slot(&self) -> ReplicaSlot {
        ReplicaSlot(self.slot.load(Ordering::Relaxed))
    }
}

/// The targets of one job.
#[derive(Clone)]
pub struct JobTargets {
    /// The settings of the job.
    pub config: Arc<ScrapeConfig>,
    /// Targets that this node holds.
    pub active: Vec<Arc<ActiveTarget>>,
    /// Targets that are now assigned to another node, and held here until that node has started.
    pub lingering: Vec<Arc<ActiveTarget>>,
    /// Targets that have vanished or give way to others, until their series have ended. They are not listed.
    pub ending: Vec<Arc<ActiveTarget>>,
    /// All targets that service discovery found.
    pub known: Arc<TargetSet>,
    /// When they begin.
    pub times: Arc<koios_versions::JobTimes>,
    /// Name of this machine in `globalUrl`.
    pub external_host: String,
}
