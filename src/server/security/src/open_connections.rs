//! Limits the number of open client connections, so that files remain for scrapes, the WAL and the bucket.
//!
//! When there is hardly any room left, the connection that has been idle for longest is closed, as its client
//! may do without it. A new client therefore gets in, unless all others are busy.

use std::collections::BTreeMap;
use std::io;
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

/// Share of the maximum that is kept free for new clients: one sixteenth.
const SPARE: usize = 16;

/// The open connections of one server.
#[derive(Debug)]
pub struct OpenConnections {
    max: usize,
    next_id: AtomicU64,
    /// Counts uses of all connections. The order of uses says which connection is idle for longest.
    uses: AtomicU64,
    open: Mutex<BTreeMap<u64, Arc<Connection>>>,
}

#[derive(Debug)]
struct Connection {
    /// A second handle, because the server owns the first one.
    socket: TcpStream,
    last_use: AtomicU64,
    requests: AtomicU32,
}

/// An open connection. Drop it when the connection ends.
#[derive(Debug)]
pub struct ConnectionGuard {
    id: u64,
    connection: Arc<Connection>,
    all: Arc<OpenConnections>,
}

/// A request in progress. Its connection is not idle.
#[derive(Debug)]
pub struct RequestGuard {
    connection: Arc<Connection>,
    all: Arc<OpenConnections>,
}

impl OpenConnections {
    /// No connections, with a maximum for idle ones.
    pub fn new(max: usize) -> Arc<Self> {
        let (next_id, uses, open) = Default::default();
        Arc::new(Self { max: max.max(1), next_id, uses, open })
    }

    /// Adds a connection. Closes idle ones if there are too many.
    ///
    /// # Errors
    /// If no file is left for a second handle.
    pub fn add(self: &Arc<Self>, socket: impl AsFd) -> io::Result<ConnectionGuard> {
        let socket = TcpStream::from(socket.as_fd().try_clone_to_owned()?);
        let (last_use, requests) = (AtomicU64::new(self.next_use()), AtomicU32::new(0));
        let connection = Arc::new(Connection { socket, last_use, requests });
        let id = self.next_id.fetch_add(1, Relaxed);
        let mut open = self.open.lock();
        while open.len() >= self.max - self.max / SPARE {
            let idle = open.iter().filter(|(_, c)| c.requests.load(Relaxed) == 0);
            let Some((&oldest, _)) = idle.min_by_key(|(_, c)| c.last_use.load(Relaxed)) else { break };
            if let Some(idle) = open.remove(&oldest) {
                // The server sees the end of the requests, sends what is left of the last response, and
                // closes.
                let _ = idle.socket.shutdown(Shutdown::Read);
            }
        }
        open.insert(id, connection.clone());
        Ok(ConnectionGuard { id, connection, all: self.clone() })
    }

    fn next_use(&self) -> u64 {
        self.uses.fetch_add(1, Relaxed)
    }
}

impl ConnectionGuard {
    /// Records that the connection is in use now.
    pub fn touch(&self) {
        self.connection.last_use.store(self.all.next_use(), Relaxed);
    }

    /// Starts a request.
    pub fn begin_request(&self) -> RequestGuard {
        self.connection.requests.fetch_add(1, Relaxed);
        RequestGuard { connection: self.connection.clone(), all: self.all.clone() }
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.all.open.lock().remove(&self.id);
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.connection.last_use.store(self.all.next_use(), Relaxed);
        self.connection.requests.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_longest_idle_connection_makes_room() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let all = OpenConnections::new(3);
        let connect = || {
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            client.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
            let (server, _) = listener.accept().unwrap();
            server.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
            let guard = all.add(&server).unwrap();
            (client, server, guard)
        };
        let is_ended = |(_, server, _): &mut (TcpStream, TcpStream, ConnectionGuard)| {
            matches!(server.read(&mut [0]), Ok(0))
        };
        let (mut a, mut b, mut c) = (connect(), connect(), connect());
        let busy = a.2.begin_request();
        b.2.touch();
        let mut d = connect();
        assert!(is_ended(&mut c) && !is_ended(&mut a) && !is_ended(&mut b), "c was idle for longest");
        drop(c);
        drop(busy);
        let e = connect();
        assert!(is_ended(&mut b) && !is_ended(&mut a), "a was used after b");
        assert!(!is_ended(&mut d));
        drop((a, b, d, e));
        assert!(all.open.lock().is_empty());
    }
}
