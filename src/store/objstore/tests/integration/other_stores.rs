//! Stores that differ from Amazon's, and the keys of Thanos for them.

use koios_objstore::{ObjstoreError, block_transfer};

use crate::server::{KEYS, Server};

#[tokio::test]
async fn metadata_and_the_encryption_context_are_signed_headers_of_new_objects() {
    let server = Server::start(|_| None);
    let config = "region: r, access_key: 007, secret_key: 1.10, part_size: 9000000, \
        put_user_metadata: {X-Amz-Acl: private, x-amz-storage-class: GLACIER_IR, version: 1.10, kept: no}, \
        sse_config: {type: SSE-KMS, kms_key_id: k, kms_encryption_context: {a: b}}";
    let (bucket, file) = (server.s3(config, &[]).await.unwrap(), tempfile::tempfile().unwrap());
    file.set_len(9_000_002).unwrap();
    block_transfer::upload_range(&bucket, file.try_clone().unwrap(), 1..9_000_002, "large").await.unwrap();
    for (name, value) in [
        ("x-amz-acl", "private"),
        ("x-amz-storage-class", "GLACIER_IR"),
        ("x-amz-meta-version", "1.10"),
        ("x-amz-meta-kept", "no"),
        ("x-amz-server-side-encryption-context", "eyJhIjoiYiJ9"),
    ] {
        let sent = ["PUT /b/_koios", "?uploads", "partNumber=2", "GET"].map(|line| server.last(line));
        assert_eq!(sent.each_ref().map(|request| request.header(name)), [value, value, "", ""]);
        assert!([name, "Credential=007/"].iter().all(|part| sent[0].header("authorization").contains(part)));
    }
    assert_eq!(server.last("partNumber=2").body.len(), 1);

    let bucket = server.s3(&format!("{KEYS}, disable_multipart: true"), &[]).await.unwrap();
    assert!(
        block_transfer::upload_range(&bucket, file.try_clone().unwrap(), 0..9_900_000, "whole")
            .await
            .is_err()
    );
    block_transfer::upload_range(&bucket, file, 0..9_000_002, "whole").await.unwrap();
    assert_eq!(Vec::from_iter(server.all("/whole").iter().map(|request| request.body.len())), [9_000_002]);
}

#[tokio::test]
async fn a_listing_of_version_1_is_read_to_its_end_or_fails() {
    let server = Server::start(|r| {
        let (key, more) = match r.line.split(['?', '&']).find_map(|pair| pair.strip_prefix("marker=")) {
            None => ("p/a&amp;b", true),
            Some("p%2Fa%26b") => ("p/folder/", true),
            Some(_) => ("p/z", false),
        };
        let object =
            format!("<Key>{key}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>");
        r.line
            .contains("prefix=")
            .then(|| (200, format!("<R><IsTruncated>{more}</IsTruncated><Contents>{object}</Contents></R>")))
    });
    let config = format!("{KEYS}, list_objects_version: v1, http_config: {{max_conns_per_host: 1}}");
    let listed = server.s3(&config, &[]).await.unwrap().list("p").await.unwrap();
    assert_eq!(listed, [("p/a&b".to_owned(), 1), ("p/z".to_owned(), 1)]);
    assert!(server.all("list-type").is_empty() && server.all("marker=p%2Ffolder").len() == 1);
    let why = server.s3(KEYS, &[]).await.unwrap().list("p").await.unwrap_err().to_string();
    assert!(why.contains("list_objects_version: v1"), "{why}");
}

#[tokio::test]
async fn each_missing_operation_is_named() {
    // This server also ignores ranges.
    let server = Server::start(|r| match &*r.line {
        line if line.contains("list-type") => Some((200, "<R></R>".to_owned())),
        line => (line.starts_with("DELETE") || line.contains("?uploads")).then(|| (403, String::new())),
    });
    let bucket = server.s3(KEYS, &[]).await.unwrap();
    let missing = bucket.test_operations("t").await.unwrap().missing;
    let names = Vec::from_iter(missing.iter().map(|missing| missing.operation.name));
    assert_eq!(names, ["read a range", "make a multipart upload", "delete"]);
    assert!(bucket.take_denied_delete().is_some() && server.all("?delete").is_empty());
}

#[tokio::test]
async fn a_store_that_ignores_conditions_keeps_the_first_object() {
    let server = Server::start(|r| {
        (r.header("if-none-match") == "*")
            .then(|| (200, String::new()))
            .or_else(|| r.line.ends_with("bucket-id").then(|| (200, "id".to_owned())))
    });
    let bucket = server.s3(KEYS, &[]).await.unwrap();
    bucket.create_if_absent("x", b"1".to_vec()).await.unwrap();
    assert!(matches!(bucket.create_if_absent("x", b"2".to_vec()).await, Err(ObjstoreError::Exists(_))));
}

#[tokio::test]
async fn a_store_without_logins_needs_no_credentials() {
    let server = Server::start(|r| r.line.contains("max-keys=1").then(|| (200, "<R></R>".to_owned())));
    server.s3("region: r", &[]).await.unwrap();
    assert_eq!(server.last("PUT /b/").header("authorization"), "");
}
