//! Decides whose work runs next. See `docs/decisions/processors.md`.

pub mod compute_pool;
pub mod run_queue;
mod tenant_use;
mod tenant_work;

pub use compute_pool::{ComputeError, ComputePool};
pub use run_queue::Work;
pub use tenant_work::{TenantWork, compute, gives_way, spawn};
