//! Keeps targets at loopback addresses and Unix sockets on their machine. `koios_placement::loopback_claims` has the rules.
//!
//! `Discovery` calls it every second. A target that this node does not scrape is not among those that it knows, so
//! ownership needs no rule of its own. The claims are a shared document. A node
//! that advertises a loopback address has all its peers on its machine, and changes nothing.

use std::sync::Arc;

use koios_cluster::document::Document;
use koios_cluster::view::known_targets::machine_bound_key;
use koios_cluster::{ClusterView, Problem};
use koios_config::ScrapeConfig;
use koios_documents::{Documents, Driver};
use koios_placement::loopback_claims::{LoopbackClaims, LoopbackUse, Machines};
use koios_scrape::TargetSet;

/// The decision for each loopback target of a job, by the hash of its labels; `None` where it is used like any target.
pub type LoopbackUses = Vec<(u64, Option<LoopbackUse>)>;

/// Which machines the loopback targets belong to, as far as this node knows.
#[derive(Clone)]
pub struct LoopbackTargets(Arc<Driver<LoopbackClaims>>);

impl LoopbackTargets {
    /// Reads the saved claims, and follows those of the peers.
    pub fn open(documents: &Documents) -> Self {
        Self(documents.follow_peers())
    }

    /// `None` if the cluster cannot have another machine.
    pub fn machines<'a>(
        &self,
        view: &'a ClusterView,
        is_followed: bool,
        now_ms: i64,
    ) -> Option<Machines<'a>> {
        // A node that knows claims is waiting for its address, as during the start of its machine.
        let has_claims = !self.0.read().claims.is_empty();
        view.local_member().filter(|me| has_claims || !me.record.rpc.ip().is_loopback())?;
        Machines::new(view, is_followed, now_ms)
    }

    fn decide(&self, labels: u64, machines: Option<&Machines<'_>>) -> Option<LoopbackUse> {
        let mut decision = None;
        self.0.change(|known| {
            let before = known.claims.len();
            decision = machines.map(|machines| known.decide(labels, machines));
            known.claims.len() > before
        });
        decision
    }

    /// Whether the decisions for a job still hold.
    pub fn is_current(&self, uses: &LoopbackUses, machines: Option<&Machines<'_>>) -> bool {
        uses.iter().all(|(labels, known)| self.decide(*labels, machines) == *known)
    }

    /// Changes or removes the loopback targets of a job.
    pub fn apply(
        &self,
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
            let decision = self.decide(labels, machines);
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

    /// Takes the targets in use, and publishes new claims at once: those of other machines must meet them in time.
    pub fn publish<'a>(&self, uses: impl Iterator<Item = &'a LoopbackUses>, now_ms: i64) {
        self.0.change(|known| {
            known.in_use = uses.flatten().map(|(labels, _)| *labels).collect();
            known.limit(now_ms)
        });
        let _ = self.0.save();
    }
}

/// What `/cluster` says if targets are left to another machine.
pub fn note() -> Problem {
    let cause = "targets at loopback addresses are scraped only on the machine whose file names them";
    let advice = "give them an address that all nodes reach, if two machines are to scrape them";
    Problem::note(cause, advice.to_owned())
}
