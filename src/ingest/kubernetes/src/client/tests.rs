//! The requests that kubeconfig files lead to. None is sent.

use koios_config::Secret;
use koios_model::ManualClock;
use serde_json::json;
use tempfile::TempDir;

use super::*;

fn client_of(user: &Value) -> (TempDir, ApiClient) {
    let dir = tempfile::tempdir().unwrap();
    let text = format!(
        "\u{feff}current-context: a\r\ncontexts: [{{name: a, context: {{cluster: c, user: u}}}}]\r\n---\r\n\
         clusters: [{{name: c, cluster: {{server: 'http://127.0.0.1:1/k8s/'}}}}]\r\nusers: [{{name: u, user: {user}}}]\r\n"
    );
    std::fs::write(dir.path().join("config"), text).unwrap();
    let connection = KubernetesConnection::from_kubeconfig(Some(dir.path().join("config")));
    (dir, ApiClient::new(connection, Arc::default(), ManualClock::at(0)))
}

async fn headers(client: &ApiClient) -> HeaderMap {
    let (endpoint, http) = &*client.connect().await.unwrap();
    assert_eq!(endpoint.url, "http://127.0.0.1:1/k8s");
    http.request(http::Method::GET, &endpoint.url).await.unwrap().build().unwrap().headers().clone()
}

fn plugin(script: &str) -> Value {
    let env = json!([{ "name": "A", "value": "hunter2" }]);
    json!({ "exec": { "command": "sh", "args": ["-c", script], "env": env, "provideClusterInfo": true } })
}

#[tokio::test]
async fn each_kind_of_user_logs_in() {
    let gcp = json!({ "access-token": "old", "expiry": "1970-01-01T00:00:01Z",
        "cmd-path": "/bin/echo", "cmd-args": r#"{"a":{"b":"new"}}"#, "token-key": "{.a.b}" });
    for (user, want) in [
        (json!({ "token": "t", "tokenFile": "missing" }), "Bearer t"),
        (json!({ "username": "a", "password": "b" }), "Basic YTpi"),
        (json!({ "auth-provider": { "name": "oidc", "config": { "id-token": "id" } } }), "Bearer id"),
        (json!({ "auth-provider": { "name": "gcp", "config": gcp } }), "Bearer new"),
        (plugin("case $KUBERNETES_EXEC_INFO in */k8s/*) echo status: {token: $A}; esac"), "Bearer hunter2"),
    ] {
        let (_dir, client) = client_of(&user);
        assert_eq!(headers(&client).await["authorization"], want);
    }
}

#[tokio::test]
async fn a_token_file_is_read_again_and_a_user_is_impersonated() {
    let user = json!({ "tokenFile": "token", "as": "v", "as-groups": ["g", "h"], "as-user-extra": { "a/b": ["c"] } });
    let (dir, client) = client_of(&user);
    for token in ["first", "second"] {
        std::fs::write(dir.path().join("token"), format!("{token}\n")).unwrap();
        let headers = headers(&client).await;
        assert_eq!(headers["authorization"], format!("Bearer {token}"));
        assert_eq!(headers["impersonate-user"], "v");
        assert_eq!(headers["impersonate-extra-a%2fb"], "c");
        assert_eq!(headers.get_all("impersonate-group").iter().count(), 2);
    }
}

#[tokio::test]
async fn a_client_certificate_is_inline_or_beside_the_file() {
    let (dir, client) = client_of(&json!({ "client-certificate": "a.crt", "client-key-data": "a2V5" }));
    let tls = client.connect().await.unwrap().0.http.tls.clone();
    assert_eq!(tls.cert, Some(SecretSource::File(dir.path().join("a.crt"))));
    assert_eq!(tls.key, Some(SecretSource::Inline(Secret::new("key"))));
}

#[tokio::test]
async fn a_plugin_runs_again_a_minute_before_its_token_expires() {
    let script = r#"echo "status: {token: t$$, expirationTimestamp: '1970-01-01T00:10:00Z'}""#;
    let (_dir, mut client) = client_of(&plugin(script));
    let first = headers(&client).await;
    for (now_ms, is_kept) in [(539_000, true), (540_000, false)] {
        client.clock = ManualClock::at(now_ms);
        assert_eq!(headers(&client).await == first, is_kept);
    }
}

#[tokio::test]
async fn errors_name_the_cause_and_no_secret() {
    for (user, cause) in [
        (plugin("echo status: {token: hunter2}; exit 1"), "credential plugin"),
        (plugin("echo hunter2"), "credential plugin"),
        (json!({ "exec": { "command": "./missing", "args": ["hunter2"] } }), "cannot run"),
        (json!({ "client-key-data": "hunter2!" }), "base64"),
        (json!({ "client-key": "a.key" }), "needs both"),
    ] {
        let (_dir, client) = client_of(&user);
        let why = client.connect().await.err().unwrap();
        assert!(why.contains(cause) && !why.contains("hunter2"), "{why}");
    }
}
