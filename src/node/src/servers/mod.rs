//! The servers of a node. None is restarted: when one ends, so does the process, and its supervisor starts a whole node.

pub mod grpc;
pub mod http;
pub mod listeners;

use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use futures::FutureExt;
use koios_http::Readiness;
use koios_model::failpoint;

/// Runs `server`. If it ends or panics before the node stops, logs one line and exits with code 1. `name` is also
/// that of a failpoint.
///
/// The caller spawns the result. Dropping it, as the end of a runtime does, has no effect on the process.
pub async fn serve_or_exit<E: Display>(
    name: &'static str,
    readiness: Arc<AtomicU8>,
    server: impl Future<Output = Result<(), E>>,
) {
    let server = async move {
        failpoint::panic_point(name);
        server.await
    };
    let error = match AssertUnwindSafe(server).catch_unwind().await {
        Ok(result) => result.err().map(|e| e.to_string()),
        Err(_) => Some("it had a panic".to_owned()),
    };
    let is_stopping = readiness.load(Ordering::Acquire) == Readiness::Stopping as u8;
    if error.is_some() || !is_stopping {
        tracing::error!(err = error, "{name} server ended");
    }
    if !is_stopping {
        std::process::exit(1);
    }
}
