//! Whether rules read other sites.
//!
//! The rules of a cluster with data of its own are meant for that data: over all sites they would record twice what those record
//! too. A cluster that has had such data remembers it, so that no evaluation after a restart reads more than the one before.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use koios_cluster::{ClusterView, Problem, state_file};
use koios_peer_calls::{NodeReports, Report};
use serde::{Deserialize, Serialize};

/// Published by a node that knows its cluster to have data of its own.
#[derive(Serialize, Deserialize)]
struct OwnDataReport(bool);

impl Report for OwnDataReport {
    const NAME: &'static str = "own_data";
}

/// Which data the rules of this node read.
pub struct RuleScope {
    all_sites: Option<bool>,
    collects_data: Box<dyn Fn() -> bool + Send + Sync>,
    has_own_data: AtomicBool,
    file: PathBuf,
}

impl RuleScope {
    /// `all_sites` is the choice of the operator. `collects_data` tells whether this node has scrape jobs, a Prometheus or pushed
    /// samples.
    pub fn open(
        storage: &Path,
        all_sites: Option<bool>,
        collects_data: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        let file = storage.join("cluster/own-data.json");
        let has_own_data = state_file::read(&file).unwrap_or(false).into();
        Self { all_sites, collects_data: Box::new(collects_data), has_own_data, file }
    }

    pub(crate) fn skips_sites(&self) -> bool {
        self.all_sites.map_or_else(|| self.has_own_data.load(Relaxed) || (self.collects_data)(), |all| !all)
    }

    /// Tells the peers of own data, and learns of theirs.
    pub(crate) fn exchange(&self, view: &ClusterView, reports: &NodeReports) {
        let is_reported = || view.peers().any(|peer| reports.get::<OwnDataReport>(peer).is_some());
        if !self.has_own_data.load(Relaxed) && ((self.collects_data)() || is_reported()) {
            self.has_own_data.store(true, Relaxed);
            let _ = koios_runtime::disk::blocking(|| state_file::write(&self.file, &true));
        }
        reports.publish(self.has_own_data.load(Relaxed).then_some(&OwnDataReport(true)));
    }

    /// For a cluster with rules and other sites, if the operator has not chosen.
    pub(crate) fn note(&self) -> Option<Problem> {
        let advice = "start its nodes with --rules.all-sites if they are meant for all sites, else with --rules.own-cluster";
        let cause = "rules do not read other sites, because this cluster has data of its own";
        (self.all_sites.is_none() && self.skips_sites()).then(|| Problem::note(cause, advice.to_owned()))
    }
}
