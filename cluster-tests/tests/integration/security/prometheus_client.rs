//! Prometheus scrapes a protected node, writes to it and reads from it.

use koios_cluster_tests::api::now;
use koios_cluster_tests::peers::prometheus;
use koios_cluster_tests::{Api, scratch};
use koios_testing::certs::authority;
use koios_testing::require;

use super::*;

#[tokio::test]
#[ignore = "needs prometheus, curl"]
async fn prometheus_scrapes_writes_and_reads_with_a_certificate_and_a_password() {
    require(&["prometheus"]);
    let dir = scratch();
    let dir = dir.path();
    authority(dir, "ours");
    let [cert, key, ca] =
        ["ours.pem", "ours.key", "ours-ca.pem"].map(|f| std::fs::read_to_string(dir.join(f)).unwrap());
    let tls = format!(
        "cert: {cert:?}, key: {key:?}, client_ca: {ca:?}, client_auth_type: RequireAndVerifyClientCert"
    );
    write(dir, "web.yml", &format!("tls_server_config: {{{tls}}}\nbasic_auth_users: {{ann: {HASH}}}"));
    let node = start_https(NodeSpec::new("n0", dir), "-u ann:secret -E ours.pem --key ours.key").await;
    let client = format!(
        "basic_auth: {{username: ann, password: secret}}, tls_config: {{ca_file: ours-ca.pem, {SERVER}}}"
    );
    let config = format!(
        "scrape_configs:\n\
         - {{job_name: p, scheme: https, scrape_interval: 2s, static_configs: [{{targets: ['{at}']}}], {client}}}\n\
         remote_write:\n\
         - {{url: 'https://{at}/api/v1/write', {client}, queue_config: {{batch_send_deadline: 100ms}}, \
            write_relabel_configs: [{{target_label: via, replacement: koios}}]}}\n\
         remote_read: [{{url: 'https://{at}/api/v1/read', read_recent: true, {client}}}]\n",
        at = node.spec.http()
    );
    write(dir, "p.yml", &config);
    let server = prometheus(&dir.join("prometheus"), &dir.join("p.yml"));
    let api = Api::new(([127, 0, 0, 1], server.port).into());
    // Only the node has series with this label.
    until_equal(1.0, async || api.number("up{job='p', via='koios'}", now()).await).await;
}
