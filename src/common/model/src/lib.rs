//! The basic types of Koios: series labels, samples, matchers and timestamps.
//!
//! Owns:
//! - labels in one compact allocation or interned, sets of their names or values, matchers, samples, staleness markers, exemplars and metadata
//! - native histograms with their arithmetic, and compensated sums
//! - millisecond timestamps (`i64`), Prometheus durations, the clock trait, the points where computations give way
//! - protobuf fields read in place
//! - the memory that all requests share, and settings that a reload replaces
//! - the atomic write of a file, and failpoints
//! - block ids, error codes, text encodings, and numbers formatted exactly like Go
//!
//! Has no sockets, async code or configuration, and does not know chunks or blocks.
//!
//! Invariants: a `Labels` value is sorted by name, has no empty value and no repeated name; a timestamp is
//! milliseconds since the Unix epoch; only `clock::SystemClock` reads the wall clock.

pub mod atomic_file;
pub mod clock;
pub mod cooperative;
pub mod duration;
pub mod error_code;
mod escapes;
pub mod exemplar;
pub mod failpoint;
pub mod format;
pub mod histogram;
pub mod ids;
pub mod kahan;
pub mod labels;
pub mod matcher;
pub mod metadata;
pub mod prefetch;
pub mod protobuf;
pub mod regexp;
pub mod reloadable;
pub mod request_memory;
pub mod sample;
pub mod size;
pub mod text_encoding;
pub mod text_set;
mod time_range;
pub mod timestamp;

pub use clock::{Clock, ManualClock, SystemClock};
pub use error_code::{ErrorCode, HasErrorCode};
pub use exemplar::Exemplar;
pub use histogram::{CounterReset, FloatHistogram, InvalidHistogram};
pub use ids::{BlockId, ReplicaSlot};
pub use labels::{Labels, LabelsBuilder, METRIC_NAME};
pub use matcher::{MatchType, Matcher};
pub use regexp::{MatcherBudget, Regexp};
pub use reloadable::Reloadable;
pub use request_memory::{MemoryUse, NoMemory, RequestMemory};
pub use sample::{STALE_NAN_BITS, Sample, SampleColumns, is_stale, stale_nan};
pub use text_encoding::{TextError, decode_piece, decode_text, decode_text_lossy, read_text};
pub use text_set::TextSet;
pub use time_range::TimeRange;
