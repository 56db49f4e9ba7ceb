//! Decides whose work runs next. There is one queue for each thing that a query can wait for:
//!
//! * a slot on the node that is asked: `fair_queue`;
//! * a slot on a node that has the data: `request_queue`, carried out by `request_admission`;
//! * memory: `memory_queue`;
//! * a processor: `run_queue`, carried out by `compute_pool`.

pub mod compute_pool;
mod deadline;
pub mod fair_queue;
mod light_load;
pub mod memory_queue;
pub mod request_admission;
pub mod request_queue;
mod requester;
pub mod run_queue;
mod tenant_use;
mod tenant_work;

pub use compute_pool::{ComputeError, ComputePool};
pub use deadline::Deadline;
pub use fair_queue::QueryClass;
pub use light_load::{HeavyQuery, LightQuery};
pub use request_queue::QueueLength;
pub use requester::{Purpose, Requester};
pub use run_queue::Work;
pub use tenant_work::{TenantWork, compute, gives_way, spawn};
