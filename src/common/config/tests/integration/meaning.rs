//! Reading configurations: defaults, inheritance, includes, secrets, several errors in one file.

use std::fs;
use std::path::Path;

use koios_config::{Config, ScrapeProtocol, SecretSource, WalSync, load, parse, parse_with_env};

fn good(name: &str) -> Config {
    load(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../config/good").join(name))
        .unwrap_or_else(|e| panic!("{e}"))
}

#[test]
fn no_file_has_every_default() {
    let c = Config::default();
    assert_eq!((c.global.scrape_interval_ms, c.global.scrape_timeout_ms), (60_000, 10_000));
    assert_eq!(c.storage.tsdb.retention_time_ms, None);
    assert_eq!((c.koios.storage.retention_ms, c.out_of_order_window_ms()), (15 * 86_400_000, 1_800_000));
    assert_eq!((c.koios.scrape.replicas, c.koios.cluster.name.as_str()), (2, "default"));
    assert!(c.scrape_configs.is_empty() && c.file.is_none());
    assert!(c.redacted_yaml().starts_with("global:\n  scrape_interval: 1m\n"), "{}", c.redacted_yaml());
}

#[test]
fn jobs_inherit() {
    let text = "global: {scrape_interval: 5s, sample_limit: 7, scrape_native_histograms: true}\n\
                scrape_configs: [{job_name: a}, {job_name: b, scrape_interval: 1m, sample_limit: 9, scrape_native_histograms: false}]";
    let c = parse(text, "x.yml").unwrap();
    let (a, b) = (&c.scrape_configs[0], &c.scrape_configs[1]);
    // The default timeout shrinks to the interval.
    assert_eq!((a.scrape_interval_ms, a.scrape_timeout_ms, a.limits.samples), (5000, 5000, 7));
    assert_eq!((b.scrape_interval_ms, b.scrape_timeout_ms, b.limits.samples), (60_000, 5000, 9));
    assert_eq!(a.scrape_protocols[0], ScrapeProtocol::PrometheusProto);
    assert_eq!(b.scrape_protocols, ScrapeProtocol::DEFAULT);
}

#[test]
fn full_file_is_read_field_by_field() {
    let c = good("full.yml");
    let job = &c.scrape_configs[0];
    assert_eq!(
        (job.scheme.as_str(), job.metrics_path.as_str(), job.limits.body_size),
        ("https", "/probe", 1 << 20)
    );
    assert_eq!(
        job.params,
        [
            ("module".to_owned(), vec!["http_2xx".to_owned()]),
            ("target".to_owned(), vec!["a".into(), "b".into()])
        ]
    );
    assert!(c.rule_files[0].ends_with("config/good/rules/*.yml"), "{:?}", c.rule_files);
    assert_eq!(c.rule_files[1], Path::new("/etc/koios/rules.yml"));
    let Some(SecretSource::File(ca)) = &job.http.tls.ca else { panic!("{:?}", job.http.tls) };
    assert!(ca.ends_with("config/good/ca.pem"));
    assert_eq!(c.remote_write[0].queue.max_backoff_ms, 10_000);
    assert_eq!(
        (c.storage.tsdb.retention_time_ms, c.koios.storage.retention_ms, c.koios.storage.wal_sync),
        (Some(30 * 86_400_000), 0, WalSync::Interval)
    );
    assert_eq!(c.koios.query.replica_labels, ["replica", "prometheus_replica"]);
    assert_eq!(c.tracing.as_ref().map(|t| (t.grpc, t.gzip)), Some((false, true)));
}

#[test]
fn secrets_are_never_shown() {
    let c = good("full.yml");
    assert_eq!(fs::read_to_string(c.file.as_ref().unwrap()).unwrap().matches("hunter2").count(), 12);
    let shown = c.redacted_yaml();
    assert!(!shown.contains("hunter2"), "{shown}");
    assert_eq!(shown.matches("<secret>").count(), 15, "{shown}");
    let debug = format!("{c:?}");
    assert!(!debug.contains("hunter2"), "{debug}");
    let proxy = c.scrape_configs[0].http.proxy.url.as_ref().unwrap();
    assert_eq!(proxy.reveal(), "http://user:hunter2@proxy:3128");
}

#[test]
fn errors_do_not_show_secrets_either() {
    let text = "scrape_configs:\n- job_name: a\n  basic_auth: {password: hunter2, password_file: x}\n  proxy_url: ftp://u:hunter2@h\n";
    let errors = parse(text, "x.yml").unwrap_err();
    assert_eq!(errors.0.len(), 2);
    let shown = format!("{errors:#} {errors:?} {}", errors.summary());
    assert!(!shown.contains("hunter2"), "{shown}");
    assert!(shown.contains("  basic_auth: {password: *******, password_file: x}"), "{shown}");
    assert!(shown.contains("\"ftp://u:<secret>@h\" is not an http or https URL"), "{shown}");
}

#[test]
fn scalars_keep_their_text() {
    let c = good("scalars.yml");
    let labels = c.external_labels();
    let want = [("a", "1"), ("b", "true"), ("c", "0x10"), ("d", "yes"), ("f", "1.50")];
    assert_eq!(labels.iter().collect::<Vec<_>>(), want);
    let job = &c.scrape_configs[0];
    assert_eq!((job.job_name.as_str(), job.honor_labels, job.honor_timestamps), ("1234", true, false));
    assert_eq!(job.static_configs[0].labels.value("on"), "off");
    assert_eq!(job.static_configs[0].targets, ["[::1]:9100", "10.0.0.1:80"]);
}

#[test]
fn merges_and_aliases() {
    let c = good("anchors.yml");
    let (a, b) = (&c.scrape_configs[0], &c.scrape_configs[1]);
    assert_eq!((b.job_name.as_str(), b.scrape_interval_ms), ("b", 10_000));
    assert_eq!(a.metric_relabel_configs, b.metric_relabel_configs);
    assert_eq!(c.global.scrape_timeout_ms, 5000);
}

#[test]
fn external_labels_expand_the_environment() {
    let env = |n: &str| (n == "REGION").then(|| "eu".to_owned());
    let text = "global: {external_labels: {a: '${REGION}-1', b: $REGION, c: $$x, d: '${GONE}'}}\nrule_files: ['$REGION.yml']";
    let c = parse_with_env(text, "", &env).unwrap();
    assert_eq!(c.external_labels().to_string(), "{a=\"eu-1\", b=\"eu\", c=\"$x\"}");
    assert_eq!(c.rule_files, [Path::new("$REGION.yml")]);
    assert!(
        c.redacted_yaml().contains("  external_labels:\n    a: eu-1\n    b: eu\n"),
        "{}",
        c.redacted_yaml()
    );
}

#[test]
fn all_mistakes_are_found_in_one_go() {
    let text = "global:\n  scrape_interval: 15\n  colour: red\nscrape_configs:\n  - job_name: a\n    scheme: htps\n  - job_name: a\n    kubernetes_sd_config: []\n\
                    consul_sd_config: []\n    relabel_configs:\n      - action: remove\n"
        .replace("consul_sd", "    consul_sd");
    let errors = parse(&text, "dir/x.yml").unwrap_err();
    let found: Vec<String> =
        errors.iter().map(|e| format!("{} {}:{}", e.id(), e.location.line, e.location.column)).collect();
    assert_eq!(
        found,
        ["E1201 2:20", "E1101 3:3", "E1204 6:13", "E1301 7:15", "E1101 8:5", "E1101 9:5", "E1204 11:17"]
    );
    let related = errors.0[3].related.as_ref().unwrap();
    assert_eq!((related.location.line, related.location.column), (5, 15));
    assert!(errors.summary().starts_with("dir/x.yml:2:20: ") && errors.summary().ends_with("(and 6 more)"));
    assert_eq!(errors.to_string().matches("\nerror[").count() + 1, 7);
}

#[test]
fn included_files_bring_jobs() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    fs::write(
        at("main.yml"),
        "global: {scrape_interval: 7s}\nscrape_config_files: ['jobs-*.yml']\nscrape_configs: [{job_name: a}]",
    )
    .unwrap();
    fs::write(at("jobs-1.yml"), "scrape_configs: [{job_name: b, file_sd_configs: [{files: [t.json]}]}]")
        .unwrap();
    let c = load(at("main.yml")).unwrap();
    assert_eq!(c.scrape_configs.iter().map(|j| j.job_name.as_str()).collect::<Vec<_>>(), ["a", "b"]);
    assert_eq!(
        (c.scrape_configs[1].scrape_interval_ms, &c.scrape_configs[1].file_sd_configs[0].files[0]),
        (7000, &at("t.json"))
    );
    fs::write(at("jobs-2.yml"), "scrape_configs: [{job_name: a}]").unwrap();
    let e = load(at("main.yml")).unwrap_err();
    assert_eq!((e.0.len(), e.0[0].number), (1, 1301));
    assert!(e.to_string().contains("jobs-2.yml") && e.to_string().contains("main.yml"), "{e}");
    fs::write(at("jobs-2.yml"), "global: {}").unwrap();
    assert_eq!(load(at("main.yml")).unwrap_err().0[0].number, 1101);
    let e = load(at("none.yml")).unwrap_err();
    assert!(e.to_string().contains("cannot read") && e.0[0].number == 1008, "{e}");
    fs::write(at("bytes.yml"), b"a: \xff").unwrap();
    assert!(load(at("bytes.yml")).unwrap_err().to_string().contains("line 1 is not text in UTF-8"));
}

#[test]
fn hostile_yaml_is_bounded() {
    // "Billion laughs" attack: each level contains ten aliases of the previous one.
    let mut text = "a0: &a0 [x]\n".to_owned();
    for i in 1..12 {
        let uses = vec![format!("*a{}", i - 1); 10].join(", ");
        text.push_str(&format!("a{i}: &a{i} [{uses}]\n"));
    }
    assert_eq!(parse(&text, "").unwrap_err().0[0].number, 1005);
    let deep = "[".repeat(100_000);
    assert_eq!(parse(&deep, "").unwrap_err().0[0].number, 1001);
    let many: String = (0..5000).map(|i| format!("k{i}: 1\n")).collect();
    assert_eq!(parse(&many, "").unwrap_err().0.len(), 200);
}

#[test]
fn queries_of_urls_are_not_shown_unless_they_are_labels() {
    let text = "global: {external_labels: {site: 'http://a/?k=kept'}}
remote_write: [{url: 'http://a/w?token=hunter2'}]
remote_read: [{url: 'http://a/r?p=hunter2', proxy_url: 'http://p/?key=hunter2'}]
scrape_configs:
- job_name: a
  http_sd_configs: [{url: 'http://a/sd?code=hunter2'}]
  oauth2: {client_id: a, token_url: 'http://a/t?sig=hunter2'}
";
    let c = parse(text, "x.yml").unwrap();
    let shown = format!("{} {:?} {:?}", c.redacted_yaml(), c.remote_write, c.remote_read);
    assert!(!shown.contains("hunter2") && c.redacted_yaml().contains("?k=kept"), "{shown}");
}

#[test]
fn sent_values_are_masked_for_display_and_still_count_for_digests() {
    let text = "remote_read: [{url: 'http://a', headers: {X-Key: hunter2, X-Scope-OrgID: kept}}]
alerting: {alertmanagers: [{http_headers: {X-Key: {values: [hunter2], files: [kept]}}}]}
scrape_configs:
- job_name: a
  params: {sig: [hunter2, hunter2], module: [kept], 'match[]': [kept], target: [kept, 'http://b/?k=hunter2']}
  oauth2: {client_id: a, token_url: 'http://a', endpoint_params: {code: hunter2, audience: kept}}
  static_configs: [{targets: [a], labels: {__param_sig: hunter2, __param_module: kept, team: kept}}]
  relabel_configs:
  - {replacement: 'Bearer hunter2', target_label: __param_key}
  - {replacement: hunter2, target_label: __tmp_key}
  - {replacement: '${1}:$2', target_label: __param_key}
  - {replacement: kept, target_label: team}
  metric_relabel_configs: [{replacement: kept, target_label: __tmp_keep}]
";
    let config = parse(text, "x.yml").unwrap();
    let shown = config.redacted_yaml();
    assert!(!shown.contains("hunter2") && shown.contains("${1}:$2"), "{shown}");
    assert_eq!(shown.matches("kept").count(), text.matches("kept").count(), "{shown}");
    assert_eq!(koios_config::mask_sent_values(&shown), shown);
    let part = config.cluster_part();
    assert!(!part.jobs[0].has_secret && part.shown().any(|(_, text)| text.matches("hunter2").count() == 7));
}
