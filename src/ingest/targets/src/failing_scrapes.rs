//! Finds peers whose scrapes fail where those of this node succeed, as behind a firewall or without a credential file.
//!
//! Each node reports the targets that are down for it, and compares those of its peers with its own results. Bound:
//! `KEYS_MAX` targets in a report.

use std::collections::BTreeMap;
use std::time::Duration;

use koios_cluster::{ClusterView, Problem};
use koios_model::duration::parse_duration;
use koios_model::format::counted;
use koios_peer_calls::{NodeReports, Report};
use serde::{Deserialize, Serialize};

use crate::target_registry::TargetRegistry;

const KEYS_MAX: usize = 4096;
const CHECK_INTERVAL_MS: u64 = 2_000;
/// Two nodes may disagree for one scrape interval and this time, in which a report arrives.
const REPORT_DELAY: Duration = Duration::from_secs(5);

/// The keys of the targets whose last scrape has failed.
#[derive(Serialize, Deserialize)]
struct FailingTargets(Vec<u64>);

impl Report for FailingTargets {
    const NAME: &'static str = "failing_targets";
}

/// What earlier checks have found.
#[derive(Default)]
pub struct FailingScrapes {
    checked_ms: i64,
    /// Since when each peer has failed at a target that is up here.
    since_ms: BTreeMap<(String, u64), i64>,
    problems: Vec<Problem>,
}

impl FailingScrapes {
    /// Publishes this node's failures, and returns the problem of its peers. Call it about once a second.
    pub fn check(
        &mut self,
        view: &ClusterView,
        targets: &TargetRegistry,
        reports: &NodeReports,
        now_ms: i64,
    ) -> Vec<Problem> {
        if now_ms.abs_diff(self.checked_ms) < CHECK_INTERVAL_MS {
            return self.problems.clone();
        }
        let (up, mut down) = targets.by_health();
        down.sort_unstable();
        down.truncate(KEYS_MAX);
        reports.publish(Some(&FailingTargets(down)));
        let delay_ms = view.paced(REPORT_DELAY).as_millis() as i64;
        let (last, mut causes) = (std::mem::take(&mut self.since_ms), Vec::new());
        for peer in view.peers().filter(|peer| peer.is_ready()) {
            let keys = reports.get::<FailingTargets>(peer).map(|report| report.0).unwrap_or_default();
            let mut lasting = Vec::new();
            for target in keys.iter().filter_map(|key| up.get(key)) {
                let pair = (peer.name.clone(), target.key);
                let since_ms = last.get(&pair).copied().unwrap_or(now_ms);
                self.since_ms.insert(pair, since_ms);
                let status = target.status.lock();
                if now_ms - since_ms > parse_duration(&status.scrape_interval).unwrap_or(0) + delay_ms {
                    lasting.push(status.labels.value("instance").to_owned());
                }
            }
            causes.extend(lasting.first().map(|instance| {
                let (peer, count) = (&peer.name, counted(lasting.len(), "target"));
                format!(
                    "{peer} fails to scrape {count} that {} scrapes with success, such as {instance}",
                    view.me
                )
            }));
        }
        let advice = "check the firewall, DNS, credential files and disk of the node that fails. /targets has its errors";
        (self.checked_ms, self.problems) =
            (now_ms, causes.iter().map(|cause| Problem::degraded(cause, advice)).collect());
        self.problems.clone()
    }
}
