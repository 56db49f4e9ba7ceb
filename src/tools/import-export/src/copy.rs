//! Copies the samples of a server to a sink, one time window after another and the oldest first.
//!
//! A window is read completely before the sink gets any of it, so a failed request is simply repeated. Windows grow while
//! they have little data, and shrink when they have much or the server refuses them.

use koios_model::format::counted;
use koios_model::timestamp::rfc3339;
use koios_remote_api::WriteLimits;
use koios_remote_api::import::{AHEAD_MS_MAX, TIME_MS_MIN};

use crate::checkpoint::{Checkpoint, State};
use crate::server::Retries;
use crate::sorter::Series;
use crate::source::Source;
use crate::text::SLICE_MS;
use crate::{Fault, Reporter, Result, Selection};

/// The shortest window, milliseconds. It is about a minute.
const WINDOW_MS_MIN: i64 = SLICE_MS / 128;
/// The size of a window below which the next one is longer, and above which it is shorter. Bytes in the sorter.
const SMALL_BYTES: u64 = 16 << 20;
const LARGE_BYTES: u64 = 64 << 20;

/// Where series go.
pub(crate) trait Sink {
    /// Takes a series.
    async fn add(&mut self, series: Series, state: &mut State) -> Result;
    /// Makes all series so far durable.
    async fn flush(&mut self, state: &mut State) -> Result;
}

/// The lengths of windows.
struct Windows {
    length_ms: i64,
    /// Lower than `span_ms` after the server has refused a window.
    length_ms_max: i64,
    /// No window crosses a multiple of this.
    span_ms: i64,
}

impl Windows {
    /// The last time of the window that begins at `first`.
    fn last(&self, first: i64) -> i64 {
        let floor = |unit: i64| first - first.rem_euclid(unit);
        (floor(self.length_ms.min(SLICE_MS)) + self.length_ms).min(floor(self.span_ms) + self.span_ms) - 1
    }

    /// Halves the length. Returns false if it is the shortest.
    fn shrink(&mut self) -> bool {
        let can_shrink = self.length_ms > WINDOW_MS_MIN;
        self.length_ms = (self.length_ms / 2).max(WINDOW_MS_MIN);
        can_shrink
    }

    /// Chooses the next length after a window with this many bytes.
    fn adapt(&mut self, bytes: u64) {
        if bytes < SMALL_BYTES && self.length_ms < self.length_ms_max {
            self.length_ms *= 2;
        } else if bytes > LARGE_BYTES && self.length_ms > SLICE_MS {
            self.shrink();
        }
    }
}

/// A transfer from a server.
pub(crate) struct ServerCopy<'a> {
    pub source: &'a Source,
    pub selection: &'a Selection,
    /// The longest window, milliseconds. None crosses a multiple of it.
    pub span_ms: i64,
    pub now_ms: i64,
    /// What the sink allows of labels, if it has limits.
    pub limits: Option<WriteLimits>,
    /// The label of the progress bar.
    pub what: &'static str,
    pub reporter: &'a dyn Reporter,
}

impl ServerCopy<'_> {
    /// Copies what the checkpoint does not have yet.
    pub async fn run(&self, sink: &mut impl Sink, checkpoint: &mut Checkpoint) -> Result {
        let Self { source, selection, reporter, span_ms, .. } = *self;
        // A server may have samples that are a little ahead of the clock.
        let end = selection.end.as_ref().map_or(self.now_ms, |end| end.ms.min(self.now_ms + AHEAD_MS_MAX));
        checkpoint.announce(reporter);
        let (start, mut next) = match checkpoint.state.done {
            Some(done) => done,
            None => {
                reporter.begin("looking for the oldest sample", None, 0);
                let given = selection.start.as_ref().map(|start| start.ms.max(TIME_MS_MIN));
                source.first_time(selection, given, end, reporter).await.map(|start| (start, start))?
            }
        };
        let seconds = |t: i64| (t.saturating_sub(start) / 1000).max(0) as u64;
        reporter.begin(self.what, Some(seconds(end)), seconds(next));
        let length_ms = checkpoint.state.window_ms.unwrap_or(SLICE_MS).clamp(WINDOW_MS_MIN, 2 * span_ms);
        let (mut windows, mut retries) =
            (Windows { length_ms, length_ms_max: span_ms, span_ms }, Retries::new());
        while next <= end {
            let last = windows.last(next).min(end);
            let sorter = match source.read(selection, (next, last), self.limits, reporter).await {
                Ok(sorter) => sorter,
                Err(error) if error.fault() == Fault::Refused => {
                    if !windows.shrink() {
                        return Err(
                            error.advise("If that is a limit, raise it or take fewer series with --match")
                        );
                    }
                    windows.length_ms_max = windows.length_ms;
                    continue;
                }
                Err(error) if error.fault() == Fault::Expired => {
                    let accepted = source.first_time(selection, Some(next), end, reporter).await?;
                    next = Some(accepted).filter(|accepted| *accepted > next).ok_or(error)?;
                    continue;
                }
                Err(error) => {
                    retries.pause(error, reporter).await?;
                    windows.shrink();
                    continue;
                }
            };
            let (bytes, mut sorted) = (sorter.bytes, sorter.finish()?);
            while let Some(series) = sorted.next()? {
                sink.add(series, &mut checkpoint.state).await?;
            }
            sink.flush(&mut checkpoint.state).await?;
            checkpoint.state.skipped.add(sorted.batch);
            next = last + 1;
            if bytes == 0 && windows.length_ms >= span_ms {
                next = source.first_time(selection, Some(next), end, reporter).await?;
            }
            windows.adapt(bytes);
            retries = Retries::new();
            (checkpoint.state.done, checkpoint.state.window_ms) =
                (Some((start, next)), Some(windows.length_ms));
            checkpoint.save(reporter);
            reporter.advance(seconds(next), progress_text(&checkpoint.state, last));
        }
        Ok(())
    }
}

/// The text behind the progress bar, when all is done until the time `t`.
pub(crate) fn progress_text(state: &State, t: i64) -> String {
    format!("{} until {}", counted(state.counts.samples, "sample"), rfc3339(t))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn windows_advance_and_cross_no_multiple_of_the_span(
            mut next in -1_000_000_000_000..2_000_000_000_000_i64,
            slices in 1..200_i64,
            steps in prop::collection::vec(0..4, 100),
        ) {
            let span_ms = slices * SLICE_MS;
            let mut windows = Windows { length_ms: SLICE_MS, length_ms_max: span_ms, span_ms };
            for step in steps {
                let last = windows.last(next);
                prop_assert!(next <= last && next.div_euclid(span_ms) == last.div_euclid(span_ms));
                next = last + 1;
                match step {
                    0 => _ = windows.shrink(),
                    1 => windows.adapt(u64::MAX),
                    _ => windows.adapt(0),
                }
            }
        }
    }
}
