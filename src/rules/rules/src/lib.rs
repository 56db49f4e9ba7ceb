//! Recording and alerting rules: files, evaluation, who evaluates which group, and unit tests.
//!
//! `rule_file` and `rule_set` load groups, `assignment` gives each an owner, and `group_task` runs one by its
//! `schedule`. `group_runner` is one evaluation, with `recording` and `alerting` for one rule. Queries, writes and
//! notifications are behind the traits of `backend`, so unit tests run the same code as a node.

mod alert_restore;
pub mod alert_state;
mod alert_templates;
mod alerting;
pub mod api;
pub mod assignment;
pub mod backend;
pub mod backfill;
pub mod backtest;
pub mod group_runner;
pub mod group_task;
pub mod lint;
pub mod partial_response;
mod recording;
mod retrying_backend;
pub mod rule;
pub mod rule_file;
pub mod rule_set;
pub mod schedule;
mod shared_series;
mod stale_series;
pub mod status;
pub mod stored_rules;
pub mod unit_test;
mod yaml;

pub use backend::{RuleAnswer, RuleBackend, RuleFailure, RuleOptions, RuleQuery};
pub use partial_response::PartialStrategy;
pub use rule::{Rule, RuleGroup};
pub use rule_file::{Dialect, RuleError, ignored_documents, read_rule_file, read_rules};
pub use rule_set::{LoadedGroup, RuleSet, RuleText};
pub use unit_test::UnitReport;
