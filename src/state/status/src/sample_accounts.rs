//! Shows the sample accounts of a node: all figures as metrics, and recent drops on `/cluster`.

use koios_cluster::Problem;
use koios_remote_api::{DropKind, SampleAccounts};
use koios_telemetry::MetricWriter;

/// A loss lowers the health of the cluster for this time, milliseconds. Then it is a note.
const LOSS_DEGRADES_MS: i64 = 600_000;

/// Reports the counters of all accounts.
pub fn export_sample_accounts(out: &mut MetricWriter, accounts: &SampleAccounts) {
    for (path, name, totals) in accounts.list() {
        let labels = [("name", name.as_str()), ("path", path)];
        for (metric, which, count) in [
            ("koios_samples_received_total", "that came in and have an outcome", totals.received),
            ("koios_samples_stored_total", "that were stored or delivered", totals.stored),
            ("koios_samples_repeated_total", "that were known repeats", totals.repeated),
        ] {
            out.counter(metric, &format!("Total number of samples {which}, by path."), &labels, count as f64);
        }
        for drops in totals.drops.values() {
            out.counter(
                "koios_samples_dropped_total",
                "Total number of samples that were dropped, by path and reason.",
                &[("kind", drops.reason.kind.as_str()), labels[0], labels[1], ("reason", drops.reason.name)],
                drops.total as f64,
            );
        }
    }
}

/// The recent drops that nobody has asked for. Losses come first.
pub fn problems(accounts: &SampleAccounts, now_ms: i64) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (path, name, totals) in accounts.list() {
        let name = if name.is_empty() { name } else { format!(" {name:?}") };
        for drops in totals.drops.values().filter(|drops| drops.is_shown(now_ms)) {
            let cause = format!("{}{name} dropped {drops}", path.replace('_', " "));
            let degrades = drops.reason.kind == DropKind::Lost && now_ms - drops.last_ms < LOSS_DEGRADES_MS;
            problems.push(match degrades {
                true => Problem::degraded(&cause, drops.reason.advice),
                false => Problem::note(&cause, drops.reason.advice.to_owned()),
            });
        }
    }
    problems.sort_by_key(Problem::is_note);
    problems
}

#[cfg(test)]
mod tests {
    use koios_model::ManualClock;
    use koios_remote_api::DropReason;

    use super::*;

    #[test]
    fn only_a_recent_loss_changes_the_health() {
        let accounts = SampleAccounts::new(ManualClock::at(0));
        for reason in
            [DropReason::intended("a"), DropReason::rejected("b", "", ""), DropReason::lost("c", "", "")]
        {
            accounts.open("scrape", "").count_dropped(reason, 1, None, String::new);
        }
        let notes = |now_ms: i64| Vec::from_iter(problems(&accounts, now_ms).iter().map(Problem::is_note));
        assert_eq!(notes(0), [false, true]);
        assert_eq!(notes(LOSS_DEGRADES_MS), [true, true]);
        assert!(notes(6 * LOSS_DEGRADES_MS).is_empty());
    }
}
