//! Findings that several checks share, and how all are printed.

pub(super) use koios_peer_calls::finding::{Finding, Level};

use crate::output::layout::wrap;
use crate::output::{printable, terminal_width};

/// The subjects in the order in which they are printed.
const SUBJECTS: [&str; 10] = [
    "settings",
    "cluster",
    "ports",
    "seeds",
    "clock",
    "disk",
    "limits",
    "bucket",
    "alertmanagers",
    "production",
];

/// A clock that is `ahead_ms` ahead of that of `other`. A cluster keeps its guarantees up to 5 s.
pub(super) fn of_clock(ahead_ms: i64, other: &str) -> Finding {
    let side = if ahead_ms > 0 { "ahead of" } else { "behind" };
    let message =
        format!("the clock is {:.1} s {side} that of {other}", ahead_ms.unsigned_abs() as f64 / 1000.0);
    let fix = "synchronize the clocks with NTP, e.g. `timedatectl set-ntp true`";
    match ahead_ms.unsigned_abs() {
        0..=1000 => Finding::ok("clock", format!("the clock agrees with that of {other}")),
        1001..=5000 => Finding::warning("clock", message, fix),
        _ => Finding::failure("clock", message, fix),
    }
}

/// The problems of a subject, or that it has none.
pub(super) fn or_ok(mut problems: Vec<Finding>, subject: &str, message: String) -> Vec<Finding> {
    if problems.is_empty() {
        problems.push(Finding::ok(subject, message));
    }
    problems
}

/// Returns whether no check has failed.
pub(super) fn print(mut findings: Vec<Finding>, is_json: bool) -> bool {
    findings.sort_by_key(|finding| SUBJECTS.iter().position(|subject| *subject == finding.subject));
    let count = |level| findings.iter().filter(|finding| finding.level == level).count();
    let (failures, warnings) = (count(Level::Failure), count(Level::Warning));
    if is_json {
        println!("{:#}", serde_json::json!(findings));
        return failures == 0;
    }
    for Finding { level, subject, node, message, fix } in &findings {
        let mark = match level {
            Level::Ok => console::style("ok  ").green(),
            Level::Skipped => console::style("skip").dim(),
            Level::Warning => console::style("WARN").yellow(),
            Level::Failure => console::style("FAIL").red().bold(),
        };
        let node = if node.is_empty() { String::new() } else { format!("{node}: ") };
        let mut lines = Vec::from_iter(format!("{node}{message}").lines().map(printable));
        lines.extend((!fix.is_empty()).then(|| format!("fix: {}", printable(fix))));
        let room = terminal_width().map_or(usize::MAX, |width| width.saturating_sub(21));
        let text = Vec::from_iter(lines.iter().map(|line| wrap(line, room))).join("\n");
        crate::output::print(mark.to_string().as_bytes());
        println!("  {:<13}  {}", printable(subject), text.replace('\n', &format!("\n{:21}", "")));
    }
    let counted = |count: usize, word: &str| format!("{count} {word}{}", if count == 1 { "" } else { "s" });
    println!("\n{}, {}", counted(failures, "failure"), counted(warnings, "warning"));
    failures == 0
}

#[cfg(test)]
mod tests {
    use koios_cluster::join::clocks::clock_lead;

    use super::*;

    #[test]
    fn a_slow_answer_is_no_wrong_clock() {
        assert_eq!([0, 100, 9000, 10_000].map(|theirs| clock_lead(100, theirs, 9000)), [100, 0, 0, -1000]);
        let levels = [-1000, 1001, -5001].map(|ms| of_clock(ms, "a").level);
        assert_eq!(levels, [Level::Ok, Level::Warning, Level::Failure]);
    }
}
