//! Which certificates of a server a `ca_file` accepts, and where `server_name` applies, with real handshakes.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;

use koios_testing::certs::rcgen::{self, BasicConstraints, CustomExtension, ExtendedKeyUsagePurpose, IsCa};
use koios_testing::certs::{self, Issued};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::hostile::{TEXT, job, response, scrape};

/// What a certificate says besides its names.
#[derive(Clone, Copy)]
enum Kind {
    Authority,
    /// Its basic constraints are not marked as critical.
    LaxAuthority,
    /// It may sign no other authority.
    LastAuthority,
    Leaf,
    ForClients,
    Expired,
}

/// Writes `NAME.pem` and `NAME.key`, for 127.0.0.1 and `exporter.test`. Without an issuer it is self-signed.
fn issue(dir: &Path, name: &str, issuer: Option<&Issued>, kind: Kind) -> Issued {
    let mut params =
        certs::authority_params(name.trim_start_matches("other-"), &["127.0.0.1", "exporter.test"]);
    match kind {
        Kind::Authority => {}
        Kind::LaxAuthority => {
            // The DER of `CA:TRUE`, because rcgen's own extension is always critical.
            let constraints = CustomExtension::from_oid_content(&[2, 5, 29, 19], vec![0x30, 3, 1, 1, 0xff]);
            params.is_ca = IsCa::NoCa;
            params.custom_extensions.push(constraints);
        }
        Kind::LastAuthority => params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)),
        Kind::Leaf => params.is_ca = IsCa::ExplicitNoCa,
        Kind::ForClients => params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth),
        Kind::Expired => {
            params.not_before = rcgen::date_time_ymd(2000, 1, 1);
            params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        }
    }
    certs::issue(dir, name, params, issuer)
}

fn server_config(dir: &Path, chain: &[&str]) -> ServerConfig {
    let key = PrivateKeyDer::from_pem_file(dir.join(format!("{}.key", chain[0]))).unwrap();
    let chain = chain.iter().map(|n| CertificateDer::from_pem_file(dir.join(format!("{n}.pem"))).unwrap());
    ServerConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain.collect(), key)
        .unwrap()
}

/// Answers one connection with this chain of certificates. Returns the address.
fn serve_once(dir: &Path, chain: &[&str]) -> String {
    answer_once(dir, chain, response(TEXT, b"a 1\n"))
}

/// The same with these bytes, after which the connection is closed without `close_notify`.
fn answer_once(dir: &Path, chain: &[&str], answer: Vec<u8>) -> String {
    let config = server_config(dir, chain);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let mut stream =
            StreamOwned::new(ServerConnection::new(Arc::new(config)).unwrap(), listener.accept().unwrap().0);
        if stream.read(&mut [0; 4096]).is_ok_and(|n| n > 0) {
            stream.write_all(&answer).unwrap();
        }
    });
    address
}

#[tokio::test]
async fn a_ca_file_trusts_what_go_trusts_and_no_more() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let root = issue(dir, "root", None, Kind::Authority);
    issue(dir, "other-root", None, Kind::Authority);
    let middle = issue(dir, "middle", Some(&root), Kind::LaxAuthority);
    issue(dir, "low", Some(&middle), Kind::LastAuthority);
    let leaf = issue(dir, "leaf", Some(&root), Kind::Leaf);
    issue(dir, "sibling", Some(&root), Kind::Leaf);
    issue(dir, "below-leaf", Some(&leaf), Kind::LaxAuthority);
    issue(dir, "client", None, Kind::ForClients);
    issue(dir, "old", None, Kind::Expired);
    for (chain, trusted, more, error) in [
        (&["root"][..], "root", "", None),
        (&["root"], "root", "max_version: TLS12", None),
        (&["root"], "root", "server_name: exporter.test", None),
        (&["leaf"], "root", "", None),
        (&["leaf"], "leaf", "", None),
        (&["middle"], "root", "", None),
        (&["low", "middle"], "root", "", None),
        (&["root"], "leaf", "insecure_skip_verify: true", None),
        (&["low"], "root", "", Some("unknown authority")),
        (&["sibling"], "leaf", "", Some("unknown authority")),
        (&["root"], "other-root", "", Some("not signed by")),
        (&["middle"], "other-root", "", Some("not signed by")),
        (&["below-leaf", "leaf"], "root", "", Some("certificate")),
        (&["root"], "root", "server_name: other.test", Some("another name")),
        (&["client"], "client", "", Some("key usage")),
        (&["old"], "old", "", Some("expired")),
    ] {
        let job =
            job(&format!("scheme: https\ntls_config: {{ca_file: {}/{trusted}.pem, {more}}}", dir.display()));
        let got = scrape(&job, &serve_once(dir, chain)).await.error;
        let is_expected = error.map_or(got.is_none(), |part| got.as_ref().is_some_and(|e| e.contains(part)));
        assert!(is_expected, "{chain:?} with {trusted} {more}: {got:?}");
    }
}

#[tokio::test]
async fn a_closed_connection_ends_only_a_body_without_a_length() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    issue(dir, "root", None, Kind::Authority);
    let job = job(&format!("scheme: https\ntls_config: {{ca_file: {}/root.pem}}", dir.display()));
    for (rest, is_whole) in [
        ("\r\na 1\n", true),
        ("Content-Length: 8\r\n\r\na 1\n", false),
        ("Transfer-Encoding: chunked\r\n\r\n4\r\na 1\n\r\n", false),
    ] {
        let answer = format!("HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\n{rest}");
        let error = scrape(&job, &answer_once(dir, &["root"], answer.into_bytes())).await.error;
        assert_eq!(error.is_none(), is_whole, "{rest:?}: {error:?}");
    }
}

/// Reads one message and answers it. Returns the message.
fn exchange(stream: &mut (impl Read + Write), answer: &[u8]) -> String {
    let mut message = [0; 4096];
    let length = stream.read(&mut message).unwrap();
    stream.write_all(answer).unwrap();
    String::from_utf8_lossy(&message[..length]).into_owned()
}

/// Plays the proxy that `keys` name, if any, and then the server for two requests. Returns all that it was sent.
fn serve_twice(mut stream: TcpStream, keys: &str, config: ServerConfig) -> String {
    let seen = match keys {
        _ if keys.contains("no_proxy") || keys.is_empty() => String::new(),
        _ if keys.contains("socks5") => {
            exchange(&mut stream, &[5, 0]) + &exchange(&mut stream, &[5, 0, 0, 1, 0, 0, 0, 0, 0, 0])
        }
        _ => exchange(&mut stream, b"HTTP/1.1 200 OK\r\n\r\n"),
    };
    let mut stream = StreamOwned::new(ServerConnection::new(Arc::new(config)).unwrap(), stream);
    let requests = [(); 2].map(|()| exchange(&mut stream, b"HTTP/1.1 204 No Content\r\n\r\n"));
    format!("{seen}{} sni={}", requests.concat(), stream.conn.server_name().unwrap_or("none"))
}

#[tokio::test]
async fn a_server_name_is_only_in_the_handshake_and_the_connection_is_kept() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    issue(dir, "root", None, Kind::Authority);
    let tunnel = "proxy_url: 'http://a:b@127.0.0.1:PORT'\nproxy_connect_header: {x-team: [red]}";
    let (name, sni) = ("exporter.test", "sni=exporter.test");
    for (name, host, keys, wanted) in [
        (name, "127.0.0.1", "", &[sni][..]),
        ("127.0.0.1", "localhost", "", &["sni=none"]),
        (name, "127.0.0.1", "proxy_url: 'http://127.0.0.1:PORT'\nno_proxy: 127.0.0.1", &[sni]),
        (name, "real.test", tunnel, &["CONNECT real.test:", "Basic YTpi", "x-team: red", sni]),
        (name, "real.test", "proxy_url: 'socks5://127.0.0.1:PORT'", &["\x03\x09real.test", sni]),
    ] {
        let (listener, config) = (TcpListener::bind("127.0.0.1:0").unwrap(), server_config(dir, &["root"]));
        let port = listener.local_addr().unwrap().port().to_string();
        // The listener stays open, so a second connection would wait for ever.
        let server =
            std::thread::spawn(move || (serve_twice(listener.accept().unwrap().0, keys, config), listener));
        let tls = format!("tls_config: {{ca_file: {}/root.pem, server_name: {name}}}", dir.display());
        let http = job(&format!("{tls}\n{}", keys.replace("PORT", &port))).http.clone();
        let client = koios_http_client::HttpClient::new(http, koios_model::SystemClock::shared());
        for _ in 0..2 {
            let request =
                client.request(reqwest::Method::GET, &format!("https://{host}:{port}")).await.unwrap();
            assert_eq!(
                request.timeout(std::time::Duration::from_secs(60)).send().await.unwrap().status(),
                204
            );
        }
        let (seen, _) = server.join().unwrap();
        assert!(wanted.iter().all(|text| seen.contains(text)) && !seen.contains("host: exporter"), "{seen}");
    }
}

#[tokio::test]
async fn a_repeated_request_goes_to_the_same_address_whatever_names_it_has() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    issue(dir, "root", None, Kind::Authority);
    for (name, host) in [("exporter.test", None), ("127.0.0.1", Some("127.0.0.1:0"))] {
        let (listener, config) =
            (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(server_config(dir, &["root"])));
        let address = listener.local_addr().unwrap().to_string();
        let server = std::thread::spawn(move || {
            [Vec::new(), response(TEXT, b"a 1\n")].map(|answer| {
                let tls = ServerConnection::new(config.clone()).unwrap();
                exchange(&mut StreamOwned::new(tls, listener.accept().unwrap().0), &answer)
            })
        });
        let mut job = job(&format!(
            "scheme: https\ntls_config: {{ca_file: {}/root.pem, server_name: {name}}}",
            dir.display()
        ));
        // The tools can set this header.
        job.http.headers.extend(host.map(|host| koios_config::HttpHeader {
            name: "host".into(),
            values: vec![koios_config::SecretSource::Inline(koios_config::Secret::new(host.to_owned()))],
        }));
        assert_eq!(scrape(&job, &address).await.error, None);
        let [first, second] = server.join().unwrap();
        assert_eq!(first, second);
    }
}
