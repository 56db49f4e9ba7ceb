//! Counts refused clients. Failed handshakes are logged too, at most one in ten seconds, because the client learns
//! little of the reason.
//!
//! Failed handshakes and refused gRPC calls also go to the audit trail. `koios_http::audit` records refused HTTP requests.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use koios_auth::Refusal;
use koios_auth::routes::GRPC_METHODS;
use koios_http::audit::{AuditEntry, AuditResult, AuditTrail, OTHER_ACTION};
use koios_model::Clock;
use parking_lot::Mutex;
use tonic::{Code, Status};

use crate::NodeSecurity;

const LOG_PAUSE_NS: u64 = 10_000_000_000;

/// The refusals of both servers.
pub(crate) struct RefusalLog {
    /// By port and reason.
    pub(super) counts: Mutex<BTreeMap<(&'static str, &'static str), u64>>,
    next_log_ns: AtomicU64,
    /// A router has none.
    trail: OnceLock<Arc<AuditTrail>>,
    clock: Arc<dyn Clock>,
}

impl NodeSecurity {
    /// Records refusals from now on. Must come before the servers start.
    pub fn record_refusals_in(&self, trail: Arc<AuditTrail>) {
        let _ = self.refusals.trail.set(trail);
    }
}

impl RefusalLog {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        let reasons = ["handshake", "unauthenticated", "forbidden", "unavailable"];
        let all = reasons
            .into_iter()
            .flat_map(|r| [("http", r), ("grpc", r)])
            .chain([("http", "rate_limit"), ("http", "timeout")]);
        Self {
            counts: Mutex::new(all.map(|key| (key, 0)).collect()),
            next_log_ns: AtomicU64::new(0),
            trail: OnceLock::new(),
            clock,
        }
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
    pub(super) fn call(&self, path: &str, client: Option<SocketAddr>, status: &Status) {
        if matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied) {
            let method =
                GRPC_METHODS.iter().find(|row| row.0 == path).map_or("an unknown method", |row| row.0);
            self.audit(OTHER_ACTION, client, format!("gRPC {method}"), status.message().to_owned());
        }
    }

    fn audit(&self, action: &str, client: Option<SocketAddr>, what: String, why: String) {
        let Some(trail) = self.trail.get() else { return };
        let address = client.map(|client| client.ip().to_canonical().to_string()).unwrap_or_default();
        let (who, action, result) = (address.clone(), action.to_owned(), AuditResult::Refused);
        trail.record(AuditEntry { who, address, action, what, result, why, ..AuditEntry::default() }, false);
    }

    /// Records a failed handshake.
    pub fn handshake(&self, port: &'static str, client: Option<SocketAddr>, why: &std::io::Error) {
        self.count(port, "handshake");
        self.audit("connect", client, format!("{port} port"), why.to_string());
        let now = self.clock.mono_ns();
        if now >= self.next_log_ns.load(Relaxed) {
            self.next_log_ns.store(now + LOG_PAUSE_NS, Relaxed);
            tracing::warn!(port, client = client.map(|a| a.to_string()), err = %why, "handshake failed");
        }
    }
}
