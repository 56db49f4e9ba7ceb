//! Notices of a node about itself. Each comes with the fix.
//!
//! A `Notice` is about its place in the cluster: it waits for another node, it met another cluster, or its
//! addresses do not lead to it. A `Problem` is about its work; peers learn of it by their health calls.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// A problem with this node's place in the cluster, and its fix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// Whether the node cannot start because of it.
    pub is_waiting: bool,
    /// The problem, with the nodes that cause it.
    pub cause: String,
    /// The fix.
    pub advice: String,
}

/// Something that goes wrong in the work of a node, and its fix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// Whether samples or requests are refused, or results lack data.
    pub is_failing: bool,
    /// What goes wrong.
    pub cause: String,
    /// The fix.
    pub advice: String,
}

/// Start of the cause of a note.
const NOTE: &str = "note: ";

impl Problem {
    /// Something that may be intended. It is shown, and does not change the health of the cluster.
    pub fn note(cause: &str, advice: String) -> Self {
        Self { is_failing: false, cause: format!("{NOTE}{cause}"), advice }
    }

    /// The first of some causes of one kind, which refuse nothing; `None` if there is none.
    pub fn first_of<'a>(causes: impl IntoIterator<Item = &'a String>, advice: &str) -> Option<Self> {
        // Problems travel with every health call.
        const CAUSE_CHARS_MAX: usize = 500;
        let mut causes = causes.into_iter();
        let mut cause: String = causes.next()?.chars().take(CAUSE_CHARS_MAX).collect();
        if let more @ 1.. = causes.count() {
            cause += &format!(" (and {more} more)");
        }
        Some(Self { is_failing: false, cause, advice: advice.to_owned() })
    }

    /// Whether it is a `note`.
    pub fn is_note(&self) -> bool {
        self.cause.starts_with(NOTE)
    }
}

/// The current problems of this node, at most one for each subject.
#[derive(Debug, Default)]
pub struct NodeProblems(Mutex<BTreeMap<&'static str, Problem>>);

impl NodeProblems {
    /// Sets the problem of a subject, or removes it.
    pub fn set(&self, subject: &'static str, problem: Option<Problem>) {
        let mut all = self.0.lock();
        match problem {
            Some(problem) => all.insert(subject, problem),
            None => all.remove(subject),
        };
    }

    /// The problems in the order of their subjects.
    pub fn list(&self) -> Vec<Problem> {
        self.0.lock().values().cloned().collect()
    }
}
