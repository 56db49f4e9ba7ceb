//! Queries over the whole cluster.
//!
//! Data flows one way: HTTP, rules and the adapters to Thanos (`thanos`) call the coordinator (`coordinator`), which asks the
//! leaves (`leaf`) of all nodes. What they exchange is in `request`; how chunks become samples is in `samples`.
//! `old_samples` corrects the time ranges of heads, and `target_leases` lets peers leave this node out. Levels beside and above are reached through `traits`.
//!
//! PromQL semantics are in the crate `promql`, and block formats in `block`. Entry points return boxed futures, because each
//! calling crate would compile those of an `async fn` again.
//!
//! Invariants: an answer is right, or is refused with what is missing and why, unless a partial one was asked for; the same query over settled data gives the same bits
//! on every node; a partial response is never presented as complete.

pub mod coordinator;
pub mod leaf;
pub mod old_samples;
pub mod request;
pub mod samples;
pub mod stats;
pub mod target_leases;
#[cfg(test)]
mod testing;
pub mod thanos;
pub mod traits;

pub use coordinator::fragment_scheduler::FragmentScheduler;
pub use coordinator::hedge::Hedger;
pub use coordinator::metadata::MetadataRequest;
pub use coordinator::prepared_query::{EvaluationSetup, PreparedQuery};
pub use coordinator::pushdown::{FetchedInput, QueryInput};
pub use coordinator::querier::{Querier, QuerierLimits, QueryRequest, QueryResponse, QueryTimings};
pub use coordinator::remote_read::ReadSelect;
pub use coordinator::select::Coordinator;
pub use coordinator::select_plan::{Route, SelectPlan};
pub use coordinator::shared_selects::SelectSizes;
pub use koios_scheduler::Deadline;
pub use koios_store::SeriesShard;
pub use leaf::head_states::HeadStates;
pub use leaf::local_querier::LocalQuerier;
pub use leaf::query_server::QueryServer;
pub use old_samples::OldSamples;
pub use request::error::QueryError;
pub use request::fragment::{DataPart, FragmentRequest, FragmentResponse, MissingPart, MissingReason};
pub use request::fragment_limits::FragmentLimits;
pub use request::missing_data::UnknownRows;
pub use request::missing_range::MissingRange;
pub use request::query_options::{EndpointOptions, MaxResolution, QueryOptions};
pub use request::query_trace::{QueryTrace, SourceCost};
pub use request::select_params::SelectParams;
pub use request::thresholds::{Thresholds, Work};
pub use samples::replica_labels::ReplicaLabels;
pub use samples::sample_reader::SampleReader;
pub use stats::{CoordinatorStats, ServedStats};
pub use target_leases::TargetLeases;
pub use traits::{CpuPool, FoundSeries, HeadError, HeadReader, QueryAdmission, QueryPermit};
