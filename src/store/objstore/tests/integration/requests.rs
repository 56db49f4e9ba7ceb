//! Encryption, checksums, regions, conditions, listings, time limits and uploads in parts.

use std::time::Duration;

use koios_model::BlockId;
use koios_objstore::{Bucket, ObjstoreError, block_transfer};

use crate::server::{DATE, KEYS, Server};

/// Uploads an object in two parts.
async fn upload_large(bucket: &Bucket, missing_bytes: u64) -> Result<u64, ObjstoreError> {
    let (file, size) = (tempfile::tempfile().unwrap(), (8 << 20) + 1);
    file.set_len(size - missing_bytes).unwrap();
    block_transfer::upload_range(bucket, file, 0..size, "large").await
}

#[tokio::test]
async fn sse_s3_asks_for_aes256() {
    let server = Server::start(|_| None);
    let bucket = server.s3(&format!("{KEYS}, sse_config: {{type: SSE-S3}}"), &[]).await.unwrap();
    upload_large(&bucket, 0).await.unwrap();
    for (request, want) in
        [("PUT /b/_koios", "AES256"), ("?uploads", "AES256"), ("partNumber", ""), ("GET", "")]
    {
        assert_eq!(server.last(request).header("x-amz-server-side-encryption"), want, "{request}");
    }
}

#[tokio::test]
async fn the_sse_c_key_is_32_raw_bytes() {
    let (server, file) = (Server::start(|_| None), tempfile::NamedTempFile::new().unwrap());
    let config = format!("{KEYS}, sse_config: {{type: SSE-C, encryption_key: {}}}", file.path().display());
    let (ones, breaks) = (format!("{}8=", "/".repeat(42)), format!("{}Cgo=", "CgoK".repeat(10)));
    for (key, sent) in
        [(vec![0xff; 32], &ones), (vec![b'\n'; 32], &breaks), (format!("{ones}\n").into(), &ones)]
    {
        std::fs::write(&file, key).unwrap();
        server.s3(&config, &[]).await.unwrap();
        for method in ["GET", "PUT"] {
            assert_eq!(server.last(method).header("x-amz-server-side-encryption-customer-key"), sent);
        }
    }
    std::fs::write(&file, [b'a'; 33]).unwrap();
    assert!(server.s3(&config, &[]).await.unwrap_err().to_string().contains("has 33 bytes"));
}

#[tokio::test]
async fn objects_and_parts_carry_a_signed_md5() {
    let server = Server::start(|_| None);
    let bucket = server.s3(KEYS, &[]).await.unwrap();
    bucket.put("x", "abc").await.unwrap();
    let put = server.last("PUT /b/x");
    assert_eq!(put.header("content-md5"), "kAFQmDzST7DWlj99KOF/cg==");
    assert!(put.header("x-amz-content-sha256").starts_with("ba7816bf8f01cfea"));
    assert!(put.header("authorization").contains("content-md5;"));
    upload_large(&bucket, 0).await.unwrap();
    assert_eq!(server.last("partNumber=2").header("content-md5"), "k7iFrf4NoInN9jSQT9WfcQ==");
    server.s3(&format!("{KEYS}, send_content_md5: false"), &[]).await.unwrap();
    assert_eq!(server.last("PUT").header("content-md5"), "");
}

#[tokio::test]
async fn the_store_is_asked_for_a_region_that_is_not_stated() {
    for (status, body, region) in [
        (200, "<LocationConstraint xmlns=\"x\">ap-south-1</LocationConstraint>", Some("ap-south-1")),
        (200, "<LocationConstraint xmlns=\"x\"/>", Some("us-east-1")),
        (400, "<Error><Region>garage</Region></Error>", Some("garage")),
        (403, "", Some("of-environment")),
        (503, "", None),
    ] {
        let server = Server::start(move |r| r.line.contains("?location").then(|| (status, body.into())));
        let opened = server.s3("access_key: a, secret_key: s", &[("AWS_REGION", "of-environment")]).await;
        let signed = opened.ok().map(|_| server.last("PUT"));
        assert_eq!(signed.as_ref().and_then(|r| r.header("authorization").split('/').nth(2)), region);
    }
}

#[tokio::test]
async fn a_store_that_refuses_conditions_is_one_without_them() {
    for (status, body) in [(501, ""), (400, "<Error><Code>NotImplemented</Code></Error>")] {
        let server =
            Server::start(move |r| (r.header("if-none-match") == "*").then(|| (status, body.into())));
        let (first, second) = (server.s3(KEYS, &[]).await.unwrap(), server.s3(KEYS, &[]).await.unwrap());
        assert!(!first.is_conditional() && !second.is_conditional());
        first.create_if_absent("x", b"1".to_vec()).await.unwrap();
        assert!(matches!(second.create_if_absent("x", b"2".to_vec()).await, Err(ObjstoreError::Exists(_))));
        assert_eq!(server.all("PUT /b/x").len(), 1);
    }
    let server = Server::start(|r| (r.line == "PUT /b/x").then(|| (501, String::new())));
    let bucket = server.s3(KEYS, &[]).await.unwrap();
    assert!(bucket.is_conditional() && bucket.create_if_absent("x", Vec::new()).await.is_err());
    assert_eq!(server.last("PUT /b/x").header("if-none-match"), "*", "a tested condition is never dropped");
}

#[tokio::test]
async fn keys_that_are_no_paths_are_skipped() {
    let id = BlockId::from_parts(5, 5);
    let server = Server::start(move |r| {
        let folders = ["a//b/", "/", &format!("{id}/"), "../", "a&#x1;/", "a&amp;b/"].map(str::to_owned);
        if r.line.contains("comp=list") {
            let more = format!(
                "<Properties><Last-Modified>{DATE}</Last-Modified><Content-Length>1</Content-Length>\
                 <Content-Type>t</Content-Type></Properties>"
            );
            let all = folders.map(|f| {
                format!("<Blob><Name>{f}x</Name>{more}</Blob><BlobPrefix><Name>{f}</Name></BlobPrefix>")
            });
            return Some((200, format!("<R><Blobs>{}</Blobs></R>", all.concat())));
        }
        let more = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>";
        let all = folders.map(|f| {
            format!("<Contents><Key>{f}x</Key>{more}</Contents><CommonPrefixes><Prefix>{f}</Prefix></CommonPrefixes>")
        });
        r.line.contains("list-type").then(|| (200, format!("<R>{}</R>", all.concat())))
    });
    let connection = format!("AccountName=n;AccountKey=a2V5;BlobEndpoint=http://{}/n", server.addr);
    let azure = format!("type: AZURE\nconfig: {{container: c, storage_connection_string: '{connection}'}}");
    for bucket in [server.s3(KEYS, &[]).await.unwrap(), server.open(&azure, &[]).await.unwrap()] {
        assert_eq!(bucket.list("").await.unwrap(), [(format!("{id}/x"), 1), ("a&b/x".to_owned(), 1)]);
        assert_eq!(bucket.list_blocks().await.unwrap(), [id]);
    }
}

#[tokio::test]
async fn timeouts_of_zero_are_no_limit() {
    let server = Server::start(|r| {
        std::thread::sleep(Duration::from_millis(30));
        r.line.contains("list-type").then(|| (200, "<R></R>".to_owned()))
    });
    let config = |t| format!("{KEYS}, http_config: {{response_header_timeout: {t}, idle_conn_timeout: {t}}}");
    for zero in ["0s", "0"] {
        assert_eq!(server.s3(&config(zero), &[]).await.unwrap().list_blocks().await.unwrap(), []);
    }
    assert!(server.s3(&config("1ms"), &[]).await.is_err());
}

#[tokio::test]
async fn a_multipart_upload_that_fails_is_aborted() {
    let config = format!("{KEYS}, send_content_md5: false");
    for (fails, missing_bytes) in [("partNumber=1", 0), ("POST /b/large?uploadId", 0), ("no request", 1)] {
        let server = Server::start(move |r| r.line.contains(fails).then(|| (403, String::new())));
        assert!(upload_large(&server.s3(&config, &[]).await.unwrap(), missing_bytes).await.is_err());
        assert_eq!(server.all("DELETE /b/large?uploadId=u1").len(), 1, "{fails}");
    }
    // The client retries after 503, so the upload still runs when it is cancelled.
    let server = Server::start(|r| r.line.contains("partNumber=2").then(|| (503, String::new())));
    let bucket = server.s3(&config, &[]).await.unwrap();
    let received = async |text| {
        while server.all(text).is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        ended = upload_large(&bucket, 0) => panic!("{ended:?}"),
        () = received("partNumber=2") => {}
    }
    tokio::time::timeout(Duration::from_secs(30), received("DELETE")).await.unwrap();
}
