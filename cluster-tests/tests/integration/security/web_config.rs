//! `--web.config.file`, with curl as the client and promtool as the reference.

use koios_cluster_tests::scratch;
use koios_testing::certs::authority;
use koios_testing::require;

use super::*;

#[test]
fn files_are_accepted_and_refused() {
    check_files("koios");
}

#[test]
#[ignore = "needs promtool"]
fn promtool_accepts_and_refuses_the_same_files() {
    require(&["promtool"]);
    check_files("promtool");
}

fn check_files(program: &str) {
    let dir = scratch();
    let dir = dir.path();
    ["ours", "other"].into_iter().for_each(|name| authority(dir, name));
    let tls = |fields: &str| format!("tls_server_config: {{{SERVER}, {fields}}}");
    for (text, is_valid) in [
        (String::new(), true),
        ("# nothing\ntls_server_config:\n  cert_file: ''\nbasic_auth_users:\n".to_owned(), true),
        (format!("\u{feff}{}\r\nbasic_auth_users:\r\n  1: {HASH}\r\n", tls("")), true),
        (tls("client_auth_type: VerifyClientCertIfGiven, prefer_server_cipher_suites: false"), true),
        (tls("client_auth_type: RequireAndVerifyClientCert, client_ca_file: other-ca.pem"), true),
        (
            tls(
                "min_version: TLS10, cipher_suites: [TLS_AES_128_GCM_SHA256, TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA]",
            ),
            true,
        ),
        (tls("min_version: TLS13, curve_preferences: [CurveP521]"), true),
        (
            "http_server_config: {http2: false, headers: {X-XSS-Protection: 1, X-Frame-Options: deny}}"
                .to_owned(),
            true,
        ),
        (tls("client_ca_file: other-ca.pem"), false),
        (tls("client_auth_type: RequireAndVerifyClientCert, client_ca_file: none.pem"), false),
        (tls("client_auth_type: Always"), false),
        (tls("min_version: TLS14"), false),
        (tls("cipher_suites: [TLS_NONE]"), false),
        (tls("curve_preferences: [CurveP257]"), false),
        (tls("certfile: ours.pem"), false),
        ("tls_server_config: {cert_file: ours.pem}".to_owned(), false),
        ("tls_server_config: {cert_file: ours.pem, key_file: other.key}".to_owned(), false),
        ("tls_server_config: {cert_file: ours.key, key_file: ours.pem}".to_owned(), false),
        ("basic_auth_users: {ann: hidden}".to_owned(), false),
        ("basic_auth_users: {ann: }".to_owned(), false),
        ("basic_auth_user: {ann: hidden}".to_owned(), false),
        ("basic_auth_users: {ann: hidden".to_owned(), false),
        ("http_server_config: {headers: {Server: a}}".to_owned(), false),
        ("http_server_config: {headers: {X-Frame-Options: allow}}".to_owned(), false),
    ] {
        write(dir, "web.yml", &text);
        // From elsewhere, because paths start at the file.
        let checked = run(Path::new("/"), &format!("{program} check web-config {}/web.yml", dir.display()));
        assert_eq!(checked.is_ok(), is_valid, "{text}: {checked:?}");
        assert!(program != "koios" || !format!("{checked:?}").contains("hidden"), "{text}: {checked:?}");
    }
    assert_refused(&NodeSpec::new("n0", dir).arg("--web.config.file=web.yml"), "web.yml:1:");
}

#[tokio::test]
#[ignore = "needs curl"]
async fn changes_of_users_headers_and_limits_apply_at_once() {
    let dir = scratch();
    let dir = dir.path();
    authority(dir, "ours");
    let set = |rest: &str| write(dir, "web.yml", &format!("tls_server_config: {{{SERVER}}}\n{rest}"));
    set(&format!(
        "basic_auth_users: {{ann: {HASH}}}\nhttp_server_config: {{headers: {{X-Frame-Options: deny}}}}"
    ));
    let node = start_https(NodeSpec::new("n0", dir), "-u ann:secret").await;
    for (path, flags) in
        [("/-/healthy", ""), ("/none/", ""), ("/metrics", "-u ann:x"), ("/", "-u bob:secret")]
    {
        let answer = curl(&node, path, flags).unwrap();
        let parts = ["HTTP/2 401", "www-authenticate: Basic\r", "x-frame-options: deny", "\nUnauthorized\n"];
        assert!(parts.iter().all(|part| answer.contains(part)), "{answer}");
    }
    write(dir, "form", &format!("padding={}&query=6*7", "x".repeat(500_000)));
    for version in ["--http2", "--http1.1"] {
        let ask = |path, flags| curl(&node, path, &format!("{version} -u ann:secret {flags}")).unwrap();
        assert!(ask("/api/v1/query", "--compressed -d @form").contains("\"42\""));
        assert!(ask("/-/ready", "-I").contains(" 200"));
    }
    assert!(
        run(dir, &format!("curl -s http://{}/", node.spec.http())).unwrap().contains("to an HTTPS server")
    );
    assert_eq!(roles::grpc_status(&node, "/thanos.Store/LabelNames", None).await, 401);

    let tool = |line: &str| {
        run(dir, &format!("koios {line} --url=https://{} --http.config.file=c.yml", node.spec.http()))
    };
    write(dir, "c.yml", "tls_config: {ca_file: ours-ca.pem}");
    for line in ["query instant up", "cluster status", "cluster safe-to-stop", "rules backfill --start=1d a"]
    {
        assert!(tool(line).unwrap_err().contains("Unauthorized"), "{line}");
    }
    write(dir, "c.yml", "tls_config: {ca_file: ours-ca.pem}\nbasic_auth: {username: ann, password: secret}");
    assert!(tool("cluster status").unwrap().contains("HTTPS on, logins on"));
    until_contains("\"job\":\"koios\"", async || tool("query instant up==1")).await;

    set(&format!("basic_auth_users: {{bob: {HASH}}}\nhttp_server_config: {{http2: false}}"));
    assert_eq!(status(&node, "/metrics", "-u ann:secret"), 401);
    assert!(curl(&node, "/metrics", "-u bob:secret").unwrap().starts_with("HTTP/1.1 200"));
    set("basic_auth_users: [");
    assert_eq!(status(&node, "/metrics", ""), 500);
    set(&format!("basic_auth_users: {{bob: {HASH}}}\nrate_limit: {{interval: 1h, burst: 2}}"));
    assert_eq!([(); 3].map(|()| status(&node, "/version", "-u bob:secret")), [200, 200, 429]);
    write(dir, "web.yml", "{}");
    assert_eq!(status(&node, "/-/healthy", ""), 200, "TLS stays on");
}

#[tokio::test]
#[ignore = "needs openssl, curl"]
async fn each_connection_gets_the_tls_settings_of_the_moment() {
    let dir = scratch();
    let dir = dir.path();
    ["ours", "guest", "stranger"].into_iter().for_each(|name| authority(dir, name));
    run(dir, "openssl req -new -key guest.key -subj /CN=localhost -out guest.csr").unwrap();
    // Without extensions, OpenSSL before 3.2 makes certificates of version 1.
    for (name, ca, days) in [("old", "guest", 1), ("old-stranger", "stranger", 1)] {
        let sign = format!("-CA {ca}-ca.pem -CAkey {ca}-ca.key -days {days} -out {name}.pem");
        run(dir, &format!("openssl x509 -req -in guest.csr {sign}")).unwrap();
    }
    let set = |fields: &str| write(dir, "web.yml", &format!("tls_server_config: {{{SERVER}, {fields}}}"));
    set("");
    let spec = NodeSpec::new("n0", dir).arg("--grpc-server-tls-min-version=1.3");
    let spec = spec.arg("--cluster.end-protection=logins,client-certificates,grpc-logins");
    let node =
        start_https(spec.arg("--grpc-server-tls-cert=ours.pem").arg("--grpc-server-tls-key=ours.key"), "")
            .await;
    let (guest, stranger) = ("-E guest.pem --key guest.key", "-E stranger.pem --key stranger.key");
    let verify = "client_auth_type: RequireAndVerifyClientCert, client_ca_file: guest-ca.pem";
    let aes = |bits: &str| format!("--tls-max 1.2 --ciphers ECDHE-ECDSA-AES{bits}");
    let cases: [(&str, &str, &str); 11] = [
        ("min_version: TLS13", "", "--tls-max 1.2"),
        ("max_version: TLS12", "", "--tlsv1.3"),
        (
            "cipher_suites: [TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384]",
            &aes("256-GCM-SHA384"),
            &aes("128-GCM-SHA256"),
        ),
        ("curve_preferences: [CurveP521]", "--curves P-521", "--curves X25519:P-256"),
        ("client_auth_type: RequireAnyClientCert", stranger, ""),
        ("client_auth_type: VerifyClientCertIfGiven, client_ca_file: guest-ca.pem", "", stranger),
        (verify, guest, ""),
        (verify, "-E guest-ca.pem --key guest-ca.key", "-E stranger-ca.pem --key stranger-ca.key"),
        (verify, "-E old.pem --key guest.key", "-E old-stranger.pem --key guest.key"),
        (&format!("{verify}, max_version: TLS12"), guest, stranger),
        (&format!("{verify}, client_allowed_sans: [a, 127.0.0.1]"), guest, "-E old.pem --key guest.key"),
    ];
    for (fields, admitted, refused) in cases {
        set(fields);
        assert_eq!(
            [admitted, refused].map(|flags| status(&node, "/version", flags)),
            [200, 0],
            "{fields} {admitted}"
        );
    }
    set("");
    let ports = |flags: &str| {
        [0, 1]
            .map(|at| run(dir, &format!("curl -s {flags} https://127.0.0.1:{}", node.spec.ports[at])).is_ok())
    };
    assert_eq!(ports("--cacert ours-ca.pem --tls-max 1.2"), [true, false]);
    std::fs::copy(dir.join("guest.pem"), dir.join("ours.pem")).unwrap();
    assert_eq!(ports("--cacert ours-ca.pem"), [true; 2], "the old pair stays until the key is there");
    std::fs::copy(dir.join("guest.key"), dir.join("ours.key")).unwrap();
    assert_eq!(ports("--cacert guest-ca.pem"), [true; 2]);
}

#[tokio::test]
#[ignore = "needs curl"]
async fn logins_cannot_be_avoided_by_joining_as_a_node() {
    let dir = scratch();
    let dir = dir.path();
    authority(dir, "ours");
    let tls = format!("tls_server_config: {{{SERVER}}}");
    write(dir, "web.yml", &tls);
    let mut node = start_https(NodeSpec::new("n0", dir), "").await;
    write(dir, "web.yml", &format!("{tls}\nbasic_auth_users: {{ann: {HASH}}}"));
    until_contains("logins were added", async || curl(&node, "/cluster", "-u ann:secret")).await;
    let ring = koios_cluster::KeyRing::new("default", &[]);
    let token = ring.rpc_token(koios_cluster_tests::push::ms());
    let as_node = Some(("x-koios-token", &*token));
    assert_eq!(super::roles::grpc_status(&node, "/koios.peer.v1.Peer/Labels", as_node).await, 401);
    for (header, want) in
        [("Origin:https://other.example.org", 403), ("Sec-Fetch-Site:cross-site", 403), ("Accept:*/*", 500)]
    {
        // 500: the admin API is off.
        let flags = format!("-u ann:secret -d match[]=up -H {header}");
        assert_eq!(status(&node, "/api/v1/admin/tsdb/delete_series", &flags), want, "{header}");
    }

    node.kill();
    node = node.spec.start();
    until_equal(200, async || Ok(status(&node, "/-/ready", "-u ann:secret"))).await;
    let other = NodeSpec::new("n1", dir).join(&node.spec);
    assert_refused(&other, "needs a secret");
    assert_refused(&other.arg("--web.config.file=web.yml"), "has logins, but without a cluster secret");
}
