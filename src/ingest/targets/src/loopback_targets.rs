//! Keeps targets at loopback addresses and Unix sockets on their machine. `koios_placement::loopback_claims` has the rules.
//!
//! `Discovery` calls it every second. A target that this node does not scrape is not among those that it knows, so
//! ownership needs no rule of its own. The claims are a `Report`, and are saved in `cluster/loopback-claims.json`. A node
//! that advertises a loopback address has all its peers on its machine, and changes nothing.

use std::path::{Path, PathBuf};

use koios_cluster::view::known_targets::machine_bound_key;
use koios_cluster::{ClusterView, Problem, state_file};
use koios_config::ScrapeConfig;
use koios_peer_calls::{NodeReports, PeerStates, Report};
use koios_placement::loopback_claims::{LoopbackClaims, LoopbackUse, Machines};
use koios_scrape::TargetSet;
use serde::{Deserialize, Serialize};

/// How long a claim waits for those of peers. Nodes of earlier versions report none. Milliseconds.
const REPORTS_TIMEOUT_MS: i64 = 10_000;

#[derive(Serialize, Deserialize)]
struct ClaimsReport(LoopbackClaims);

impl Report for ClaimsReport {
    const NAME: &'static str = "loopback_claims";
}

/// The decision for each loopback target of a job, by the hash of its labels; `None` where it is used like any target.
pub type LoopbackUses = Vec<(u64, Option<LoopbackUse>)>;

/// Which machines the loopback targets belong to, as far as this node knows.
pub struct LoopbackTargets {
    file: PathBuf,
    claims: LoopbackClaims,
    /// The claims that are saved and published.
    published: Option<LoopbackClaims>,
    merged: PeerStates<ClaimsReport>,
    /// Since when the report of some peer is missing.
    waiting_since_ms: Option<i64>,
}

impl LoopbackTargets {
    /// Reads the saved claims.
    pub fn open(state_dir: &Path) -> Self {
        let file = state_dir.join("loopback-claims.json");
        let saved = state_file::read(&file);
        Self {
            file,
            claims: saved.unwrap_or_default(),
            published: None,
            merged: PeerStates::default(),
            waiting_since_ms: None,
        }
    }

    /// Takes the claims of the peers. `None` if the cluster cannot have another machine.
    pub fn learn<'a>(
        &mut self,
        view: &'a ClusterView,
        reports: &NodeReports,
        is_followed: bool,
        now_ms: i64,
    ) -> Option<Machines<'a>> {
        // A node that knows claims is waiting for its address, as during the start of its machine.
        let has_claims = self.claims != LoopbackClaims::default();
        let me = view.local_member().filter(|me| has_claims || !me.record.rpc.ip().is_loopback())?;
        let mut is_waiting = false;
        for (peer, report) in self.merged.changed(view, reports, usize::MAX) {
            match report {
                Some(ClaimsReport(claims)) => self.claims.merge(claims),
                None => is_waiting |= !me.shares_machine_with(&peer),
            }
        }
        self.waiting_since_ms = is_waiting.then(|| self.waiting_since_ms.unwrap_or(now_ms));
        let knows_claims = self.waiting_since_ms.is_none_or(|since| now_ms - since >= REPORTS_TIMEOUT_MS);
        Machines::new(view, is_followed, knows_claims, now_ms)
    }

    /// Whether the decisions for a job still hold.
    pub fn is_current(&mut self, uses: &LoopbackUses, machines: Option<&Machines<'_>>) -> bool {
        uses.iter().all(|(labels, known)| machines.map(|m| self.claims.decide(*labels, m)) == *known)
    }

    /// Changes or removes the loopback targets of a job.
    pub fn apply(
        &mut self,
        job: &ScrapeConfig,
        set: &mut TargetSet,
        machines: Option<&Machines<'_>>,
    ) -> LoopbackUses {
        let mut uses = LoopbackUses::new();
        set.active.retain_mut(|target| {
            if !target.is_on_this_machine(job) {
                return true;
            }
            let labels = target.labels.hash64();
            let decision = machines.map(|m| self.claims.decide(labels, m));
            uses.push((labels, decision));
            match decision {
                None => return true,
                Some(LoopbackUse::Never | LoopbackUse::Undecided) => return false,
                Some(LoopbackUse::WithAddress(ip)) => target.name_machine(ip),
                Some(LoopbackUse::AsWritten) => {}
            }
            target.key = machine_bound_key(target.key);
            true
        });
        uses
    }

    /// Saves and publishes the claims if they have changed.
    pub fn publish<'a>(&mut self, reports: &NodeReports, uses: impl Iterator<Item = &'a LoopbackUses>) {
        self.claims.limit(uses.flatten().map(|(labels, _)| *labels));
        if self.published.as_ref() == Some(&self.claims) {
            return;
        }
        if self.claims != LoopbackClaims::default() {
            let _ = state_file::write(&self.file, &self.claims);
        }
        reports.publish(Some(&ClaimsReport(self.claims.clone())));
        self.published = Some(self.claims.clone());
    }
}

/// What `/cluster` says if targets are left to another machine.
pub fn note() -> Problem {
    let cause = "targets at loopback addresses are scraped only on the machine whose file names them";
    let advice = "give them an address that all nodes reach, if two machines are to scrape them";
    Problem::note(cause, advice.to_owned())
}
