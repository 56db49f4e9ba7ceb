//! Rules on this node.
//!
//! `sources` and `stored` have the groups that the node knows. The actor `RuleAssigner` learns those of the peers and
//! gives each group an owner, and the actor `RuleManager` runs the groups of this node. `query` and `host` connect the
//! groups to storage and Alertmanagers. `problems` reports failures on `/cluster`, and `api` and `backfill` serve
//! the HTTP API.
//! `NodeRules` starts all of them.

mod api;
mod assigner;
mod backfill;
mod host;
mod manager;
mod metrics;
mod node_rules;
mod problems;
mod query;
mod sources;
mod stored;

pub use api::RuleApiError;
pub use backfill::RuleBackfill;
pub use host::EXPRESSION;
pub use node_rules::{NodeRules, RuleSetup};
pub use sources::{InvalidRuleFiles, RuleFileOptions};
pub use stored::{STORED_FILE, StoreRulesError};
