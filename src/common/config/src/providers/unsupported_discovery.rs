//! The service discovery of Prometheus 3.14 that is not supported: whole mechanisms, and roles of `aws_sd_configs`.
//!
//! A file that uses it stays valid. The job finds no targets there, and the node says so.

use crate::reader::section_reader::Section;

const MECHANISMS: &[&str] = &["oci_sd_configs"];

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
