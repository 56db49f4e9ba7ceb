//! A proxy in front of an object store that counts its traffic, and is slow, hangs, or stops in the middle of an answer.
//!
//! Passes on bytes and looks only at the first line of each request. The behaviour may change at any time and applies
//! to requests that arrive afterwards.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// What happens to a request whose first line contains `path`.
#[derive(Clone, Debug, Default)]
pub struct StoreBehaviour {
    /// All requests are passed on after this time.
    pub delay: Duration,
    /// Requests for this path get no answer.
    pub hangs: Option<String>,
    /// Answers to requests for this path stop after half of the bytes that came first.
    pub stalls: Option<String>,
    /// Requests for this path get status 403.
    pub denies: Option<String>,
}

/// See the module documentation.
pub struct StoreProxy {
    /// Its port on loopback.
    pub port: u16,
    behaviour: Arc<Mutex<StoreBehaviour>>,
    traffic: Arc<Mutex<(u64, u64)>>,
}

impl StoreProxy {
    /// Starts a proxy for the store at `port` on loopback. It ends with the async runtime.
    pub async fn start(port: u16) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
        let own = listener.local_addr().expect("an address").port();
        let behaviour = Arc::<Mutex<StoreBehaviour>>::default();
        let traffic = Arc::<Mutex<(u64, u64)>>::default();
        let (shared, counted) = (behaviour.clone(), traffic.clone());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(pass_on(client, port, shared.clone(), counted.clone()));
            }
        });
        Self { port: own, behaviour, traffic }
    }

    /// Number of requests so far, and bytes of their answers.
    pub fn traffic(&self) -> (u64, u64) {
        *self.traffic.lock()
    }

    /// Changes the behaviour.
    pub fn set(&self, behaviour: StoreBehaviour) {
        *self.behaviour.lock() = behaviour;
    }
}

async fn pass_on(
    mut client: TcpStream,
    port: u16,
    behaviour: Arc<Mutex<StoreBehaviour>>,
    traffic: Arc<Mutex<(u64, u64)>>,
) {
    let Ok(mut store) = TcpStream::connect(("127.0.0.1", port)).await else { return };
    let (mut request, mut answer) = (vec![0; 64 << 10], vec![0; 64 << 10]);
    let mut stalls = false;
    loop {
        tokio::select! {
            read = client.read(&mut request) => {
                let Ok(n @ 1..) = read else { return };
                let now = behaviour.lock().clone();
                let text = String::from_utf8_lossy(&request[..n]);
                let line = text.lines().next().filter(|line| line.ends_with("HTTP/1.1")).unwrap_or_default();
                let is_for = |path: &Option<String>| path.as_ref().is_some_and(|path| line.contains(path));
                if is_for(&now.hangs) {
                    return std::future::pending().await;
                }
                if is_for(&now.denies) {
                    let _ = client.write_all(b"HTTP/1.1 403 Forbidden\r\nConnection: close\r\n\r\n").await;
                    return;
                }
                stalls = is_for(&now.stalls);
                if !line.is_empty() {
                    traffic.lock().0 += 1;
                    tokio::time::sleep(now.delay).await;
                }
                if store.write_all(&request[..n]).await.is_err() {
                    return;
                }
            }
            read = store.read(&mut answer) => {
                let Ok(n @ 1..) = read else { return };
                let passed = if stalls { n / 2 } else { n };
                traffic.lock().1 += passed as u64;
                if client.write_all(&answer[..passed]).await.is_err() {
                    return;
                }
                if stalls {
                    return std::future::pending().await;
                }
            }
        }
    }
}
