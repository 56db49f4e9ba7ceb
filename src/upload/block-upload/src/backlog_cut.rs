//! When the backlog of a sender leaves the head. Pure.
//!
//! Its block range is complete from the first sample on, but each cut makes blocks and a checkpoint, and has the sender wait.
//! So cuts pause while a backlog arrives. Bound: the head holds what arrives in a twelfth of a block range, ten minutes by default.

/// How old a backlog may be, milliseconds: as long as an agent keeps one.
pub const BACKLOG_MS: i64 = 2 * 86_400_000;
/// The longest pause, and the time without a batch after which a backlog has ended, as fractions of the block range.
const PAUSES_IN_RANGE: u64 = 12;
const SILENCES_IN_RANGE: u64 = 120;

/// Times are monotonic nanoseconds.
#[derive(Debug, Default)]
pub struct BacklogPause {
    batches: u64,
    /// When the pause has begun, and when the last batch was noticed.
    times: Option<(u64, u64)>,
}

impl BacklogPause {
    /// Whether to cut now. `batches` is the sum of `HeadView::backlog_batches`.
    pub fn is_over(&mut self, batches: u64, block_range_ms: i64, now_ns: u64) -> bool {
        if std::mem::replace(&mut self.batches, batches) != batches {
            self.times = Some((self.times.map_or(now_ns, |(begun, _)| begun), now_ns));
        }
        let range_ns = block_range_ms.unsigned_abs() * 1_000_000;
        self.times.take_if(|(begun, last)| {
            now_ns - *begun >= range_ns / PAUSES_IN_RANGE || now_ns - *last >= range_ns / SILENCES_IN_RANGE
        });
        self.times.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuts_wait_for_the_end_of_a_backlog_but_not_for_ever() {
        let mut pause = BacklogPause::default();
        let mut is_over = |batches, seconds: u64| pause.is_over(batches, 7_200_000, seconds * 1_000_000_000);
        assert_eq!(
            [is_over(0, 0), is_over(1, 5), is_over(1, 60), is_over(1, 65)],
            [true, false, false, true]
        );
        let cuts = Vec::from_iter((100..1500).filter(|second| is_over(*second, *second)));
        assert_eq!(cuts, [700, 1301]);
    }
}
