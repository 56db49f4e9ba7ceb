//! This node's part of `/api/v1/targets` as JSON. Names and order of the fields are those on the wire and in the HTTP API.

use std::collections::{BTreeMap, BTreeSet};

use koios_model::{Labels, cooperative};
use koios_peer_calls::api_calls::TargetSelection;
use koios_scrape::TargetStatus;
use serde::Serialize;

use crate::job_targets::JobTargets;

/// The targets of a node.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TargetList {
    /// One entry for each selected replica slot that the node scrapes.
    active: Vec<TargetEntry>,
    /// So many of them have their discovered labels in a line of their own: all or none.
    label_lines: usize,
    /// The keys of the other slots.
    unlisted_keys: Vec<String>,
    dropped: Vec<DroppedTarget>,
    /// For `TargetSelection::known_digests`.
    dropped_digests: BTreeMap<String, u64>,
    /// By job, including targets that are not listed.
    dropped_counts: BTreeMap<String, usize>,
    /// Problems of service discovery.
    warnings: BTreeSet<String>,
}

/// An active target.
#[derive(Serialize)]
pub(crate) struct TargetEntry {
    #[serde(flatten)]
    status: TargetStatus,
    /// Hash of the target, hexadecimal.
    key: String,
    /// The replica slot, if the node scrapes the target.
    #[serde(skip_serializing_if = "Option::is_none")]
    slot: Option<u8>,
    /// Whether the node scrapes it only until the new owner does.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    lingering: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DroppedTarget {
    discovered_labels: Labels,
    scrape_pool: String,
}

impl TargetEntry {
    pub fn new(status: TargetStatus, key: u64) -> Self {
        Self { status, key: format!("{key:016x}"), slot: None, lingering: false }
    }
}

impl TargetList {
    pub fn new(
        jobs: BTreeMap<String, JobTargets>,
        warnings: BTreeSet<String>,
        wanted: &TargetSelection,
    ) -> Self {
        let mut list = Self { warnings, ..Self::default() };
        for (name, job) in jobs {
            cooperative::yield_now();
            list.warnings.extend(job.config.discovery_warning());
            let is_wanted = wanted.job.as_ref().is_none_or(|job| *job == name);
            for (targets, lingering) in [(job.active, false), (job.lingering, true)] {
                for target in targets {
                    let entry = TargetEntry::new(target.status.lock().clone(), target.key);
                    if is_wanted && wanted.active {
                        list.active.push(TargetEntry { slot: Some(target.slot().0), lingering, ..entry });
                    } else {
                        list.unlisted_keys.push(entry.key);
                    }
                }
            }
            let digest = (is_wanted && wanted.dropped).then(|| job.known.dropped_digest());
            if let Some(digest) = digest.filter(|digest| wanted.known_digests.get(&name) != Some(digest)) {
                let entry =
                    |discovered_labels| DroppedTarget { discovered_labels, scrape_pool: name.clone() };
                list.dropped.extend(job.known.dropped().map(entry));
                list.dropped_digests.insert(name.clone(), digest);
            }
            list.dropped_counts.insert(name, job.known.dropped_count);
        }
        list
    }

    /// The response of `SelectedTargets`.
    pub fn into_lines(mut self, has_label_lines: bool) -> serde_json::Result<Vec<u8>> {
        let dropped = std::mem::take(&mut self.dropped);
        let mut discovered = Vec::new();
        if has_label_lines {
            discovered.extend(
                self.active.iter_mut().map(|entry| std::mem::take(&mut entry.status.discovered_labels)),
            );
        }
        self.label_lines = discovered.len();
        let mut lines = serde_json::to_vec(&self)?;
        for labels in discovered {
            cooperative::yield_now();
            lines.push(b'\n');
            serde_json::to_writer(&mut lines, &labels)?;
        }
        for target in dropped {
            cooperative::yield_now();
            lines.push(b'\n');
            serde_json::to_writer(&mut lines, &target)?;
        }
        Ok(lines)
    }
}
