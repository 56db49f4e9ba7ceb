//! The result of one check of `koios doctor`.

use serde::{Deserialize, Serialize};

/// How serious a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Nothing is wrong.
    Ok,
    /// The check was not made.
    Skipped,
    /// The node works, but is at risk.
    Warning,
    /// The node does not start, or fails at a part of its work.
    Failure,
}

/// Nodes send it as JSON, and `--json` prints it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Finding {
    /// How serious it is.
    pub level: Level,
    /// What was checked, e.g. `disk`.
    pub subject: String,
    /// Empty before a start, and for the whole cluster.
    pub node: String,
    /// What was found.
    pub message: String,
    /// Empty if nothing is wrong.
    pub fix: String,
}

impl Finding {
    /// A finding that names no node yet.
    pub fn new(level: Level, subject: &str, message: impl Into<String>, fix: impl Into<String>) -> Self {
        Self {
            level,
            subject: subject.to_owned(),
            node: String::new(),
            message: message.into(),
            fix: fix.into(),
        }
    }

    /// A check that passed.
    pub fn ok(subject: &str, message: impl Into<String>) -> Self {
        Self::new(Level::Ok, subject, message, "")
    }

    /// A check that was not made.
    pub fn skipped(subject: &str, message: impl Into<String>) -> Self {
        Self::new(Level::Skipped, subject, message, "")
    }

    /// A risk.
    pub fn warning(subject: &str, message: impl Into<String>, fix: impl Into<String>) -> Self {
        Self::new(Level::Warning, subject, message, fix)
    }

    /// A check that failed.
    pub fn failure(subject: &str, message: impl Into<String>, fix: impl Into<String>) -> Self {
        Self::new(Level::Failure, subject, message, fix)
    }

    /// From an error whose first sentence is the cause, and whose others are the fix.
    pub fn of_error(level: Level, subject: &str, error: &dyn std::error::Error) -> Self {
        let text = error.to_string();
        let (cause, fix) = text.split_once(". ").unwrap_or((&text, ""));
        Self::new(level, subject, cause, fix)
    }
}
