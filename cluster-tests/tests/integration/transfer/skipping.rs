//! An import takes what it can, and accounts for the rest.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use koios_cluster_tests::api::now;
use koios_cluster_tests::{scratch, until};

use super::{Interrupter, TIMEOUT, assert_has, pass_on, run, sample_lines, spec};

/// Answers the first request with status 429, and passes the others on.
fn busy_once(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let (mut first, _) = listener.accept().unwrap();
        assert!(first.read(&mut [0; 4096]).unwrap() > 0);
        first.write_all(b"HTTP/1.1 429 Busy\r\nConnection: close\r\nContent-Length: 0\r\n\r\n").unwrap();
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(server).unwrap();
            pass_on(&client, &server, |_| true);
            pass_on(&server, &client, |_| true);
        }
    });
    address
}

#[tokio::test]
async fn odd_lines_and_series_are_skipped_and_counted_once_across_an_interruption() {
    let root = scratch();
    let (dir, t) = (root.path(), now() as i64 - 3600);
    let nodes =
        [spec("old", dir, "koios: {receive: {label_limit: 200}}").start(), spec("new", dir, "").start()];
    for node in &nodes {
        node.ready().await;
    }
    let [old, new] = nodes.each_ref().map(|node| node.spec.http());
    let (wide, early) = (String::from_iter((0..140).map(|n| format!(", l{n}=\"v\""))), t - 5 * 86_400);
    fs::write(dir.join("dump"), format!("{{__name__=\"wide\"{wide}}} 1 {early}000\n")).unwrap();
    fs::write(dir.join("m.csv"), format!("time;s;m\n{early};a;1,5\n{t};a;2\n{t};a;2\n{t};b;x\n")).unwrap();
    let text = run(dir, &format!("import dump m.csv --url={}", busy_once(old)), 3);
    assert_has(
        &text,
        &["status 429", "m.csv, line 5", "1 sample left out as a repeat", "3 samples imported, 1 skipped"],
    );
    let (_, metrics) = nodes[0].api().get("/metrics", &[]).await.unwrap();
    let total = |name: &str| {
        metrics
            .lines()
            .find(|line| line.contains(name) && line.contains("path=\"import\""))?
            .rsplit(' ')
            .next()
    };
    assert_eq!(["received", "stored", "repeated", "dropped"].map(total), ["5", "3", "1", "1"].map(Some));

    let proxy = Interrupter::start(new, "POST /api/v1/admin/tsdb/import?job", 2);
    let import = format!("import {} --url={}", busy_once(old), proxy.address);
    proxy.interrupt(dir, &import);
    assert_has(&run(dir, &import, 3), &["going on", "series wide{", "2 samples imported, 1 skipped"]);
    until("a note on /cluster", TIMEOUT, async || {
        let (_, text) = nodes[1].api().get("/cluster", &[]).await?;
        if text.contains("import dropped 1 sample") { Ok(()) } else { Err(text) }
    })
    .await;
    let wanted = run(dir, &format!("export --url={old} --match={{__name__!=\"wide\"}}"), 0);
    assert_eq!(sample_lines(&run(dir, &format!("export --url={new}"), 0)), sample_lines(&wanted));
}
