//! The transport between the nodes of a cluster: connections, health calls, copies of pushed samples, and typed calls.
//!
//! A subject declares each of its calls as a type, registers a handler in the node's `PeerCalls`, and calls other nodes
//! through `PeerClients`. Requests and responses travel as JSON, unless they are `Protobuf` or `Binary`.
//!
//! ```text
//! koios_peer_calls::peer_call! {
//!     /// The data that another node has lost, as far as the called node knows.
//!     pub Lost = Read("lost", LostRequest) -> LostRanges;
//!     /// Stores a change of the rules.
//!     pub StoreRules = Action("stored_rules", StoredRules) -> ();
//! }
//!
//! // A synchronous handler runs off the network threads.
//! calls.register_blocking::<Lost>(move |request| lost_ranges(&gossip, &request).ok_or(CallRefusal::NoAnswer));
//! calls.register::<StoreRules, _>(move |change| {
//!     let store = store.clone();
//!     async move { store.merge(change).await.map_err(CallRefusal::failed) }
//! });
//!
//! let lost: LostRanges = peers.call::<Lost>(&member, &request, TIMEOUT).await?;
//! let own: LostRanges = calls.call::<Lost>(&request).await?;
//! ```
//!
//! The calls that the HTTP API sends are declared in `api_calls`. Handlers are registered before the gRPC server starts.
//!
//! No subject calls all peers at intervals: what every node must know of every other one is a `Report`.
//!
//! Knows nothing of queries: `QueryService` serves them.

pub mod api_calls;
mod api_responses;
mod call;
mod call_batches;
pub mod cancelled_calls;
mod channels;
mod clients;
mod coalescing_stream;
pub mod finding;
pub mod health_calls;
mod health_schedule;
pub mod peer_auth;
pub mod peer_connector;
mod peer_states;
pub mod protocol;
mod registry;
mod reports;
pub mod rule_reports;
mod server;
pub mod tagged_stream;

pub use call::{Binary, Body, CallKind, CallRefusal, Json, PeerCall, Protobuf, WithData};
pub use call_batches::CallStreams;
pub use channels::ChannelPurpose;
pub use clients::{CallError, PeerClients, continue_request};
pub use coalescing_stream::CoalescingStream;
pub use peer_states::PeerStates;
pub use registry::{Frames, PeerCalls};
pub use reports::{NodeReports, Report};
pub use server::{Addressee, PeerService, QueryService, ReplicaWriter, Replies, WRITES_MAX, sender};
