//! No route and no log line shows a secret, whatever ordinary typo the files have at a reload.

use koios_auth::routes::HTTP_ROUTES;
use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{NodeSpec, all_cases, scratch};
use koios_simulator::rng::Rng;

use super::write;

/// Part of every secret.
const MARK: &str = "Qz7x";

/// All addresses are a closed port on loopback.
const CONFIG: &str = "\
rule_files: [rules/*]
alerting:
  alertmanagers:
    - static_configs: [{targets: ['127.0.0.1:1']}]
      authorization:
        type: Bearer
        credentials: aQz7xa-alerts
remote_write:
  - url: http://ann:bQz7xb@127.0.0.1:1/write
    headers:
      X-Login: mQz7xm
    azuread:
      cloud: AzurePublic
      oauth:
        client_id: id
        client_secret: cQz7xc
scrape_configs:
  - job_name: one
    scrape_interval: 1m
    basic_auth:
      username: ann
      password: dQz7xd
    proxy_url: http://ann:eQz7xe@127.0.0.1:1
    http_headers:
      X-Key:
        secrets: [fQz7xf]
        values: [nQz7xn]
    params:
      sig: [oQz7xo]
  - job_name: two
    oauth2: {client_id: id, client_secret: gQz7xg, token_url: 'http://127.0.0.1:1'}
    consul_sd_configs:
      - server: 127.0.0.1:1
        token: hQz7xh
        datacenter: one
koios:
  security:
    access:
      anonymous: {roles: [admin, cluster]}
      principals:
        - name: ann
          token: iQz7xi-0123456789abcdef
          roles: [admin]
        - {name: bob, token: jQz7xj-0123456789abcdef, roles: [read]}
";
const BUCKET: &str = "\
type: S3
config:
  bucket: metrics
  endpoint: 127.0.0.1:1
  access_key: ann
  secret_key: kQz7xk
  insecure: true
";

/// The routes that answer a GET at once, and have no parameter in their path.
fn plain_routes() -> Vec<&'static str> {
    let is_plain = |path: &str| {
        !path.contains('{') && !["/live", "/stream", "/safe-to-stop"].iter().any(|end| path.ends_with(end))
    };
    HTTP_ROUTES.iter().filter(|row| row.1.contains("GET") && is_plain(row.0)).map(|row| row.0).collect()
}

/// Makes one mistake in a line with a secret, or in one beside it.
fn with_typo(text: &str, rng: &mut Rng) -> String {
    let mut lines = Vec::from_iter(text.lines().map(str::to_owned));
    let marked = Vec::from_iter((0..lines.len()).filter(|at| lines[*at].contains(MARK)));
    let at = (rng.pick(&marked) + rng.pick(&[1, 1, 1, 1, 0, 2]) - 1).min(lines.len() - 1);
    let line = lines[at].clone();
    let secret = line.find(MARK).map_or(line.len(), |mark| mark - 1);
    let colon = line[..secret].rfind(": ").or(line.rfind(':')).expect("a key");
    let replaced = |from: usize, until: usize, new: &str| {
        format!("{}{new}{}", &line[..from], &line[until.min(line.len())..])
    };
    let special =
        rng.pick(&["@", "!", "*", "&", "%", "`", "'", "\"", "{", "[", "|", ": ", ",", " #", "/", "?", "#"]);
    lines[at] = match rng.below(9) {
        0 => format!("{}{line}", rng.pick(&[" ", "  ", "    ", "\t"])),
        1 => line.replacen(rng.pick(&[" ", "  ", "    "]), "", 1),
        2 => replaced(colon - 2, colon - 1, ""),
        3 => format!("{line}\n{line}"),
        4 => replaced(colon + 1, colon + 2, ""),
        5 => replaced(colon, colon + 1, rng.pick(&["", " =", "::"])),
        6 => replaced(secret, secret, special),
        7 => replaced((secret + 1).min(line.len()), secret + 1, special),
        _ => line.replacen(rng.pick(&["- ", ",", "}", "]", "//"]), "", 1),
    };
    lines.join("\n") + "\n"
}

#[test]
fn no_typo_brings_a_secret_into_a_message_or_the_shown_configuration() {
    for seed in 0..5000 {
        let text = with_typo(CONFIG, &mut Rng::new(seed));
        let shown = match koios_config::parse(&text, "koios.yml") {
            Ok(config) => config.redacted_yaml(),
            Err(errors) => format!("{errors} {}", errors.summary()),
        };
        let typo = Vec::from_iter(text.lines().filter(|line| !CONFIG.lines().any(|old| old == *line)));
        let leaked = shown.lines().find(|line| line.contains(MARK));
        assert_eq!(leaked, None, "seed {seed}: {typo:?}");
    }
}

#[tokio::test]
async fn no_typo_brings_a_secret_into_a_route_or_the_log() {
    let (dir, mut rng) = (scratch(), Rng::new(1));
    let dir = dir.path();
    std::fs::create_dir(dir.join("rules")).expect("a directory");
    write(dir, "secret", "the secret of the nodes of this test cluster");
    write(dir, "koios.yml", CONFIG);
    let bucket = "{type: FILESYSTEM, config: {directory: bucket}}";
    write(dir, "bucket.yml", bucket);
    let flags =
        ["--cluster.secret-file=secret", "--web.enable-lifecycle", "--objstore.config-file=bucket.yml"];
    let node =
        flags.into_iter().fold(NodeSpec::new("n", dir).config(&dir.join("koios.yml")), NodeSpec::arg).start();
    node.ready().await;
    let routes = plain_routes();
    let (api, mut refused) = (node.api(), 0);
    for round in 0..if all_cases() { 400 } else { 60 } {
        let (file, text) = match round % 6 {
            0 => ("bucket.yml", with_typo(BUCKET, &mut rng)),
            // A pattern of rule files that matches files of other kinds.
            1 => (
                "rules/other",
                rng.pick(&[CONFIG, BUCKET, "lQz7xl\n", "basic_auth_users:\n  ann: $2y$Qz7x\n"]).to_owned(),
            ),
            _ => ("koios.yml", with_typo(CONFIG, &mut rng)),
        };
        write(dir, file, &text);
        let (status, answer) = api.post_form("/-/reload", "").await.expect("an answer");
        assert!([200, 500].contains(&status), "{status} {answer}, with {file}:\n{text}");
        refused += usize::from(status == 500);
        let mut shown = vec![("the reload", answer)];
        for route in &routes {
            shown.push((route, api.get(route, &[]).await.expect("an answer").1));
        }
        shown.push(("the log", node.log()));
        for (place, body) in shown {
            let around = |at: usize| &body[body.floor_char_boundary(at.saturating_sub(300))..at + MARK.len()];
            assert_eq!(body.find(MARK).map(around), None, "{place}, with {file}:\n{text}");
        }
        write(dir, "koios.yml", CONFIG);
        write(dir, "bucket.yml", bucket);
        write(dir, "rules/other", "");
    }
    assert!(refused >= 20, "only {refused} reloads failed");
}

/// `TARGET` answers, and `LIST` has a target for discovery.
const SENT_VALUES: &str = "\
global: {scrape_interval: 1s}
remote_write: [{url: 'http://127.0.0.1:1/write', headers: {X-Login: aQz7x, X-Scope-OrgID: shop}}]
remote_read: [{url: 'http://127.0.0.1:1/read', headers: {X-Login: bQz7x}}]
scrape_configs:
  - job_name: probe
    params: {module: [icmp], sig: [cQz7x]}
    http_headers: {X-Login: {values: [dQz7x]}}
    static_configs:
      - {targets: ['TARGET', '127.0.0.1:1', dropped], labels: {__param_code: eQz7x}}
      - {targets: ['127.0.0.1:1'], labels: {__param_code: fQz7x}}
    http_sd_configs: [{url: 'http://LIST/?key=gQz7x'}]
    relabel_configs:
      - {target_label: __tmp_key, replacement: hQz7x}
      - {source_labels: [__tmp_key], target_label: __param_key}
      - {source_labels: [__address__], regex: dropped, action: drop}
";

#[tokio::test]
async fn parameters_and_headers_are_sent_and_not_shown() {
    let (dir, target) = (scratch(), HttpRecorder::start(200, "").await);
    let list =
        HttpRecorder::start(200, r#"[{"targets": ["127.0.0.1:1"], "labels": {"from": "list"}}]"#).await;
    let config =
        SENT_VALUES.replace("TARGET", &target.addr.to_string()).replace("LIST", &list.addr.to_string());
    write(dir.path(), "koios.yml", &config);
    let node = NodeSpec::new("n", dir.path()).config(&dir.path().join("koios.yml")).start();
    let api = node.api();
    // Two of them differ only in a masked value.
    until_equal(4, async || {
        let targets = api.data("/api/v1/targets", &[("scrapePool", "probe")]).await?;
        Ok(targets["activeTargets"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|t| t["health"] != "unknown")
            .count())
    })
    .await;
    let head = target.requests.lock()[0].1.head.clone();
    assert!(head.contains("?code=eQz7x&key=hQz7x&module=icmp&sig=cQz7x") && head.contains("dQz7x"), "{head}");

    let mut shown = node.log();
    for route in plain_routes() {
        let params = [("scrapePool", "probe"), ("labels", r#"{"__address__": "a"}"#)];
        let body = api.get(route, &params).await.expect("an answer").1;
        assert!(!body.contains(MARK), "{route}: {body}");
        shown += &body;
    }
    assert!(!shown.contains(MARK), "{}", node.log());
    for kept in ["&module=icmp&sig=<secret>", "X-Scope-OrgID: shop", r#""__param_key":"<secret>""#] {
        assert!(shown.contains(kept), "{kept}");
    }
}
