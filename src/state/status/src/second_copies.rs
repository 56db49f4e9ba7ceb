//! When data with one copy will have a second one, as text for users. Pure.

use koios_cluster::view::departure::Departure;
use koios_cluster::{Member, TimeRange};
use koios_model::format::counted;

use super::StatusInput;
use super::health::{HealthIssue, HealthLevel, format_seconds};

/// So much may wait for its copy in a sound cluster, as after its start, or while one node alone reaches a target. Milliseconds.
const USUAL_WAIT_MS: i64 = 300_000;
const UNITS: [(&str, u64); 3] = [("GB", 1_000_000_000), ("MB", 1_000_000), ("kB", 1000)];

/// What happens with the data that only `m` holds; empty if nothing can be said.
pub fn outlook(input: &StatusInput<'_>, m: &Member) -> String {
    if m.record.departure == Departure::Unpublished {
        return String::new();
    }
    if let Some(why) = last_failure(input, &m.name) {
        return format!("; {why}");
    }
    let helps = |o: &Member| o.record.departure.takes_copies() || m.shares_bucket_with(o);
    let takes = |o: &Member| o.name != m.name && o.is_ready() && helps(o);
    let backlog = m.record.copies.as_ref().and_then(|c| c.backlog);
    match backlog {
        _ if !input.view.members.values().any(|o| takes(o)) => {
            "; start another node to get a second copy".to_owned()
        }
        // Few nodes scrape its targets, so there is always something that has one copy.
        _ if m.record.head.unreplicated.iter().any(|r| r.until == i64::MAX) => String::new(),
        Some(b) => format!(
            "; {} are being copied to other nodes, which takes about {} more",
            size(b.bytes),
            format_seconds(i64::try_from(b.seconds).unwrap_or(i64::MAX / 1000))
        ),
        None => "; it is copied to another node within a minute, or every four minutes while no other node \
                 scrapes one of its targets with success"
            .to_owned(),
    }
}

/// The issue while ready nodes have data that is still to be copied. A range without an end does not count: it lasts for as
/// long as the configuration asks for one copy. Nor does a node without peers wait.
pub(crate) fn waiting(input: &StatusInput<'_>) -> Option<HealthIssue> {
    input.view.peers().find(|m| !m.has_left())?;
    let ready = input.view.members.values().filter(|m| m.is_ready());
    let longest = |m: &Member| {
        let ended = m.record.head.unreplicated.iter().filter(|r| r.until < i64::MAX);
        let born_ms = (m.record.born / 1_000_000) as i64;
        // The first range of a disk begins before its first sample.
        let from = |r: &TimeRange| if r.until < born_ms { r.from } else { r.from.max(born_ms) };
        ended.map(|r| r.until.min(input.now_ms).saturating_sub(from(r))).max()
    };
    let nodes = Vec::from_iter(ready.filter_map(|m| Some((longest(m)?, &m.name))));
    let (longest_ms, name) = nodes.iter().max()?;
    let holders = if nodes.len() == 1 { (*name).clone() } else { counted(nodes.len(), "node") };
    Some(HealthIssue {
        level: if *longest_ms > USUAL_WAIT_MS { HealthLevel::Degraded } else { HealthLevel::Healthy },
        cause: format!("data of {holders} waits for its second copy"),
        advice: "stop no node until that has ended".to_owned(),
    })
}

/// Why no other node took the last copy of a node.
pub(crate) fn last_failure(input: &StatusInput<'_>, node: &str) -> Option<String> {
    let why = input.problems.iter().find_map(|problem| problem.why_copy_refused(node))?;
    Some(format!("its last copy failed: {why}"))
}

fn size(bytes: u64) -> String {
    match UNITS.iter().find(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) => format!("{:.1} {name}", bytes as f64 / *unit as f64),
        None => format!("{bytes} bytes"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{member, quiet, view};
    use koios_cluster::CopyRecord;
    use koios_cluster::view::removed_nodes::CopyBacklog;

    #[test]
    fn how_much_and_how_long() {
        let of = |departure, backlog, others: &[&str]| {
            let node = |name: &str| {
                let mut m = member(name, name);
                m.record.departure = departure;
                m.record.copies = Some(CopyRecord { backlog, ..CopyRecord::default() });
                m
            };
            let a = node("a");
            let v = view("a", others.iter().map(|n| node(n)).chain([a.clone()]).collect());
            outlook(&quiet(&v, &Default::default(), 0), &a)
        };
        let backlog = Some(CopyBacklog { bytes: 2_500_000_000, seconds: 90 });
        assert!(of(Departure::Stays, backlog, &["b"]).contains("2.5 GB are being copied"));
        assert!(of(Departure::Stays, backlog, &["b"]).contains("about 1m30s more"));
        assert!(of(Departure::Stays, None, &["b"]).contains("within a minute"));
        assert!(of(Departure::Stays, None, &[]).contains("start another node"));
        assert_eq!(of(Departure::Unpublished, None, &["b"]), "");
    }
}
