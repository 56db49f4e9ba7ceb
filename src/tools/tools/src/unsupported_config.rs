//! Settings that are valid but have no effect yet.
//!
//! They are logged at each load of the configuration and shown by `koios check config`. Their syntax is
//! checked like that of all other settings.

use koios_bucket_compaction::policy::switched_off;
use koios_config::{Config, MinTlsVersion, ScrapeConfig};

/// Returns one message per setting without effect.
pub fn unsupported_settings(config: &Config) -> Vec<String> {
    let without_effect = [
        ("runtime.gogc", config.runtime.gogc.is_some(), "Koios has no garbage collector"),
        (
            "storage.tsdb.stale_series_compaction_threshold",
            config.storage.tsdb.stale_series_compaction_threshold > 0.0,
            "series leave the head only when a block is cut",
        ),
    ];
    let notes = without_effect.into_iter().filter(|(_, is_set, _)| *is_set);
    let notes = notes.map(|(name, _, why)| format!("`{name}` has no effect here, because {why}"));
    let sets = config.alerting.alertmanagers.iter().map(|set| &set.targets);
    let of_jobs = config
        .scrape_configs
        .iter()
        .chain(sets)
        .flat_map(|job| [job.discovery_warning(), old_tls(job)])
        .flatten();
    notes
        .chain(of_jobs)
        .chain(switched_off(config, false))
        .chain(koios_bucket_compaction::retention_list::entry_warnings(config))
        .chain(config.empty_retentions.iter().cloned())
        .collect()
}

fn old_tls(job: &ScrapeConfig) -> Option<String> {
    let clients = job.http_sd_configs.iter().map(|sd| &sd.http).chain([&job.http]);
    let tls = clients.flat_map(|http| http.oauth2.iter().map(|o| &o.tls).chain([&http.tls]));
    let mut versions = tls.flat_map(|tls| [tls.min_version, tls.max_version]).flatten();
    versions.any(|v| matches!(v, MinTlsVersion::Tls10 | MinTlsVersion::Tls11)).then(|| {
        format!(
            "`TLS10` or `TLS11` as `min_version` or `max_version` of job {:?} has no effect here, because \
             only TLS 1.2 and 1.3 are supported",
            job.job_name
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<String> {
        let config = koios_config::parse(text, "").unwrap();
        unsupported_settings(&config).iter().map(|n| n.split('`').nth(1).unwrap_or("").to_owned()).collect()
    }

    #[test]
    fn settings_without_effect_are_reported() {
        assert!(names("scrape_configs: [{job_name: a}]").is_empty());
        assert_eq!(names("storage:\n  tsdb:\n    retention:\n"), ["storage.tsdb.retention"]);
        let text = "rule_files: [a.yml]\nremote_write: [{url: 'http://a/b'}]\nremote_read: [{url: 'http://a/b'}]\n\
                    otlp: {promote_scope_metadata: true}\ntracing: {endpoint: 'a:1'}\n\
                    alerting: {alertmanagers: [{static_configs: [{targets: ['a:1']}]}]}\n\
                    global: {query_log_file: q, scrape_failure_log_file: s}\nruntime: {gogc: -1}\n\
                    scrape_configs: [{job_name: a, dns_sd_configs: [{}], tls_config: {min_version: TLS10}}]";
        let all = "runtime.gogc dns_sd_configs TLS10";
        assert_eq!(names(text), all.split(' ').collect::<Vec<_>>());
    }
}
