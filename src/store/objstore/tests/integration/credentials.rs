//! Which credentials requests carry.

use serde_json::{Value, json};

use crate::server::{KEYS, Server};

/// Access key and session token of the last write.
fn identity(server: &Server) -> String {
    let put = server.last("PUT /b/");
    let key = put.header("authorization").split(['=', '/']).nth(1).unwrap();
    format!("{key}:{}", put.header("x-amz-security-token"))
}

#[tokio::test]
async fn aws_credentials_come_whole_from_the_first_place_that_has_them() {
    let role = json!({"AccessKeyId": "role", "SecretAccessKey": "s", "Token": "t3", "Expiration": "2100-01-01T00:00:00Z"});
    let server = Server::start(move |r| {
        if r.line.ends_with("/name") {
            Some((200, role.to_string()))
        } else {
            r.line.contains("/latest/").then(|| (200, "name".to_owned()))
        }
    });
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join(".aws/credentials");
    std::fs::create_dir(home.path().join(".aws")).unwrap();
    let text = "[default]\r\n# aws_access_key_id = old\naws_access_key_id = first # note\naws_secret_access_key=s\n\n\
                [other]\naws_access_key_id=second\naws_secret_access_key=s\naws_session_token=t2==\n";
    std::fs::write(&file, text).unwrap();
    let (home, token) = (("HOME", home.path().to_str().unwrap()), ("AWS_SESSION_TOKEN", "t1"));
    let all = [home, token, ("AWS_ACCESS_KEY_ID", "variable\n"), ("AWS_SECRET_ACCESS_KEY", "s")];
    let named = [("AWS_SHARED_CREDENTIALS_FILE", file.to_str().unwrap()), ("AWS_PROFILE", "other")];
    for (config, env, want) in [
        (KEYS, &all[..], "configured:"),
        ("region: r", &all, "variable:t1"),
        ("region: r", &[home, token], "first:"),
        ("region: r", &named, "second:t2=="),
        ("region: r", &[], "role:t3"),
    ] {
        server.s3(config, env).await.unwrap();
        assert_eq!(identity(&server), want);
    }
    let bucket = server.s3("region: r", &[home]).await.unwrap();
    std::fs::write(&file, text.replace("first", "renewed")).unwrap();
    bucket.put("x", "").await.unwrap();
    assert_eq!(identity(&server), "renewed:");
}

#[tokio::test]
async fn an_external_account_of_gcs_exchanges_its_token() {
    let server = Server::start(|r| match &*r.line {
        "GET /subject" if r.header("x-kind") == "k" => Some((200, json!({"id": "of-url"}).to_string())),
        "POST /token" if r.body.contains("expired") => {
            Some((400, json!({"error": "invalid_grant"}).to_string()))
        }
        "POST /token" => Some((200, json!({"access_token": "federated", "expires_in": 0}).to_string())),
        "POST /account" => Some((200, json!({"accessToken": "impersonated"}).to_string())),
        _ => None,
    });
    let url = |path: &str| format!("http://{}/{path}", server.addr);
    let account = |source: Value| {
        json!({"type": "external_account", "audience": "pool", "subject_token_type": "jwt",
               "token_url": url("token"), "credential_source": source})
    };
    let inline = |account: Value| format!("type: GCS\nconfig: {{bucket: b, service_account: '{account}'}}");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "of-file\n").unwrap();
    let bucket = server.open(&inline(account(json!({"file": file.path()}))), &[]).await.unwrap();
    assert!(server.last("/token").body.ends_with("&subject_token_type=jwt&subject_token=of-file"));
    assert_eq!(server.last("PUT").header("authorization"), "Bearer federated");
    std::fs::write(&file, "expired").unwrap();
    let logins = server.all("/token").len();
    let why = bucket.put("x", "").await.unwrap_err().to_string();
    assert!(why.contains("invalid_grant") && !why.contains("expired"), "{why}");
    assert_eq!(server.all("/token").len(), logins + 1, "a refused login is not repeated");

    let format = json!({"type": "json", "subject_token_field_name": "id"});
    let mut other = account(json!({"url": url("subject"), "headers": {"x-kind": "k"}, "format": format}));
    other["service_account_impersonation_url"] = url("account").into();
    std::fs::write(&file, other.to_string()).unwrap();
    let env = [
        ("GOOGLE_APPLICATION_CREDENTIALS", file.path().to_str().unwrap()),
        ("SERVICE_ACCOUNT", "monitoring"),
        ("GOOGLE_SERVICE_ACCOUNT", "koios@example.org"),
    ];
    server.open("type: GCS\nconfig: {bucket: b}", &env).await.unwrap();
    assert!(server.last("/token").body.ends_with("subject_token=of-url"));
    assert_eq!(server.last("/account").header("authorization"), "Bearer federated");
    assert_eq!(server.last("PUT").header("authorization"), "Bearer impersonated");
    assert_eq!(server.all("/account").len(), 1, "the token is kept");

    let refused = server.open(&inline(account(json!({"executable": {}}))), &[]).await;
    assert!(refused.unwrap_err().to_string().contains("only a file or a URL"));
}

#[tokio::test]
async fn a_role_comes_from_the_container_or_from_an_allowed_version_of_the_metadata_service() {
    let role = |key: &str| {
        Some((200, json!({"AccessKeyId": key, "SecretAccessKey": "s", "Token": "t"}).to_string()))
    };
    let server = Server::start(move |r| match &*r.line {
        "GET /pod" if r.header("authorization") == "proof" => role("pod"),
        "PUT /latest/api/token" => Some((403, String::new())),
        line if line.ends_with("/name") => role("machine"),
        line => line.contains("/latest/").then(|| (200, "name".to_owned())),
    });
    let (file, url) = (tempfile::NamedTempFile::new().unwrap(), format!("http://{}/pod", server.addr));
    std::fs::write(&file, "proof\n").unwrap();
    let token = ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file.path().to_str().unwrap());
    server.s3("region: r", &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", url.as_str()), token]).await.unwrap();
    assert_eq!((&*identity(&server), server.all("/pod").len()), ("pod:t", 1));
    let token = ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "proof");
    server.s3("region: r", &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", url.as_str()), token]).await.unwrap();
    assert_eq!((&*identity(&server), server.all("/pod").len()), ("pod:t", 2));
    assert!(server.s3("region: r", &[("AWS_EC2_METADATA_DISABLED", "true")]).await.is_err());
    assert!(server.s3("region: r", &[("AWS_EC2_METADATA_V1_DISABLED", "true")]).await.is_err());
    assert!(server.all("/meta-data/").is_empty());
    server.s3("region: r", &[]).await.unwrap();
    assert_eq!(identity(&server), "machine:t");
}
