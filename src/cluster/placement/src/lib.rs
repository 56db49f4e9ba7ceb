//! Decides which node does what, from a view of the cluster.
//!
//! Pure logic that holds no data: each module takes the time as an argument and returns actions, which actors carry
//! out.
//!
//! * Scraping: `scrape_handover`, `scrape_turns`, `scrape_balancer`, `sd_leadership`, `loopback_claims`.
//! * Pushed samples: `quorum_write`, `tenant_shard`.
//! * Blocks and WALs: `block_warmup`, `block_unload`, `archived_wals`, `wal_recovery`, `deletion_log`.
//! * Stopping: `stop_permission`.

pub mod archived_wals;
pub mod block_unload;
pub mod block_warmup;
pub mod deletion_log;
pub mod loopback_claims;
pub mod queue_sender;
pub mod quorum_write;
pub mod scrape_balancer;
pub mod scrape_handover;
pub mod scrape_turns;
pub mod sd_leadership;
pub mod stop_permission;
pub mod tenant_shard;
pub mod wal_recovery;

pub use block_unload::BlockUnload;
pub use deletion_log::{DeletionLog, KnownDeletion};
pub use quorum_write::QuorumWrite;
pub use scrape_balancer::ScrapeBalancer;
pub use scrape_handover::ScrapeHandover;
pub use wal_recovery::WalId;
