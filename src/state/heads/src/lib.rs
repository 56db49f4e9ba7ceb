//! What the writers and the readers of the head shards of a node share: the published views, their metrics, the routing
//! of series to shards, and the errors and limits of writes. The actors of the shards are behind `ShardWriter`.

pub mod append_epochs;
pub mod error;
pub mod head_metrics;
pub mod head_views;
pub mod large_append;
pub mod limits;
pub mod local_push;
pub mod pending_copies;
pub mod push_activity;
pub mod refused_sources;
pub mod shard_routing;
pub mod shard_writer;
pub mod write_failures;

pub use refused_sources::export_series_limits;
pub use shard_routing::{
    ExemplarWrite, ExemplarWriteResult, SampleWrite, SeriesId, ShardAffinity, WriteKey, WriteResult,
};

pub use error::IngestError;
pub use head_views::{HeadViews, ShardNotOpen};
pub use limits::write_limits;
pub use local_push::LocalPush;
pub use pending_copies::PendingCopies;
pub use shard_writer::ShardWriter;
