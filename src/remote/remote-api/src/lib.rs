//! Remote write receiver, from the bytes of a request to its response, and the formats of remote read (`read`).
//!
//! Owns everything that one process can decide about pushed data: the protocol version (`negotiate`), decompression
//! within limits (`decompress`, `inflight_memory`), decoding protobuf in place (`protobuf`, `decode_v1`, `decode_v2`),
//! checks of labels and histograms (`labels`, `histogram`), messages about rejected samples (`rejections`), and the
//! status that makes each sender do the right thing (`write_response`). `receiver` does all of it in order, and
//! spares the series in `series_cache` the work on their labels (`fingerprint`). Nodes send batches to each other by the
//! numbers of their series (`replication`), or with labels (`encode_v2`, `replica_messages`).
//!
//! No sockets and no HTTP framework, no storage, and no distribution over nodes. The last two are behind
//! `WriteBackend`, which takes a batch and returns the result of each sample.
//!
//! Invariants: no part of a request is stored before all of it was decoded. The size of an allocation depends on what a
//! request contains, never on what it claims. A sample is either stored or reported as rejected, or the sender must
//! retry the whole request.

pub mod batch;
mod batch_builder;
pub mod decode_v1;
pub mod decode_v2;
pub mod decompress;
pub mod encode_v2;
pub mod fingerprint;
pub mod forwarded;
pub mod ha_pairs;
mod histogram;
pub mod import;
mod inflight_memory;
mod labels;
pub mod limits;
pub mod negotiate;
pub mod read;
pub mod receiver;
pub mod receiver_counters;
pub mod rejections;
pub mod replica_messages;
pub mod replication;
mod request_body;
pub mod sample_account;
pub mod series_cache;
pub mod tenant_write;
pub mod write_backend;
pub mod write_response;

pub use batch::{PushBatch, PushExemplar, PushSample, PushSeries, PushValue};
pub use batch_builder::{DecodeError, DecodedWrite};
pub use histogram::{InconsistentHistogram, check_histogram};
pub use inflight_memory::InflightReservation;
pub use limits::WriteLimits;
pub use negotiate::{ContentEncoding, WriteFormat, WriteProtocol};
pub use receiver::{IncomingWrite, PendingWrite, Receiver};
pub use receiver_counters::ReceiverCounters;
pub use rejections::{PushRejectReason, Rejections};
pub use sample_account::{DropKind, DropReason, Drops, SampleAccount, SampleAccounts, SampleTotals};
pub use series_cache::SeriesCache;
pub use write_backend::{PreparedBatch, PreparedPart, PushError, PushOutcome, WriteBackend};
pub use write_response::WriteResponse;
