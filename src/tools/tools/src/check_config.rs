//! `koios check config`: checks configuration files and the files that they name, as `promtool check config` does.
//!
//! Rule files and target files are parsed, and targets are relabelled. Secrets must exist; a certificate or key
//! that cannot be used gets a warning. Nothing is sent over the network.

use std::path::PathBuf;
use std::process::ExitCode;

use koios_bucket_compaction::retention_list::check_selectors;
use koios_config::{Config, expand_globs};
use koios_http_client::HttpClient;
use koios_scrape::target::ADDRESS;
use koios_scrape::{FileDiscovery, TargetSet, static_groups};

use crate::unsupported_config;

/// Checks all files and prints the result for each.
pub fn run(files: &[PathBuf], is_syntax_only: bool) -> ExitCode {
    let mut failed = false;
    for file in files {
        // `load` also reports a file that cannot be read.
        let text = is_syntax_only.then(|| koios_model::read_text(file).ok()).flatten();
        match text.map_or_else(
            || koios_config::load(file),
            |text| koios_config::parse(&text, &file.to_string_lossy()),
        ) {
            Ok(config) => {
                let (found, mut faults) =
                    if is_syntax_only { Default::default() } else { named_files(&config) };
                faults.extend(refused_by_reload(&config));
                let state = if faults.is_empty() { "ok, " } else { "" };
                println!("{}: {state}{} scrape jobs", file.display(), config.scrape_configs.len());
                let notes = unsupported_config::unsupported_settings(&config);
                found.iter().chain(&notes).for_each(|line| println!("  {line}"));
                faults.iter().for_each(|fault| eprintln!("error: {fault}"));
                failed |= !faults.is_empty();
            }
            Err(errors) => {
                failed = true;
                eprintln!("{errors:#}");
            }
        }
    }
    if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// What a reload refuses in a configuration that can be read.
pub(crate) fn refused_by_reload(config: &Config) -> Vec<String> {
    let mistakes =
        config.discovery_mistakes().into_iter().map(|(part, why)| format!("{part} has a mistake in {why}"));
    mistakes.chain(check_selectors(config).err().map(|e| e.to_string())).collect()
}

/// `koios check web-config`, with the output of promtool.
pub fn web(files: &[PathBuf]) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for file in files {
        match koios_auth::web_file::WebFile::open(file) {
            Ok(web) => {
                eprintln!("{} SUCCESS", file.display());
                if web
                    .config
                    .last_good()
                    .is_some_and(|config| config.tls.is_none() && !config.requires_login())
                {
                    eprintln!(
                        "  warning: it has neither TLS nor users. A node that has had logins serves nobody with it"
                    );
                }
                web.warnings().iter().for_each(|warning| eprintln!("  warning: {warning}"));
            }
            Err(why) => {
                eprintln!("{} FAILED: {why}", file.display());
                code = ExitCode::FAILURE;
            }
        }
    }
    code
}

/// What the files that a configuration names contain, and what is wrong with them.
pub fn named_files(config: &Config) -> (Vec<String>, Vec<String>) {
    let (mut found, mut faults) = (Vec::new(), Vec::new());
    for path in expand_globs(&config.rule_files) {
        match koios_rules::read_rule_file(&path) {
            Ok(groups) => {
                let rules: usize = groups.iter().map(|g| g.rules.len()).sum();
                found.push(format!("{}: ok, {rules} rules", path.display()));
                let ignored =
                    koios_model::read_text(&path).ok().and_then(|text| koios_rules::ignored_documents(&text));
                found.extend(ignored.map(|why| format!("warning: {}: {why}", path.display())));
            }
            Err(why) => faults.push(why.to_string()),
        }
    }
    let jobs = config.scrape_configs.iter().map(|job| {
        let clients = job.http_sd_configs.iter().map(|sd| &sd.http).chain([&job.http]);
        (format!("job {:?}", job.job_name), &job.file_sd_configs, clients.collect::<Vec<_>>())
    });
    let alertmanagers = config
        .alerting
        .alertmanagers
        .iter()
        .map(|a| ("`alerting`".to_owned(), &a.targets.file_sd_configs, Vec::new()));
    for (owner, target_files, clients) in jobs.chain(alertmanagers) {
        for problem in FileDiscovery::new(target_files).poll().problems {
            // Target files may be written later, so their absence is no error.
            let list = if problem.path.exists() { &mut faults } else { &mut found };
            list.push(format!("{}: {} ({owner})", problem.path.display(), problem.cause));
        }
        for client in clients {
            let missing: Vec<_> = client.files().into_iter().filter(|path| !path.exists()).collect();
            faults.extend(
                missing.iter().map(|path| format!("{}: no such file, named in {owner}", path.display())),
            );
            // No error, as in promtool: pipelines check with empty files in place of the keys.
            if missing.is_empty()
                && let Err(why) = HttpClient::check(client)
            {
                found.push(format!("warning: {owner}: {why}"));
            }
        }
    }
    for job in &config.scrape_configs {
        let groups = [static_groups(job), FileDiscovery::new(&job.file_sd_configs).poll().groups].concat();
        for (labels, why) in TargetSet::from_groups(job, &groups).errors {
            faults.push(format!("target {:?} of job {:?}: {why}", labels.value(ADDRESS), job.job_name));
        }
    }
    if let Some(access) = config.koios.security.access.clone() {
        faults.extend(
            koios_auth::AccessPolicy::new(
                access,
                config.external_labels().clone(),
                &koios_model::SystemClock::shared(),
            )
            .check_files(),
        );
    }
    (found, faults)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_files_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        std::fs::write(path("good.yml"), "groups: [{name: a, rules: [{record: a, expr: up}]}]").unwrap();
        std::fs::write(path("bad.yml"), "groups: [{name: a, rules: [{record: a, expr: 'sum(up'}]}]").unwrap();
        std::fs::write(path("targets.json"), "[{").unwrap();
        let check = |text: &str| {
            std::fs::write(path("c.yml"), text).unwrap();
            named_files(&koios_config::load(path("c.yml")).unwrap())
        };
        assert_eq!(check("rule_files: [good.yml, none-*.yml]").0.len(), 1);
        let (_, faults) = check(
            "rule_files: [bad.yml, absent.yml]\nscrape_configs:\n- job_name: a\n  tls_config: {ca_file: ca.pem}\n  \
             file_sd_configs: [{files: [targets.json, later.json]}]",
        );
        assert_eq!(faults.len(), 4, "{faults:?}");
        assert!(faults[0].contains("bad.yml") && faults[1].contains("absent.yml"), "{faults:?}");
        let job = |fields: &str| check(&format!("scrape_configs: [{{job_name: a, {fields}}}]"));
        for (fields, want) in [
            ("oauth2: {client_id: a, token_url: 'http://a', client_secret_file: s}", "s: no such file"),
            ("http_headers: {X-Key: {files: [key]}}", "key: no such file"),
            ("static_configs: [{targets: [a], labels: {__scrape_timeout__: 1h}}]", "timeout"),
        ] {
            assert!(job(fields).1.concat().contains(want), "{fields}");
        }
        assert!(job("tls_config: {ca_file: good.yml}").0.concat().contains("no certificate in it"));
        assert_eq!(
            check("alerting: {alertmanagers: [{file_sd_configs: [{files: [targets.json]}]}]}").1.len(),
            1
        );
    }
}
