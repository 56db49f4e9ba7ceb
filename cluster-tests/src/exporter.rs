//! A scrape target that a test controls.
//!
//! Exposes `probe_value{target="…",n="…"}`, whose value is the number of scrapes of this target, so each sample tells
//! from which scrape it is. The body and the behaviour can be changed while it runs.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

/// What the target responds.
#[derive(Clone, Debug)]
pub enum Behaviour {
    /// This number of series.
    Series(usize),
    /// One series, whose label `n` is another one in each response.
    Changing,
    /// These bytes as the whole HTTP response; then the connection is closed.
    Raw(Vec<u8>),
    /// A body that never ends.
    Endless,
    /// A header, and then nothing.
    Stuck,
}

/// A running target; stopped on drop.
pub struct Exporter {
    /// Its address.
    pub addr: SocketAddr,
    scrapes: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

impl Exporter {
    /// Starts a target with the name `name`.
    pub async fn start(name: &str, behaviour: Behaviour) -> Self {
        Self::start_at(([127, 0, 0, 1], 0).into(), name, behaviour).await
    }

    /// Starts a target with the name `name` at an address; port 0 selects a free one.
    pub async fn start_at(at: SocketAddr, name: &str, behaviour: Behaviour) -> Self {
        let listener = TcpListener::bind(at).await.expect("a free port");
        let addr = listener.local_addr().expect("its address");
        let scrapes = Arc::new(AtomicU64::new(0));
        let (counter, name) = (scrapes.clone(), name.to_owned());
        let task = tokio::spawn(async move {
            // Dropping the set closes the connections, too.
            let mut connections = JoinSet::new();
            loop {
                let Ok((stream, _)) = listener.accept().await else { return };
                while connections.try_join_next().is_some() {}
                connections.spawn(answer(stream, name.clone(), behaviour.clone(), counter.clone()));
            }
        });
        Self { addr, scrapes, task }
    }

    /// Number of scrapes so far.
    pub fn scrapes(&self) -> u64 {
        self.scrapes.load(Ordering::SeqCst)
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn answer(mut stream: TcpStream, name: String, behaviour: Behaviour, scrapes: Arc<AtomicU64>) {
    let mut request = Vec::new();
    loop {
        let mut buf = [0u8; 2048];
        let Ok(n) = stream.read(&mut buf).await else { return };
        if n == 0 {
            return;
        }
        request.extend_from_slice(&buf[..n]);
        if !request.ends_with(b"\r\n\r\n") {
            continue;
        }
        request.clear();
        let count = scrapes.fetch_add(1, Ordering::SeqCst) + 1;
        let head = "HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\n";
        let reply = match &behaviour {
            Behaviour::Series(n) => {
                let mut body = String::from("# TYPE probe_value counter\n");
                for i in 0..*n {
                    body.push_str(&format!("probe_value{{target=\"{name}\",n=\"{i}\"}} {count}\n"));
                }
                format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).into_bytes()
            }
            Behaviour::Changing => {
                let body = format!("probe_value{{target=\"{name}\",n=\"{count}\"}} {count}\n");
                format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).into_bytes()
            }
            Behaviour::Raw(bytes) => {
                let _ = stream.write_all(bytes).await;
                return;
            }
            Behaviour::Stuck => {
                let _ = stream.write_all(format!("{head}Content-Length: 100\r\n\r\n").as_bytes()).await;
                std::future::pending::<()>().await;
                return;
            }
            Behaviour::Endless => {
                let _ = stream.write_all(format!("{head}\r\n").as_bytes()).await;
                let line = "endless_value{x=\"aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa\"} 1\n".repeat(1000);
                while stream.write_all(line.as_bytes()).await.is_ok() {}
                return;
            }
        };
        if stream.write_all(&reply).await.is_err() {
            return;
        }
    }
}
