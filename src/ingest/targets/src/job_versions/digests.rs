//! The digests of a job, its target files and its targets. They are the same on all nodes, wherever their files are. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use koios_cluster::document::digest;
use koios_cluster::view::known_targets::is_machine_bound;
use koios_config::{ProviderConfig, RelabelRule, ScrapeConfig};
use koios_scrape::file_sd::FILE_PATH;
use koios_scrape::{GroupList, Target};
use koios_versions::{FoundJob, TargetMark, Version};
use serde_json::{Value, json};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The register of the job with this name.
pub fn job_register(name: &str) -> u64 {
    xxh3_64(name.as_bytes())
}

/// Only the last part of the path counts, because nodes keep one file in different directories.
fn file_register(job: u64, path: &str) -> u64 {
    xxh3_64_with_seed(path.rsplit('/').next().unwrap_or(path).as_bytes(), job)
}

fn rules(rules: &[RelabelRule]) -> Value {
    let fields = |r: &RelabelRule| {
        json!([
            r.source_labels,
            r.separator,
            r.regex.as_str(),
            r.modulus,
            r.target_label,
            r.replacement,
            r.action.as_str()
        ])
    };
    rules.iter().map(fields).collect()
}

/// Of the settings that change the series of a target, and not its key.
fn form_digest(job: &ScrapeConfig) -> u64 {
    digest(&json!([job.honor_labels, job.honor_timestamps, rules(&job.metric_relabel_configs)]))
}

/// Of all that decides the targets and their series. Timeouts, limits and credentials do not.
fn job_digest(job: &ScrapeConfig) -> u64 {
    let histograms = [
        job.scrape_native_histograms,
        job.convert_classic_histograms_to_nhcb,
        job.always_scrape_classic_histograms,
    ];
    let url = json!([job.scheme.as_str(), job.metrics_path, job.params]);
    let listed =
        Vec::from_iter(job.static_configs.iter().map(|group| (&group.targets, group.labels.hash64())));
    let files = job.file_sd_configs.iter().flat_map(|sd| &sd.files);
    let files =
        Vec::from_iter(files.map(|pattern| pattern.file_name().unwrap_or_default().to_string_lossy()));
    let http = job.http_sd_configs.iter().map(|sd| sd.url.reveal().to_owned());
    let providers = job.providers.iter().map(|sd| [sd.mechanism, sd.identity()].concat());
    let kubernetes = job.kubernetes_sd_configs.iter().map(|sd| {
        format!(
            "{:?}",
            (sd.role, &sd.connection.name, &sd.namespaces, sd.own_namespace, &sd.selectors, &sd.attach)
        )
    });
    let servers = Vec::from_iter(http.chain(providers).chain(kubernetes));
    let settings =
        json!([form_digest(job), job.scrape_interval_ms, url, histograms, rules(&job.relabel_configs)]);
    digest(&(settings, listed, files, servers)).max(1)
}

/// `files` has the groups of its target files, and `machine` is the address of this node.
pub fn found_job(
    job: &ScrapeConfig,
    files: Option<&GroupList>,
    targets: &[Target],
    machine: Option<IpAddr>,
) -> FoundJob {
    let register = job_register(&job.job_name);
    let mut digests = BTreeMap::from([(register, job_digest(job))]);
    for group in files.into_iter().flat_map(|groups| groups.iter()) {
        let shared = group.labels.without(&[FILE_PATH]).hash64();
        let of_targets =
            group.targets.iter().map(|target| xxh3_64_with_seed(&target.hash64().to_le_bytes(), shared));
        let sum = digests.entry(file_register(register, &group.source)).or_insert(1);
        *sum = of_targets.fold(*sum, u64::wrapping_add);
    }
    let (form, machine) = (form_digest(job), digest(&machine));
    let has_local_source = job.providers.iter().any(ProviderConfig::is_local);
    let mark = |target: &Target| {
        let kinds = [target.histograms.native, target.histograms.convert_classic, target.histograms.classic];
        let socket =
            target.unix_socket.as_ref().map_or(0, |path| xxh3_64(path.as_os_str().as_encoded_bytes()));
        let place = if is_machine_bound(target.key) { machine ^ socket } else { socket };
        let url = xxh3_64_with_seed(target.url.reveal().as_bytes(), place);
        let file = target.discovered_labels.get(FILE_PATH).map(|path| file_register(register, path));
        TargetMark {
            key: target.key,
            form: xxh3_64_with_seed(&kinds.map(u8::from), form.wrapping_add_signed(target.interval_ms)),
            labels: target.labels.hash64(),
            url,
            url_and_instance: xxh3_64_with_seed(target.labels.value("instance").as_bytes(), url),
            interval_ms: target.interval_ms,
            timeout_ms: target.timeout_ms,
            honors_labels: job.honor_labels,
            has_local_source,
            job: Version { register, rank: 0 },
            file: file.map(|register| Version { register, rank: 0 }),
        }
    };
    FoundJob { register, digests, marks: targets.iter().map(mark).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest_of(keys: &str) -> u64 {
        let config = koios_config::parse(&format!("scrape_configs: [{{job_name: a, {keys}}}]"), "").unwrap();
        job_digest(&config.scrape_configs[0])
    }

    #[test]
    fn each_entry_of_discovery_is_part_of_the_version_and_no_directory_or_password() {
        let versions = [
            "static_configs: [{targets: [a]}]",
            "static_configs: [{targets: [a], labels: {b: c}}]",
            "file_sd_configs: [{files: [/one/a.yml]}]",
            "file_sd_configs: [{files: [/one/b.yml]}]",
            "http_sd_configs: [{url: 'http://a/1'}]",
            "http_sd_configs: [{url: 'http://a/2'}]",
            "dns_sd_configs: [{names: [a], type: A, port: 1}]",
            "dns_sd_configs: [{names: [a], type: A, port: 2}]",
            "consul_sd_configs: [{services: [a]}]",
            "consul_sd_configs: [{services: [b]}]",
            "kubernetes_sd_configs: [{role: pod}]",
            "kubernetes_sd_configs: [{role: node}]",
            "kubernetes_sd_configs: [{role: pod, namespaces: {names: [a]}}]",
        ];
        assert_eq!(std::collections::BTreeSet::from(versions.map(digest_of)).len(), versions.len());
        let elsewhere = "file_sd_configs: [{files: [/two/a.yml]}], basic_auth: {username: a, password: b}";
        assert_eq!(digest_of(elsewhere), digest_of(versions[2]));
    }
}
