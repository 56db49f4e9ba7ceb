//! An HTTP server on loopback that records requests and gives the response that the test has set.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// A request as it arrived.
#[derive(Clone, Debug)]
pub struct RecordedRequest {
    /// Request line and headers.
    pub head: String,
    /// Its content.
    pub body: Vec<u8>,
}

/// The server; stopped on drop.
pub struct HttpRecorder {
    /// Where it listens.
    pub addr: SocketAddr,
    /// Status and JSON of its responses.
    pub response: Arc<Mutex<(u16, String)>>,
    /// All requests, each with the status that it got.
    pub requests: Arc<Mutex<Vec<(u16, RecordedRequest)>>>,
    _task: JoinSet<()>,
}

impl HttpRecorder {
    /// Starts on a free port.
    pub async fn start(status: u16, body: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let addr = listener.local_addr().expect("its address");
        let response = Arc::new(Mutex::new((status, body.to_owned())));
        let requests = Arc::new(Mutex::new(Vec::new()));
        let (mut task, next, log) = (JoinSet::new(), response.clone(), requests.clone());
        task.spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let Some(request) = read_request(&mut stream).await else { continue };
                let (status, body) = next.lock().clone();
                log.lock().push((status, request));
                respond(&mut stream, status, &body).await;
            }
        });
        Self { addr, response, requests, _task: task }
    }
}

/// Reads one request that states its length. `None` if the connection ends before.
pub async fn read_request(stream: &mut TcpStream) -> Option<RecordedRequest> {
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        reader.read_line(&mut head).await.ok().filter(|bytes| *bytes > 0)?;
    }
    let length = head.to_lowercase().lines().find_map(|l| l.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body).await.ok()?;
    Some(RecordedRequest { head, body })
}

pub(crate) async fn respond(stream: &mut TcpStream, status: u16, json: &str) {
    let headers =
        format!("Content-Type: application/json\r\nContent-Length: {}\r\nConnection: close", json.len());
    let _ = stream.write_all(format!("HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{json}").as_bytes()).await;
}
