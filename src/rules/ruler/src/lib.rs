//! The rules of a node in a cluster. The rules crate evaluates them.
//!
//! `sources` and `stored` have the groups that the node knows, and `assignment` learns those of the peers and gives each
//! group an owner. `query` and `host` connect the groups to storage and Alertmanagers, and `incomplete` says what data they
//! lack. `problems` reports failures on
//! `/cluster`, and `api` and `backfill` serve the HTTP API. `NodeRules` has the state that they share.
//! `query_apis` has other servers evaluate the expressions, and `alertmanager_discovery` finds where alerts go.

pub mod alertmanager_discovery;
mod api;
mod assignment;
mod backfill;
mod group_report;
mod host;
mod incomplete;
mod joined_writes;
mod metrics;
mod node_rules;
mod problems;
mod query;
pub mod query_apis;
pub mod running;
mod saved_files;
mod scope;
mod sources;
mod stored;

pub use api::RuleApiError;
pub use backfill::RuleBackfill;
pub use host::EXPRESSION;
pub use node_rules::{NodeRules, RuleActors, RuleRuntime, RuleSetup};
pub use scope::RuleScope;
pub use sources::{InvalidRuleFiles, RuleFileOptions};
pub use stored::StoreRulesError;
