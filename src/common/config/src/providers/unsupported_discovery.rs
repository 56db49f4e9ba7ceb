//! The service discovery of Prometheus 3.14 that is not supported: whole mechanisms, and roles of `aws_sd_configs`.
//!
//! A file that uses it stays valid. The job finds no targets there, and the node says so.

use crate::reader::section_reader::Section;
use crate::reader::yaml::{YamlEntry, YamlKind};

const MECHANISMS: &[&str] = &["oci_sd_configs"];
const AWS_ROLES: &[&str] = &["ecs", "elasticache", "msk", "rds"];

/// The keys of the unsupported mechanisms that a job uses.
pub(crate) fn unsupported_mechanisms(job: &mut Section<'_>) -> Vec<&'static str> {
    MECHANISMS.iter().copied().filter(|key| job.skip(key)).collect()
}

pub(super) fn check_aws_role(s: &Section<'_>, role: &str) {
    if !matches!(role, "ec2" | "lightsail") {
        let cause = "only the roles `ec2` and `lightsail` are supported";
        s.invalid(1204, "role", cause, "list the targets in `file_sd_configs` or `http_sd_configs`");
    }
}

/// Whether an entry of the list `key` has a role that only Prometheus knows.
pub(super) fn has_unsupported_role(key: &str, entry: &[YamlEntry]) -> bool {
    let is_one = |e: &YamlEntry| matches!(&e.value.kind, YamlKind::Scalar { text, .. } if AWS_ROLES.contains(&text.as_str()));
    key == "aws_sd_configs" && entry.iter().any(|e| e.key == "role" && is_one(e))
}
