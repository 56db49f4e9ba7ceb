//! Counts refused clients. Failed handshakes are logged too, at most one in ten seconds, because the client learns
//! little of the reason.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use koios_auth::Refusal;
use koios_model::Clock;
use parking_lot::Mutex;

const LOG_PAUSE_NS: u64 = 10_000_000_000;

/// The refusals of both servers.
pub(crate) struct RefusalLog {
    /// By port and reason.
    pub(super) counts: Mutex<BTreeMap<(&'static str, &'static str), u64>>,
    next_log_ns: AtomicU64,
    clock: Arc<dyn Clock>,
}

impl RefusalLog {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        let reasons = ["handshake", "unauthenticated", "forbidden", "unavailable"];
        let all = reasons
            .into_iter()
            .flat_map(|r| [("http", r), ("grpc", r)])
            .chain([("http", "rate_limit"), ("http", "timeout")]);
        Self { counts: Mutex::new(all.map(|key| (key, 0)).collect()), next_log_ns: AtomicU64::new(0), clock }
    }

    pub(super) fn count(&self, port: &'static str, reason: &'static str) {
        *self.counts.lock().entry((port, reason)).or_default() += 1;
    }

    pub(super) fn request(&self, port: &'static str, refusal: Refusal) {
        match refusal {
            Refusal::Unauthenticated(_) => self.count(port, "unauthenticated"),
            Refusal::Forbidden(_) => self.count(port, "forbidden"),
            Refusal::Unavailable(_) => self.count(port, "unavailable"),
        }
    }

    /// Records a gRPC call that was not admitted.
    pub(super) fn call(&self, path: &str, client: Option<SocketAddr>, status: &tonic::Status) {
        tracing::debug!(path, client = client.map(|a| a.to_string()), err = status.message(), "call refused");
    }

    /// Records a failed handshake.
    pub fn handshake(&self, port: &'static str, client: Option<SocketAddr>, why: &std::io::Error) {
        self.count(port, "handshake");
        let now = self.clock.mono_ns();
        if now >= self.next_log_ns.load(Relaxed) {
            self.next_log_ns.store(now + LOG_PAUSE_NS, Relaxed);
            tracing::warn!(port, client = client.map(|a| a.to_string()), err = %why, "handshake failed");
        }
    }
}
