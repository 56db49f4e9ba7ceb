//! Sends the firing alerts of a group again while a slow evaluation delays the next one. Otherwise they would expire.

use std::time::Duration;

use tokio::sync::watch;

use super::GroupContext;
use crate::alert_state::valid_until;
use crate::assignment::GroupAssignment;
use crate::status::GroupStatus;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Checks that must find the group late before anything is sent. In that time a node that was paused learns how far the others are.
const LATE_CHECKS: usize = 5;

pub(super) struct AlertRepeater {
    context: GroupContext,
    status: watch::Receiver<GroupStatus>,
    /// Earliest time of the next repetition, monotonic nanoseconds.
    next_ns: u64,
}

impl AlertRepeater {
    pub fn new(context: GroupContext, status: watch::Receiver<GroupStatus>) -> Self {
        Self { context, status, next_ns: 0 }
    }

    /// Runs beside an evaluation. The next one is due at `due_ms`.
    pub async fn run(&mut self, due_ms: i64, assignments: &watch::Receiver<GroupAssignment>) -> ! {
        let (clock, mut late_checks) = (self.context.clock.clone(), 0);
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let is_late = clock.now_ms() >= due_ms && clock.mono_ns() >= self.next_ns;
            late_checks = if is_late { late_checks + 1 } else { 0 };
            // Without a sender, the group was removed.
            if late_checks >= LATE_CHECKS
                && assignments.has_changed().is_ok()
                && self.context.host.is_clock_usable()
            {
                let newest_ms = assignments.borrow().progress.map(|progress| progress.t_ms);
                self.repeat(newest_ms);
            }
        }
    }

    /// `newest_ms` is the time of the last evaluation by any node. Alerts from before it may have been resolved.
    fn repeat(&mut self, newest_ms: Option<i64>) {
        let (GroupContext { host, options, clock }, status) = (&self.context, self.status.borrow());
        let (group, now_ms) = (&status.loaded.group, clock.now_ms());
        let period_ms = options.resend_ms.max(status.loaded.interval_ms);
        for (rule, state) in group.rules.iter().zip(&status.rules) {
            let is_sent = state.outcome.as_ref().is_some_and(|o| o.sends_alerts(group.partial));
            if !is_sent || state.known_at < newest_ms {
                continue;
            }
            let ends_ms = valid_until(now_ms, period_ms);
            let firing = Vec::from_iter(
                state.alerts.iter().filter_map(|(labels, alert)| alert.notification(labels, ends_ms)),
            );
            if !firing.is_empty() {
                host.notify(group, rule, firing);
                self.next_ns = clock.mono_ns().saturating_add((period_ms as u64).saturating_mul(1_000_000));
            }
        }
    }
}
