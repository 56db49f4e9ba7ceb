//! Ways to reach a target (Unix socket, SOCKS proxy, a token for a JWT), and odd servers that Prometheus scrapes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use koios_model::{Labels, SystemClock};
use koios_scrape::{Fetcher, populate_labels};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UnixListener};

use crate::hostile::{TEXT, head, job, response, scrape, serve, serve_bytes, target};

#[tokio::test]
async fn targets_with_one_url_are_read_from_their_own_sockets() {
    let (dir, job) = (tempfile::tempdir().unwrap(), job(""));
    let (fetcher, mut keys) = (Fetcher::new(&job, SystemClock::shared()), Vec::new());
    for name in ["a", "b"] {
        let path = dir.path().join(name);
        let listener = UnixListener::bind(&path).unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
            stream.write_all(&response(TEXT, name.as_bytes())).await.unwrap();
        });
        let labels = Labels::from_pairs([("__unix_socket__", path.to_str().unwrap())]);
        let target = populate_labels(&labels, &Labels::empty(), &job).unwrap().unwrap();
        assert_eq!(fetcher.fetch(&target, target.timeout_ms).await.body.unwrap().bytes, name.as_bytes());
        keys.push(target.key);
    }
    assert_ne!(keys[0], keys[1]);
}

#[tokio::test]
async fn a_socks_proxy_is_used() {
    let direct = serve_bytes(response(TEXT, b"")).await;
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let job = job(&format!("proxy_url: socks5://{}", proxy.local_addr().unwrap()));
    tokio::spawn(async move {
        let (mut stream, _) = proxy.accept().await.unwrap();
        // RFC 1928: no login, connected; then the page.
        for reply in [&[5, 0][..], &[5, 0, 0, 1, 0, 0, 0, 0, 0, 0], &response(TEXT, b"a 1\n")] {
            assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
            stream.write_all(reply).await.unwrap();
        }
    });
    let report = scrape(&job, &direct).await;
    assert_eq!((report.error, report.scraped), (None, 1));
}

fn openssl(dir: &std::path::Path, args: &str) {
    let run = std::process::Command::new("openssl").current_dir(dir).args(args.split(' ')).output().unwrap();
    assert!(run.status.success(), "openssl {args}: {}", String::from_utf8_lossy(&run.stderr));
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn a_token_is_requested_with_a_jwt_that_openssl_verifies() {
    koios_testing::require(&["openssl"]);
    let dir = tempfile::tempdir().unwrap();
    openssl(dir.path(), "genrsa -out pkcs8 2048");
    openssl(dir.path(), "rsa -in pkcs8 -traditional -out pkcs1");
    let (sender, mut forms) = tokio::sync::mpsc::channel(4);
    let server = serve(move |mut stream, mut request| {
        let sender = sender.clone();
        async move {
            let mut body = if request.contains("Bearer granted") { "a 1\n" } else { "" };
            if request.starts_with("POST") {
                while !request.ends_with("scope=read") {
                    request.push(stream.read_u8().await.unwrap().into());
                }
                sender.send(request.lines().last().unwrap().to_owned()).await.unwrap();
                body = r#"{"access_token":"granted"}"#;
            }
            stream.write_all(&response(TEXT, body.as_bytes())).await.unwrap();
        }
    })
    .await;
    let (grant, url) = ("urn:ietf:params:oauth:grant-type:jwt-bearer", format!("http://{server}/token"));
    let all = "signature_algorithm: RS512, iss: i, audience: a, claims: {sub: s, n: [1, '1', true]}";
    for (key, more, bits, want) in [
        ("pkcs8", "", 256, json!({ "iss": "me", "sub": "me", "aud": url, "scope": "read" })),
        ("pkcs1", all, 512, json!({ "iss": "i", "sub": "s", "aud": "a", "n": [1, "1", true] })),
    ] {
        let job = job(&format!(
            "oauth2: {{client_id: me, token_url: '{url}', grant_type: '{grant}', scopes: [read], \
             client_certificate_key_id: k, client_certificate_key_file: {}/{key}, {more}}}",
            dir.path().display()
        ));
        let report = scrape(&job, &server).await;
        assert_eq!((report.error, report.scraped), (None, 1));
        let form = forms.recv().await.unwrap();
        let form: BTreeMap<_, _> = url::form_urlencoded::parse(form.as_bytes()).collect();
        assert_eq!(form["grant_type"], grant);
        let parts: Vec<_> = form["assertion"].split('.').map(|part| BASE64.decode(part).unwrap()).collect();
        let [header, claims] = [0, 1].map(|i| serde_json::from_slice::<Value>(&parts[i]).unwrap());
        assert_eq!(header, json!({ "alg": format!("RS{bits}"), "typ": "JWT", "kid": "k" }));
        want.as_object().unwrap().iter().for_each(|(name, value)| assert_eq!(&claims[name], value));
        std::fs::write(dir.path().join("signed"), form["assertion"].rsplit_once('.').unwrap().0).unwrap();
        std::fs::write(dir.path().join("signature"), &parts[2]).unwrap();
        openssl(dir.path(), &format!("dgst -sha{bits} -prverify {key} -signature signature signed"));
    }
}

#[tokio::test]
async fn empty_pages_and_pages_that_end_in_nul_are_up() {
    for (headers, body, samples) in [
        ("", "", 0),
        ("Content-Type: text/html\r\n", "", 0),
        ("Content-Type: application/openmetrics-text\r\n", "", 0),
        (TEXT, "\0", 0),
        (TEXT, "a 1\n\0\0\0", 1),
        (TEXT, "a 1\n\0rest of the buffer", 1),
    ] {
        let report = scrape(&job(""), &serve_bytes(response(headers, body.as_bytes())).await).await;
        assert_eq!((report.error, report.scraped), (None, samples), "{headers} {body:?}");
    }
}

#[tokio::test]
async fn a_redirect_is_followed_when_the_server_closes_each_connection_unannounced() {
    let server = serve(|mut stream, request| async move {
        let moved = b"HTTP/1.1 302 Found\r\nLocation: /new\r\nContent-Length: 0\r\n\r\n".to_vec();
        let reply = if request.starts_with("GET /new") { response(TEXT, b"a 1\n") } else { moved };
        stream.write_all(&reply).await.unwrap();
        // Closes when the next request arrives.
        let _ = stream.read_u8().await;
    })
    .await;
    let report = scrape(&job(""), &server).await;
    assert_eq!((report.error, report.scraped), (None, 1));
}

#[tokio::test]
async fn a_slow_host_keeps_its_connections_and_closed_ones_cost_one_more_request() {
    const TARGETS: usize = 20;
    // Connections, requests, and the number below which connections close at their next request.
    let counts = Arc::new([0; 3].map(AtomicUsize::new));
    let shared = (counts.clone(), Arc::new(tokio::sync::Barrier::new(TARGETS)));
    let server = serve(move |mut stream, mut request| {
        let (counts, all_targets) = shared.clone();
        async move {
            let [connections, requests, closed_below] = &*counts;
            let number = connections.fetch_add(1, SeqCst);
            while !request.is_empty() {
                requests.fetch_add(1, SeqCst);
                match closed_below.load(SeqCst) {
                    0 => _ = all_targets.wait().await,
                    below if number < below => return,
                    _ => {}
                }
                stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await.unwrap();
                request = head(&mut stream).await;
            }
        }
    })
    .await;
    let ([connections, requests, closed_below], job) = (&*counts, job(""));
    let (fetcher, target) = (Fetcher::new(&job, SystemClock::shared()), target(&job, &server));
    let is_up = async || fetcher.fetch(&target, 60_000).await.body.is_ok();
    for _ in 0..5 {
        assert_eq!(futures::future::join_all((0..TARGETS).map(|_| is_up())).await, [true; TARGETS]);
    }
    assert_eq!(connections.load(SeqCst), TARGETS);
    for (below, wanted) in [(TARGETS, true), (usize::MAX, false)] {
        closed_below.store(below, SeqCst);
        requests.store(0, SeqCst);
        assert_eq!((is_up().await, requests.load(SeqCst)), (wanted, 2));
    }
}
