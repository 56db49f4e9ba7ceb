//! Receives OpenTelemetry metrics (OTLP) over HTTP and gRPC, and stores them like remote write.
//!
//! `receiver` does the steps in order: it collects and decompresses the body, `decode` reads the message, `translate`
//! makes the series that Prometheus makes of it, `deltas` turns deltas into totals, and the backend of remote write
//! stores the batch. `response` has the status codes and bodies of the OTLP specification.
//!
//! Invariants: each step counts its memory in the request's `budget` before or while it takes it, because a few bytes of a
//! body can stand for much. A data point is stored, or reported as refused, or the sender must retry the whole request.

mod budget;
mod decode;
mod deltas;
mod grpc;
mod receiver;
mod response;
mod settings;
mod translate;

pub use decode::Format;
pub use deltas::DeltaTotals;
pub use grpc::{GRPC_METHOD, MetricsService};
pub use receiver::{ExportHeaders, OtlpReceiver, OtlpSetup, read_batch};
pub use response::{HttpReply, OtlpError};
pub use settings::{DeltaMode, OtlpArgs, Translation};
