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
const COPY_REFUSED: &str = "no node took the last copy from";
/// Most problems of one subject, and the longest cause in characters. They travel in the reports of a node.
const PROBLEMS_MAX: usize = 20;
const CAUSE_CHARS_MAX: usize = 1000;

impl Problem {
    /// Something that may be intended. It is shown, and does not change the health of the cluster.
    pub fn note(cause: &str, advice: String) -> Self {
        Self { is_failing: false, cause: format!("{NOTE}{cause}"), advice }
    }

    /// A problem that refuses nothing.
    pub fn degraded(cause: &str, advice: &str) -> Self {
        Self { is_failing: false, cause: cause.to_owned(), advice: advice.to_owned() }
    }

    /// Says that a part of the configuration would leave with a node. A note, because files may differ on purpose.
    pub fn only_here(node: &str, part: &str) -> Self {
        Self::note(
            &format!("only {node} has {part}"),
            "give another node that part of the configuration".to_owned(),
        )
    }

    /// Says why no other node has taken a copy of the data of `node`. A note, because the next attempt may succeed.
    pub fn copy_refused(node: &str, why: &str) -> Self {
        Self::note(&format!("{COPY_REFUSED} {node}: {why}"), "remove the cause; it is tried again".to_owned())
    }

    /// The reason, if this is `copy_refused` of `node`.
    pub fn why_copy_refused(&self, node: &str) -> Option<&str> {
        Some(self.cause.split_once(&format!("{COPY_REFUSED} {node}: "))?.1)
    }

    /// The cause without the mark of a note.
    pub fn plain_cause(&self) -> &str {
        self.cause.strip_prefix(NOTE).unwrap_or(&self.cause)
    }

    /// Whether it is a `note`.
    pub fn is_note(&self) -> bool {
        self.cause.starts_with(NOTE)
    }
}

/// The kinds of problems with the configuration of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigurationIssue {
    /// A file has a mistake, and what worked before goes on.
    Invalid,
    /// The same, but the node could not start with that file.
    BlocksStart,
    /// Settings contradict each other, so some work is not done.
    SwitchedOff,
    /// A key takes effect only after a restart.
    NeedsRestart,
    /// Another node has another value, or a later version.
    Differs,
    /// A job, a rule or a queue would leave with the node.
    OnOneNode,
}

impl ConfigurationIssue {
    /// Each with its name in metrics.
    pub const NAMES: [(Self, &'static str); 6] = [
        (Self::Invalid, "invalid"),
        (Self::BlocksStart, "blocks_start"),
        (Self::SwitchedOff, "switched_off"),
        (Self::NeedsRestart, "needs_restart"),
        (Self::Differs, "differs"),
        (Self::OnOneNode, "on_one_node"),
    ];
}

#[derive(Debug)]
struct SubjectProblems {
    issue: Option<ConfigurationIssue>,
    problems: Vec<Problem>,
}

/// The current problems of this node, by subject.
#[derive(Debug, Default)]
pub struct NodeProblems(Mutex<BTreeMap<&'static str, SubjectProblems>>);

impl NodeProblems {
    /// Replaces the problems of a subject. Of too many, the last one that is kept says how many more there are.
    pub fn set(&self, subject: &'static str, problems: impl IntoIterator<Item = Problem>) {
        self.replace(None, subject, problems);
    }

    /// The same for problems with the configuration.
    pub fn set_configuration(
        &self,
        issue: ConfigurationIssue,
        subject: &'static str,
        problems: impl IntoIterator<Item = Problem>,
    ) {
        self.replace(Some(issue), subject, problems);
    }

    fn replace(
        &self,
        issue: Option<ConfigurationIssue>,
        subject: &'static str,
        problems: impl IntoIterator<Item = Problem>,
    ) {
        let mut problems = problems.into_iter();
        let mut kept = Vec::from_iter(problems.by_ref().take(PROBLEMS_MAX));
        for Problem { cause, .. } in &mut kept {
            cause.truncate(cause.char_indices().nth(CAUSE_CHARS_MAX).map_or(cause.len(), |(at, _)| at));
        }
        if let (Some(last), more @ 1..) = (kept.last_mut(), problems.count()) {
            last.cause += &format!(" (and {more} more)");
        }
        self.0.lock().insert(subject, SubjectProblems { issue, problems: kept });
    }

    /// The problems in the order of their subjects.
    pub fn list(&self) -> Vec<Problem> {
        self.0.lock().values().flat_map(|subject| subject.problems.clone()).collect()
    }

    /// Those with the configuration.
    pub fn of_configuration(&self) -> Vec<(ConfigurationIssue, Problem)> {
        let all = self.0.lock();
        let subjects = all.values().filter_map(|subject| Some((subject.issue?, &subject.problems)));
        subjects
            .flat_map(|(issue, problems)| problems.iter().map(move |problem| (issue, problem.clone())))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_problem_of_a_subject_is_listed_up_to_a_bound() {
        let problems = NodeProblems::default();
        problems.set("a", (0..25).map(|n| Problem::degraded(&n.to_string(), "")));
        problems.set("b", [Problem::degraded(&"ä".repeat(2000), "")]);
        let causes = Vec::from_iter(problems.list().into_iter().map(|problem| problem.cause));
        assert_eq!(causes[18..], ["18", "19 (and 5 more)", &"ä".repeat(CAUSE_CHARS_MAX)]);
        problems.set("a", None);
        assert_eq!(problems.list().len(), 1);
    }
}
