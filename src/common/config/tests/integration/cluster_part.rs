//! The cluster's part of a configuration has the same meaning on every node, and shows no secret.

use std::fs;
use std::path::{Path, PathBuf};

use koios_config::{Config, load, parse, parse_with_env};

const WITH_SECRETS: &str = "
global: {scrape_interval: 7s, query_log_file: q.log, external_labels: {region: $REGION, price: 5$$}}
rule_files: [rules/*.yml]
koios: {node: {name: n1}, scrape: {replicas: 3}, cluster: {secret_file: s}, storage: {block_range: 1h}}
remote_write: [{url: 'http://u:hidden@h/'}]
scrape_configs:
- job_name: open
  static_configs: [{targets: ['a:1'], labels: {shop: '007', note: \"x: y\\n#\"}}]
- job_name: password
  basic_auth: {username: u, password: hidden}
- job_name: url
  proxy_url: http://u:hidden@proxy/
- job_name: files
  file_sd_configs: [{files: ['t/*.json', /abs/b.yml]}]
  http_sd_configs: [{url: 'http://h/', authorization: {credentials_file: token}}]
  tls_config: {ca_file: ca.pem}
";

fn read(text: &str, name: &str) -> Config {
    parse_with_env(text, name, &|n| (n == "REGION").then(|| "eu".to_owned())).unwrap()
}

fn all(config: &Config) -> String {
    config.cluster_part().text(true, &|_| true)
}

#[test]
fn it_reads_the_same_wherever_it_is_read() {
    let config = read(WITH_SECRETS, "conf/prometheus.yml");
    let there = parse(&all(&config), "").unwrap();
    assert_eq!(there.scrape_configs, config.scrape_configs);
    assert_eq!(there.rule_files, [Path::new("conf/rules/*.yml")]);
    assert_eq!(
        (there.global.external_labels.value("region"), there.global.external_labels.value("price")),
        ("eu", "5$")
    );
    assert_eq!((there.global.query_log_file, there.koios.scrape.replicas), (None, 3));
    assert_eq!((there.koios.node.name, there.koios.cluster.secret_file), (None, None));
    assert_eq!(there.remote_write, config.remote_write);
    assert_eq!(there.koios.storage, Config::default().koios.storage);
}

#[test]
fn what_holds_a_secret_is_known_and_not_shown() {
    let config = read(WITH_SECRETS, "prometheus.yml");
    let part = config.cluster_part();
    let with: Vec<&str> = part.jobs.iter().filter(|j| j.has_secret).map(|j| j.name.as_str()).collect();
    assert_eq!(with, ["password", "url"]);
    assert!(!part.text(false, &|j| !j.has_secret).contains("hidden"));
    assert!(
        !format!("{part:?}").contains("hidden") && !part.shown().any(|(_, text)| text.contains("hidden"))
    );
    let names: Vec<String> = part.shown().map(|(name, _)| name).collect();
    assert_eq!(names, ["global", "rule_files", "job open", "job password", "job url", "job files"]);
    let elsewhere = read(&WITH_SECRETS.replace("hidden", "other"), "/etc/prometheus.yml");
    assert!(
        elsewhere.cluster_part().shown().eq(part.shown()),
        "the place and the secrets make no difference"
    );
}

#[test]
fn named_files_are_found_and_may_lie_elsewhere() {
    let config = read(WITH_SECRETS, "conf/prometheus.yml");
    let mut job = config.scrape_configs[3].clone();
    let named = ["conf/t/*.json", "/abs/b.yml", "conf/token", "conf/ca.pem"].map(PathBuf::from);
    assert_eq!(job.paths(), named);
    job.replace_paths(&mut |p| Path::new("/copy").join(p.file_name().unwrap()));
    assert_eq!(
        job.paths(),
        ["/copy/*.json", "/copy/b.yml", "/copy/token", "/copy/ca.pem"].map(PathBuf::from)
    );
    assert!(job.file_sd_configs[0].origins.contains_key(Path::new("/copy")));
}

#[test]
fn every_good_file_and_what_it_includes_comes_through() {
    let good = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../config/good");
    for file in fs::read_dir(good).unwrap().map(|e| e.unwrap().path()) {
        let mut config = load(&file).unwrap();
        // Log files belong to one node.
        config.scrape_configs.iter_mut().for_each(|job| job.scrape_failure_log_file = None);
        let there = parse(&all(&config), "").unwrap_or_else(|e| panic!("{}: {e}", file.display()));
        assert_eq!(there.scrape_configs, config.scrape_configs, "{}", file.display());
        assert!(there.global.external_labels == config.global.external_labels);
    }
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("more")).unwrap();
    let main = dir.path().join("p.yml");
    fs::write(&main, "scrape_config_files: ['more/*.yml']\nscrape_configs: [{job_name: a}]").unwrap();
    let more = "scrape_configs: [{job_name: b, file_sd_configs: [{files: [t.json]}]}]";
    fs::write(dir.path().join("more/b.yml"), more).unwrap();
    let config = load(&main).unwrap();
    let there = parse(&all(&config), "").unwrap();
    assert_eq!(there.scrape_configs, config.scrape_configs);
    assert_eq!(there.scrape_configs[1].paths(), [dir.path().join("more/t.json")]);
}
