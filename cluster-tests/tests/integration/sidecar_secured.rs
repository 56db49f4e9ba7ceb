//! The sidecar role for a Prometheus that requires TLS and a password (Debian's, with a web configuration file).

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use koios_cluster_tests::peers::prometheus_at;
use koios_cluster_tests::{Node, NodeSpec, free_ports, scratch, until};
use koios_testing::certs::authority;
use koios_testing::require;

const TIMEOUT: Duration = Duration::from_secs(60);
const START_S: i64 = 1_700_006_400;
const QUESTION: &str = "sum(kept)";

/// The password `beside` as a bcrypt hash with the lowest cost.
const PASSWORD_HASH: &str = "$2b$04$qXEQUmpTWEzYaTGzcr7jYe2Yy3PG3bGBMWVItGc26WjvdVrWWM9ri";

/// Writes one block with the value 7.
fn fill(data: &Path) {
    let mut text = "# TYPE kept gauge\n".to_owned();
    (0..60).for_each(|k| text.push_str(&format!("kept 7 {}\n", START_S + k * 60)));
    text.push_str("# EOF\n");
    let file = data.with_extension("om");
    std::fs::write(&file, text).expect("a file");
    let made = Command::new("promtool")
        .args(["tsdb", "create-blocks-from", "openmetrics", "-q"])
        .args([&file, data])
        .output()
        .expect("promtool runs");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
}

async fn answers(node: &Node) -> Result<f64, String> {
    node.api().number(QUESTION, (START_S + 1800) as f64).await
}

#[tokio::test]
#[ignore = "needs prometheus, promtool"]
async fn a_prometheus_that_wants_tls_and_a_password() {
    require(&["prometheus", "promtool"]);
    let dir = scratch();
    let (root, data) = (dir.path(), dir.path().join("prometheus"));
    std::fs::create_dir_all(&data).expect("a directory");
    fill(&data);
    authority(root, "ours");
    let write = |name: &str, text: &str| {
        let path = root.join(name);
        std::fs::write(&path, text).expect("a file");
        path
    };
    let config = write("prometheus.yml", "global: {external_labels: {cluster: eu}}\n");
    let tls = "tls_server_config: {cert_file: ours.pem, key_file: ours.key}";
    let web = write("web.yml", &format!("{tls}\nbasic_auth_users: {{koios: '{PASSWORD_HASH}'}}\n"));
    let [port] = free_ports();
    let flag = format!("--web.config.file={}", web.display());
    let _prometheus = prometheus_at(port, &data, &config, &[&flag]);

    let start = |name: &str, client: &str| {
        let nothing = write("koios.yml", "scrape_configs: []\n");
        let spec = NodeSpec::new(name, root).config(&nothing).arg(format!("--cluster.name={name}"));
        spec.arg(format!("--prometheus.url=https://localhost:{port}")).arg(client).start()
    };
    let file = write(
        "client.yml",
        "basic_auth: {username: koios, password_file: password}\ntls_config: {ca_file: ours-ca.pem}\n",
    );
    write("password", "beside\n");
    let by_file = start("by-file", &format!("--prometheus.http-client-file={}", file.display()));
    let ca = root.join("ours-ca.pem").display().to_string();
    let inline = |password: &str| {
        let client = format!(
            "{{basic_auth: {{username: koios, password: {password}}}, tls_config: {{ca_file: {ca}}}}}"
        );
        format!("--prometheus.http-client={client}")
    };
    let by_text = start("by-text", &inline("beside"));
    for node in [&by_file, &by_text] {
        let got = until("it answers from the Prometheus", TIMEOUT, || answers(node)).await;
        assert_eq!(got, 7.0);
    }
    let flags = by_text.api().data("/api/v1/status/flags", &[]).await.expect("flags").to_string();
    assert!(flags.contains("prometheus.http-client") && !flags.contains("beside}"), "{flags}");

    let strangers = [
        (start("wrong-password", &inline("besides")), "401"),
        (
            start(
                "no-authority",
                "--prometheus.http-client={basic_auth: {username: koios, password: beside}}",
            ),
            "certificate",
        ),
    ];
    for (node, why) in &strangers {
        until("it is said what is wrong", TIMEOUT, || async {
            let said = answers(node).await.expect_err("nothing is answered");
            if said.contains(why) { Ok(()) } else { Err(said) }
        })
        .await;
    }
}
