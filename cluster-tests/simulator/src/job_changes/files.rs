//! The configuration of a node, and the targets that follow from it.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_cluster::document::digest;
use koios_versions::{FoundJob, TargetMark, Version};

use crate::rng::Rng;

/// All files name these machines: two in a static list, two in a target file, and one that discovery finds.
pub const MACHINES: u64 = 5;
const TARGET_FILE: u64 = 100;
const DISCOVERED_JOB: u64 = 10;

/// What differs between the files of the nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Files {
    pub name: u64,
    /// A label or a path, from relabelling and from the target file.
    relabelled: u64,
    listed: u64,
    metric_relabelling: u64,
    has_extra_target: bool,
}

/// What all nodes have in common.
#[derive(Clone, Copy, Debug)]
pub struct Site {
    pub interval_ms: i64,
    /// Whether changes are of URLs, or else of labels. Targets that differ in both are different targets.
    pub changes_urls: bool,
    /// Varies the keys, and so the scheduled times.
    pub salt: u64,
}

impl Files {
    pub fn changed(mut self, site: Site, rng: &mut Rng) -> Self {
        match rng.below(6) {
            0 if !site.changes_urls => self.name ^= 1,
            1 => self.listed = (self.listed + 1 + rng.below(2)) % 3,
            2 => self.metric_relabelling ^= 1,
            3 => self.has_extra_target ^= true,
            _ => self.relabelled = (self.relabelled + 1 + rng.below(3)) % 4,
        }
        self
    }

    /// The job of the files.
    pub fn job(self, site: Site) -> Arc<FoundJob> {
        let settings = digest(&(self.relabelled, self.metric_relabelling, self.has_extra_target));
        let file = TARGET_FILE + self.name;
        let mark = |machine| {
            let is_listed = matches!(machine, 2 | 3);
            let variant = digest(&(self.relabelled, is_listed.then_some(self.listed)));
            let file = is_listed.then_some(Version { register: file, rank: 0 });
            TargetMark {
                file,
                form: digest(&self.metric_relabelling),
                ..site.mark(self.name, machine, variant)
            }
        };
        let marks = (0..4).chain(self.has_extra_target.then_some(MACHINES)).map(mark).collect();
        let digests = BTreeMap::from([(self.name, settings), (file, 1 + self.listed)]);
        Arc::new(FoundJob { register: self.name, digests, marks })
    }
}

impl Site {
    fn mark(self, job: u64, machine: u64, variant: u64) -> TargetMark {
        let (of_labels, of_url) = if self.changes_urls { (0, variant) } else { (variant, 0) };
        let (labels, url) = (digest(&(job, machine, of_labels)), digest(&(machine, of_url)));
        // The oracle reads the machine from the lowest byte.
        let labels = labels << 8 | machine & 0xff;
        TargetMark {
            key: digest(&(self.salt, labels, url)),
            labels,
            url,
            url_and_instance: url,
            interval_ms: self.interval_ms,
            timeout_ms: self.interval_ms / 2,
            job: Version { register: job, rank: 0 },
            ..TargetMark::default()
        }
    }

    /// The job of discovery at an answer of the source: pods come and go with each, and the last machine changes with some.
    pub fn discovered_job(self, answer: u64) -> Arc<FoundJob> {
        let pods = (answer..answer + 2).map(|pod| self.mark(DISCOVERED_JOB, 100 + pod % 100, pod));
        let marks = pods.chain([self.mark(DISCOVERED_JOB, MACHINES - 1, answer / 7)]).collect();
        Arc::new(FoundJob { register: DISCOVERED_JOB, digests: [(DISCOVERED_JOB, 1)].into(), marks })
    }
}
