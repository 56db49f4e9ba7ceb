//! Entries of service discovery mechanisms: mistakes, files, and what other nodes get.

use koios_config::{Config, parse};

fn config(fields: &str) -> Config {
    parse(&format!("scrape_configs: [{{job_name: a, {fields}}}]"), "/etc/koios.yml").unwrap()
}

#[test]
fn a_mistake_costs_only_its_entry() {
    for (fields, want) in [
        ("dns_sd_configs: [{names: [a], type: a}]", "`port` is missing"),
        ("dns_sd_configs: {names: [a]}", "must be a list"),
        ("oci_sd_configs: [{region: r}]", "`tenancy` is missing"),
        ("consul_sd_configs: [{tokn: a}]", "did you mean `token`?"),
        ("hetzner_sd_configs: [{role: cloud}]", "did you mean `hcloud`?"),
        ("azure_sd_configs: [{subscription_id: s}]", "`client_secret` is missing"),
        ("ec2_sd_configs: [{filters: [{name: a}]}]", "`values` is missing"),
        ("nerve_sd_configs: [{servers: [a], paths: [b]}]", "not absolute"),
        ("eureka_sd_configs: [{server: 'ftp://u:hunter2@a'}]", "u:<secret>@a\" is not an http"),
    ] {
        let job = config(&format!("{fields}, vultr_sd_configs: [{{}}]")).scrape_configs.remove(0);
        let warning = job.discovery_warning().unwrap();
        assert!(warning.contains(want) && warning.contains("/etc/koios.yml:1"), "{warning}");
        assert_eq!(job.providers.iter().map(|p| p.mechanism).collect::<Vec<_>>(), ["vultr"]);
    }
}

#[test]
fn every_secret_is_masked_and_keeps_the_job_off_plain_connections() {
    for fields in [
        "azure_sd_configs: [{subscription_id: s, tenant_id: t, client_id: c, client_secret: hunter2}]",
        "marathon_sd_configs: [{servers: ['http://u:hunter2@a'], auth_token: hunter2}]",
        "openstack_sd_configs: [{role: instance, region: r, password: hunter2, application_credential_secret: hunter2}]",
        "ovhcloud_sd_configs: [{service: vps, application_key: a, application_secret: hunter2, consumer_key: hunter2}]",
        "stackit_sd_configs: [{project: p, private_key: hunter2, service_account_key: hunter2}]",
        "vultr_sd_configs: [{authorization: {credentials: hunter2}, http_headers: {A: {secrets: [hunter2]}}}]",
    ] {
        let config = config(fields);
        assert!(!format!("{} {config:?}", config.redacted_yaml()).contains("hunter2"), "{fields}");
        assert!(
            config.cluster_part().jobs[0].has_secret && config.scrape_configs[0].providers[0].has_secret()
        );
    }
}

#[test]
fn a_follower_gets_the_files_and_the_same_identity() {
    let own = config(
        "marathon_sd_configs: [{servers: ['http://a'], auth_token_file: t, tls_config: {ca_file: c}}]",
    );
    let mut copy =
        parse(&own.cluster_part().text(true, &|_| true), "/data/c.yml").unwrap().scrape_configs.remove(0);
    copy.replace_paths(&mut |path| format!("/copy{}", path.display()).into());
    assert_eq!(copy.paths(), ["/copy/etc/t", "/copy/etc/c"].map(std::path::PathBuf::from));
    assert_eq!(copy.providers[0].identity(), own.scrape_configs[0].providers[0].identity());
}

#[test]
fn servers_on_the_own_host_are_local() {
    for (host, want) in
        [("unix:///d.sock", true), ("tcp://[::1]:1", true), ("http://localhost", true), ("tcp://a:1", false)]
    {
        let config = config(&format!("docker_sd_configs: [{{host: '{host}'}}]"));
        assert_eq!(config.scrape_configs[0].providers[0].is_local(), want, "{host}");
    }
}
