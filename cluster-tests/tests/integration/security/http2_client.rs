//! Koios as a client of HTTP/2, which servers with TLS offer.

use std::os::fd::AsFd;

use koios_cluster_tests::api::now;
use koios_cluster_tests::scratch;
use koios_testing::certs::authority;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::*;

#[tokio::test]
async fn scrapes_leave_a_connection_that_is_open_but_no_longer_answers() {
    let dir = scratch();
    let dir = dir.path();
    authority(dir, "ours");
    write(dir, "web.yml", &format!("tls_server_config: {{{SERVER}}}"));
    let target = NodeSpec::new("target", dir).arg("--web.config.file=web.yml").start();
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let job = format!(
        "{{job_name: j, scheme: https, scrape_interval: 3s, tls_config: {{insecure_skip_verify: true}}, \
         static_configs: [{{targets: ['{}']}}]}}",
        proxy.local_addr().unwrap()
    );
    write(dir, "n.yml", &format!("scrape_configs: [{job}]"));
    let node = NodeSpec::new("n", dir).config(&dir.join("n.yml")).start();
    let up_is = |value: &'static str| {
        until_contains(value, async || Ok(node.api().number("up{job='j'}", now()).await?.to_string()))
    };
    // They stay open when the proxy stops passing their bytes on.
    let mut clients = Vec::new();
    for is_last in [false, true] {
        let pass_on = async {
            let mut copies = JoinSet::new();
            loop {
                let (mut client, _) = proxy.accept().await.unwrap();
                if let Ok(mut server) = TcpStream::connect(target.spec.http()).await {
                    clients.push(client.as_fd().try_clone_to_owned().unwrap());
                    copies
                        .spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
                }
            }
        };
        tokio::select! {
            () = up_is("1") => {}
            () = pass_on => {}
        }
        if !is_last {
            up_is("0").await;
        }
    }
}
