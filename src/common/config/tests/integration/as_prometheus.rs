//! What Prometheus accepts is accepted: empty and default values, other spellings, parts without an effect.

use koios_config::{EscapingScheme, ScrapeConfig, parse};

fn job(fields: &str) -> ScrapeConfig {
    let text = format!("scrape_configs: [{{job_name: a, {fields}}}]");
    parse(&text, "").unwrap_or_else(|e| panic!("{e}")).scrape_configs.remove(0)
}

#[test]
fn empty_values_and_other_spellings_change_nothing() {
    for (written, plain) in [
        ("scheme: '', proxy_url: '', no_proxy: '', bearer_token: '', fallback_scrape_protocol: ''", ""),
        ("tls_config: {ca: '', ca_file: '', cert: '', key_file: ''}, kubernetes_sd_configs: []", ""),
        (
            "bearer_token_file: '', basic_auth: {password: '', password_file: f}",
            "basic_auth: {password_file: f}",
        ),
        ("proxy_url: 'http://p', proxy_from_environment: false", "proxy_url: 'http://p'"),
        ("sample_limit: 1e+06, label_limit: 0x10", "sample_limit: 1000000, label_limit: 16"),
        ("static_configs: [{targets: [a, ~, ''], labels: {b: }}]", "static_configs: [{targets: [a]}]"),
    ] {
        assert_eq!(job(written), job(plain), "{written}");
    }
    assert_eq!(
        parse("---\nstorage: {exemplars: {max_exemplars: -1}}\n---\n", "").unwrap().storage.max_exemplars,
        0
    );
    assert_eq!(job("metric_name_validation_scheme: legacy").escaping_scheme, EscapingScheme::Underscores);
}

#[test]
fn every_relabel_action_takes_every_field_at_its_default() {
    let rule = |fields: String| job(&format!("relabel_configs: [{{{fields}}}]")).relabel_configs;
    let defaults = [
        "source_labels: []",
        "source_labels: ",
        "separator: ;",
        "regex: (.*)",
        "modulus: 0",
        "modulus: ",
        "target_label: ''",
        "target_label: ",
        "replacement: $1",
    ];
    for (actions, needed) in [
        ("keep drop labelmap labeldrop LabelKeep", ""),
        ("replace keepequal dropequal lowercase uppercase", "target_label: t,"),
        ("hashmod", "target_label: t, modulus: 2,"),
    ] {
        for action in actions.split(' ') {
            for field in defaults.iter().filter(|f| !needed.contains(f.split(':').next().unwrap())) {
                assert_eq!(
                    rule(format!("{needed} action: {action}, {field}")),
                    rule(format!("{needed} action: {action}"))
                );
            }
        }
    }
}

#[test]
fn parts_that_are_not_read_keep_their_secrets() {
    let text = "remote_write: [{url: 'http://a', azuread: {oauth: {client_secret: hunter2}}}]\n\
        scrape_configs:\n- job_name: a\n  scrape_failure_log_file: failures\n  \
        consul_sd_configs: [{server: 'http://u:hunter2@c', token: hunter2, basic_auth: {password: hunter2}}]\n  \
        ec2_sd_configs: [{region: north, secret_key: hunter2, proxy_connect_header: {A: [hunter2]}}]\n  \
        oci_sd_configs: [{key_passphrase: hunter2}]\n  \
        oauth2: {client_id: a, token_url: 'http://a', client_certificate_key: hunter2}\n";
    let config = parse(text, "").unwrap();
    let shown = format!("{} {config:?}", config.redacted_yaml());
    assert!(!shown.contains("hunter2") && shown.contains("north"), "{shown}");
    let warning = config.scrape_configs[0].discovery_warning().unwrap();
    assert!(warning.contains("\"a\" has no targets from an entry of `oci_sd_configs`"), "{warning}");
    let shared = config.cluster_part();
    assert!(shared.jobs[0].has_secret);
    assert!(!shared.text(true, &|_| true).contains("failures"), "a peer must not choose a file to write");
}

#[test]
fn errors_name_what_is_hard_to_see() {
    for (text, want) in [
        ("```yaml\nglobal: {}\n```\n", "Markdown"),
        ("global:\n  scrape_interval:\u{a0}1s\n", "no-break space"),
        ("global:\n  scrape_interval:\u{a0}1s\n  scrape_timeout: 1s\n", "no-break space"),
        ("alerting: {alert_relabel_configs: [{action: labelmap, replacement: }]}", "valid label names"),
        ("global: {scrape_classic_histograms: true}", "always_scrape_classic_histograms"),
    ] {
        let error = parse(text, "").unwrap_err().to_string();
        assert!(error.contains(want), "{error}");
    }
}
