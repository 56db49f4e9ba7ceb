//! The read calls of ZooKeeper's protocol, each with a watch. A session serves one refresh and the wait after it.
//!
//! Numbers are big-endian. Each message, text and list begins with its length as `i32`.
//!
//! ```text
//! request:  id i32, operation i32, path, watch u8
//! reply:    id i32, transaction i64, error i32, result
//! ```

use std::io::{Error, Result};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const EXISTS: i32 = 3;
const GET_DATA: i32 = 4;
const GET_CHILDREN: i32 = 8;
const PING: i32 = 11;
const CLOSE: i32 = -11;
/// Ids of messages. Requests are sent one at a time, so they can share theirs.
const REQUEST_ID: i32 = 1;
const EVENT_ID: i32 = -1;
const PING_ID: i32 = -2;
const NO_NODE: i32 = -101;
const NO_PERMISSION: i32 = -102;
/// Sixteen times the default limit of the server.
const MESSAGE_MAX: u32 = 16 << 20;
/// Also the shortest time between two refreshes.
const PING_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Session {
    stream: TcpStream,
    timeout: Duration,
    has_changed: bool,
}

impl Session {
    pub(super) async fn open(server: &str, limit: Duration) -> Result<Self> {
        let address = if server.contains(':') { server.to_owned() } else { format!("{server}:2181") };
        let stream = timeout(limit, TcpStream::connect(address)).await??;
        stream.set_nodelay(true)?;
        let mut session = Self { stream, timeout: limit, has_changed: false };
        // Protocol version and last transaction, timeout, session id, password. Zeros ask for a new session.
        let limit_ms = i32::try_from(limit.as_millis()).unwrap_or(i32::MAX);
        let hello = [&[0; 12][..], &limit_ms.to_be_bytes(), &[0; 8], &with_length(&[0; 16])].concat();
        session.stream.write_all(&with_length(&hello)).await?;
        timeout(limit, session.receive()).await??;
        Ok(session)
    }

    /// `None` if the node does not exist. Its creation then counts as a change.
    pub(super) async fn data(&mut self, path: &str) -> Result<Option<Vec<u8>>> {
        let Some(result) = self.read(GET_DATA, path).await? else {
            let exists_now = self.read(EXISTS, path).await?.is_some();
            self.has_changed |= exists_now;
            return Ok(None);
        };
        Ok(Some(bytes(&mut &*result)?.to_vec()))
    }

    pub(super) async fn children(&mut self, path: &str) -> Result<Vec<String>> {
        let Some(result) = self.read(GET_CHILDREN, path).await? else { return Ok(Vec::new()) };
        let rest = &mut &*result;
        (0..int(rest)?).map(|_| Ok(String::from_utf8_lossy(bytes(rest)?).into_owned())).collect()
    }

    /// Returns when a node that was read has changed.
    pub(crate) async fn wait_for_change(mut self) -> Result<()> {
        loop {
            tokio::time::sleep(PING_INTERVAL).await;
            timeout(self.timeout, self.call(&request(PING_ID, PING, &[]))).await??;
            if self.has_changed {
                return Ok(());
            }
        }
    }

    async fn read(&mut self, operation: i32, path: &str) -> Result<Option<Vec<u8>>> {
        let request = request(REQUEST_ID, operation, &[with_length(path.as_bytes()), vec![1]].concat());
        match timeout(self.timeout, self.call(&request)).await?? {
            (0, result) => Ok(Some(result)),
            (NO_NODE, _) => Ok(None),
            (NO_PERMISSION, _) => {
                let why = format!("{path} cannot be read without a login; allow world:anyone:r");
                Err(Error::new(std::io::ErrorKind::PermissionDenied, why))
            }
            (code, _) => Err(Error::other(format!("{path}: error code {code}"))),
        }
    }

    /// The error code and the result.
    async fn call(&mut self, request: &[u8]) -> Result<(i32, Vec<u8>)> {
        self.stream.write_all(request).await?;
        loop {
            let message = self.receive().await?;
            let rest = &mut &*message;
            let (id, _transaction, code) = (int(rest)?, take(rest, 8)?, int(rest)?);
            if id != EVENT_ID {
                return Ok((code, rest.to_vec()));
            }
            self.has_changed = true;
        }
    }

    async fn receive(&mut self) -> Result<Vec<u8>> {
        let length = self.stream.read_u32().await?;
        if length > MESSAGE_MAX {
            return Err(malformed());
        }
        let mut message = vec![0; length as usize];
        self.stream.read_exact(&mut message).await?;
        Ok(message)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // If this is not sent, the session expires by itself.
        let _ = self.stream.try_write(&request(REQUEST_ID, CLOSE, &[]));
    }
}

fn malformed() -> Error {
    Error::other("the answer is not in ZooKeeper's protocol; check the port")
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

fn request(id: i32, operation: i32, body: &[u8]) -> Vec<u8> {
    with_length(&[&id.to_be_bytes(), &operation.to_be_bytes(), body].concat())
}

fn take<'a>(rest: &mut &'a [u8], length: usize) -> Result<&'a [u8]> {
    rest.split_off(..length).ok_or_else(malformed)
}

fn int(rest: &mut &[u8]) -> Result<i32> {
    take(rest, 4)?.try_into().map(i32::from_be_bytes).map_err(|_| malformed())
}

/// A length of -1 stands for null.
fn bytes<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8]> {
    let length = int(rest)?.max(0) as usize;
    take(rest, length)
}
