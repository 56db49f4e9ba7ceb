//! Cluster membership, ownership, and how nodes find each other.
//!
//! Owns:
//!   * gossip: the chitchat wrapper with its encrypted transport (`gossip`, `transport`), every gossip key
//!     (`gossip_keys`), the cluster view (`cluster_view`), the difference between two views (`member_change`), and
//!     recent events (`events`);
//!   * joining: the handshake that tells a joining node exactly why it cannot join (`handshake`, `join`), node identity
//!     and known peers on disk, and local ejection of unreachable peers that gossip still calls alive (`reachability`);
//!   * decisions about data, as pure logic that holds no data: ownership by weighted rendezvous hashing (`ownership`),
//!     replicas of pushed series (`replica_placement`) and their quorum (`quorum_write`), which node scrapes while an
//!     owner changes (`scrape_handover`, `ownership_freeze`) and when nodes share load (`scrape_balancer`), which node
//!     knows which targets (`known_targets`), which node polls a service discovery source for its zone
//!     (`sd_leadership`), when a block may be unloaded (`block_unload`), who recovers the WAL of a lost node
//!     (`wal_recovery`), which deletions a node has missed (`deletion_log`), and which configuration is the cluster's
//!     (`configuration`). These modules take the time as an argument and return actions, which actors carry out.
//!
//! Holds no samples: a wrong view may only cost latency. No actor, no HTTP.
//!
//! Invariants: a published `ClusterView` never changes; a node writes its own gossip state again every round; a node
//! gossips at most 16 keys and 2 KB; no frame on the network exceeds 1,200 bytes.

pub mod archived_wals;
pub mod block_unload;
pub mod block_warmup;
pub mod cluster_id;
pub mod cluster_view;
pub mod configuration;
pub mod deletion_log;
pub mod departure;
pub mod dual_stack;
pub mod duplicate_name;
pub mod error;
pub mod events;
pub mod founding;
pub mod gossip;
pub mod gossip_frame;
pub mod gossip_keys;
mod gossip_socket;
pub mod handshake;
pub mod identity;
pub mod join;
pub mod key_ring;
pub mod known_targets;
pub mod lost_ranges;
pub mod member_change;
pub mod nonce_cache;
pub mod notice;
pub mod own_addresses;
pub mod ownership;
pub mod ownership_freeze;
pub mod peer_book;
pub mod peer_record;
mod protection;
pub mod quorum_write;
pub mod reachability;
pub mod received_calls;
pub mod removed_nodes;
pub mod replica_placement;
pub mod scrape_balancer;
pub mod scrape_handover;
pub mod sd_leadership;
pub mod sealed;
pub mod stop_permission;
pub mod transport;
pub mod unreplicated;
pub mod wal_recovery;

pub use block_unload::BlockUnload;
pub use cluster_id::{ClusterId, Membership, MembershipFile};
pub use cluster_view::{ClusterView, Liveness, Member};
pub use configuration::{ConfigurationRecord, ConfigurationSource};
pub use deletion_log::{DeletionLog, KnownDeletion};
pub use error::{ClusterError, JoinProblem};
pub use events::EventLog;
pub use gossip::{DuplicateNode, Gossip, GossipHealth, GossipOptions};
pub use gossip_keys::{HeadSummary, NodeRecord, NodeRoles, NodeState, TimeRange};
pub use key_ring::KeyRing;
pub use lost_ranges::LostRanges;
pub use member_change::{MemberChange, diff};
pub use notice::{NodeProblems, Notice, Problem};
pub use ownership::{owners, ranked};
pub use ownership_freeze::OwnershipFreeze;
pub use protection::Protection;
pub use quorum_write::QuorumWrite;
pub use reachability::{HealthReport, QueueLength, Reachability};
pub use removed_nodes::{CopyRecord, RemovedNode};
pub use replica_placement::ReplicaPlacement;
pub use scrape_balancer::ScrapeBalancer;
pub use scrape_handover::ScrapeHandover;
pub use unreplicated::UnreplicatedTracker;
pub use wal_recovery::WalId;
