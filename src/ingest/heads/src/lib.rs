//! What the writers and the readers of the head shards of a node share: the published views, their metrics, and the errors
//! and limits of writes.

pub mod append_epochs;
pub mod error;
pub mod head_metrics;
pub mod head_views;
pub mod limits;
pub mod pending_copies;

pub use error::IngestError;
pub use head_views::HeadViews;
pub use limits::write_limits;
pub use pending_copies::PendingCopies;
