//! Whether a rule is evaluated over an answer that may lack data, and what happens to its alerts if it is not. Pure.

/// Data of this long before the newest time that a query reads counts as its present, milliseconds.
pub const PRESENT_MS: i64 = 15_000;
/// How long the firing alerts of a rule that cannot be evaluated are still sent, milliseconds.
pub const KEEP_SENDING_MS: i64 = 3_600_000;

/// `partial_response_strategy` of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PartialStrategy {
    /// The group names none: the present must be complete.
    #[default]
    CompletePresent,
    /// `abort`: all data must be there.
    Abort,
    /// `warn`: any answer counts.
    Warn,
}

impl PartialStrategy {
    /// Whether a rule is evaluated although data may be missing until `missing_until_ms`. `newest_ms` is the newest time
    /// that its query reads: the evaluation time, less an offset.
    pub fn evaluates(self, missing_until_ms: i64, newest_ms: i64) -> bool {
        match self {
            Self::CompletePresent => missing_until_ms < newest_ms.saturating_sub(PRESENT_MS),
            Self::Abort => false,
            Self::Warn => true,
        }
    }

    /// Whether a rule that lacks data at `t_ms` still sends the alerts that were firing at `evaluated_ms`, the time of
    /// its last successful evaluation.
    pub fn keeps_sending(self, evaluated_ms: i64, t_ms: i64) -> bool {
        self != Self::Abort && t_ms.saturating_sub(evaluated_ms) <= KEEP_SENDING_MS
    }
}

#[cfg(test)]
mod tests {
    use super::PartialStrategy::{Abort, CompletePresent, Warn};
    use super::*;

    #[test]
    fn only_a_missing_present_stops_a_group_without_a_strategy() {
        let evaluates = |until| [CompletePresent, Abort, Warn].map(|s| s.evaluates(until, 100_000));
        assert_eq!(evaluates(100_000 - PRESENT_MS - 1), [true, false, true]);
        assert_eq!(evaluates(100_000 - PRESENT_MS), [false, false, true]);
        assert_eq!(evaluates(i64::MAX), [false, false, true]);
        assert!(CompletePresent.keeps_sending(0, KEEP_SENDING_MS) && !Abort.keeps_sending(0, 1));
        assert!(!CompletePresent.keeps_sending(0, KEEP_SENDING_MS + 1));
    }
}
