//! The token of a machine comes from the second address of Google's metadata service if the first one fails.

use std::process::Command;

use crate::server::Server;

/// Set in the process that opens the bucket, to the token that it should get.
const EXPECTED: &str = "KOIOS_TEST_EXPECTED_TOKEN";

/// The addresses are variables of the process, so the test runs itself with both set to its own servers.
#[tokio::test]
async fn the_second_address_is_asked_only_if_the_first_fails() {
    if let Ok(token) = std::env::var(EXPECTED) {
        let is_local = |name| std::env::var(name).unwrap().starts_with("127.");
        assert!(is_local("GCE_METADATA_HOST") && is_local("GCE_METADATA_IP"));
        let store = Server::start(|_| None);
        store.open("type: GCS\nconfig: {bucket: b}", &[]).await.unwrap();
        assert_eq!(store.last("/b").header("authorization"), format!("Bearer {token}"));
    } else {
        assert_eq!(requests_to_second(200, "first"), 0);
        assert_eq!(requests_to_second(404, "second"), 1);
    }
}

fn requests_to_second(first_status: u16, expected: &str) -> usize {
    let [first, second] = [(first_status, "first"), (200, "second")].map(|(status, token)| {
        let body = format!(r#"{{"access_token":"{token}","expires_in":3600,"token_type":"Bearer"}}"#);
        Server::start(move |r| (r.header("metadata-flavor") == "Google").then(|| (status, body.clone())))
    });
    let output = Command::new(std::env::current_exe().unwrap())
        .args([std::thread::current().name().unwrap(), "--exact"])
        .env_clear()
        .envs([("GCE_METADATA_HOST", first.addr.to_string()), ("GCE_METADATA_IP", second.addr.to_string())])
        .env(EXPECTED, expected)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    let path = "/computeMetadata/v1/instance/service-accounts/default/token";
    assert_eq!(first.all(path).len(), 1);
    second.all(path).len()
}
