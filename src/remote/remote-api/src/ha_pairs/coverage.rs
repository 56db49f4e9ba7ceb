//! The times of one series that are stored, and from which sender. Nodes merge what they know in any order.

use koios_chunk::varint::put_uvarint;
use koios_model::protobuf::{ProtobufError, fixed64, varint};

/// Beyond this number the oldest runs become one.
const RUNS_MAX: usize = 8;
/// So do runs that ended this long before the last one, milliseconds.
const RUN_KEPT_MS: i64 = 3_600_000;
/// The sender of a run that was made of the runs of several.
const SEVERAL: u32 = 0;
/// The interval of a series with one sample: the default of Prometheus, milliseconds.
const ASSUMED_INTERVAL_MS: i64 = 60_000;

/// Consecutive stored samples of one sender, by the times of the first and the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    from: i64,
    sender: u32,
    until: i64,
}

/// Where a sample lies among the stored ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    /// Within a run of its sender, or next after one.
    Continues,
    /// Within a run of another sender.
    Covered,
    /// Less than an interval before the first sample.
    JustBefore,
    /// Shortly after the last sample, whose sender may still send the next.
    JustAfter,
    /// After a run of its sender, with samples missing in between.
    Resumes,
    /// Where samples are missing.
    Gap,
}

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Coverage {
    /// Ascending.
    runs: Vec<Run>,
    /// Between the last two samples of one sender; 0 if unknown.
    interval_ms: u32,
}

impl Coverage {
    pub fn interval_ms(&self) -> i64 {
        if self.interval_ms == 0 { ASSUMED_INTERVAL_MS } else { self.interval_ms.into() }
    }

    pub fn has_sender(&self, sender: u32) -> bool {
        self.runs.iter().any(|run| run.sender == sender)
    }

    fn newest(&self) -> i64 {
        self.runs.iter().map(|run| run.until).max().unwrap_or(i64::MIN)
    }

    fn is_next(&self, run: Run, t: i64) -> bool {
        t.saturating_sub(run.until) <= self.interval_ms() * 3 / 2
    }

    pub fn position(&self, sender: u32, t: i64) -> Position {
        let (before, after) = self.runs.split_at(self.runs.partition_point(|run| run.from <= t));
        let around = || before.iter().filter(|run| t <= run.until);
        match (before.last(), after.first()) {
            _ if around().any(|run| run.sender == sender) => Position::Continues,
            _ if around().next().is_some() => Position::Covered,
            (Some(run), _) if run.sender == sender && self.is_next(*run, t) => Position::Continues,
            (Some(run), _) if run.sender == sender => Position::Resumes,
            (Some(run), None) if self.is_next(*run, t) => Position::JustAfter,
            (None, Some(run)) if run.from.saturating_sub(t) < self.interval_ms.into() => Position::JustBefore,
            _ => Position::Gap,
        }
    }

    /// Notes a stored sample. A pause of up to `pause_ms` does not end a run.
    pub fn record(&mut self, sender: u32, t: i64, pause_ms: i64) {
        let previous = self.runs.iter().rfind(|run| run.sender == sender).map(|run| run.until);
        let at = self.runs.partition_point(|run| run.from <= t);
        let goes_on = |run: &Run| {
            run.sender == sender && (self.is_next(*run, t) || t.saturating_sub(run.until) <= pause_ms)
        };
        // Held samples can come out of order, and then close the gap to the next run.
        let reach_ms = pause_ms.max(self.interval_ms() * 3 / 2);
        let next =
            self.runs.get(at).filter(|run| run.sender == sender && run.from.saturating_sub(t) < reach_ms);
        let until = next.map_or(t, |run| run.from);
        if self.runs[..at].last().is_some_and(goes_on) {
            self.runs[at - 1].until = self.runs[at - 1].until.max(until);
        } else {
            self.runs.reserve_exact(1);
            self.runs.push(Run { from: t, sender, until });
        }
        if let Some(previous) = previous.filter(|previous| *previous < t) {
            self.interval_ms = t.saturating_sub(previous).min(RUN_KEPT_MS) as u32;
        }
        self.normalize();
    }

    /// Adds what another node knows.
    pub fn merge(&mut self, other: &Self) {
        if (other.newest(), other.interval_ms) > (self.newest(), self.interval_ms) {
            self.interval_ms = other.interval_ms;
        }
        for run in &other.runs {
            match self.runs.iter_mut().find(|own| (own.from, own.sender) == (run.from, run.sender)) {
                Some(own) => own.until = own.until.max(run.until),
                None => {
                    self.runs.reserve_exact(1);
                    self.runs.push(*run);
                }
            }
        }
        self.normalize();
    }

    fn normalize(&mut self) {
        if self.runs.len() < 2 {
            return;
        }
        self.runs.sort_unstable();
        self.runs.dedup_by(|next, kept| {
            let is_part = next.sender == kept.sender && next.from <= kept.until;
            kept.until = if is_part { kept.until.max(next.until) } else { kept.until };
            is_part || (kept.sender == SEVERAL && next.until <= kept.until)
        });
        let old = self.newest().saturating_sub(RUN_KEPT_MS);
        while self.runs.len() > RUNS_MAX || self.runs.get(1).is_some_and(|run| run.until < old) {
            let second = self.runs.remove(1);
            let first = &mut self.runs[0];
            first.until = first.until.max(second.until);
            first.sender = if first.sender == second.sender { first.sender } else { SEVERAL };
        }
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        put_uvarint(out, self.interval_ms.into());
        put_uvarint(out, self.runs.len() as u64);
        for run in &self.runs {
            out.extend(run.from.to_le_bytes());
            put_uvarint(out, run.until.wrapping_sub(run.from) as u64);
            put_uvarint(out, run.sender.into());
        }
    }

    /// Replaces the content with what `write` has written.
    pub fn read(&mut self, bytes: &mut &[u8]) -> Result<(), ProtobufError> {
        self.interval_ms = varint(bytes)? as u32;
        self.runs.clear();
        let count = Some(varint(bytes)?).filter(|count| *count <= RUNS_MAX as u64);
        for _ in 0..count.ok_or("a series has too many runs")? {
            let from = fixed64(bytes)? as i64;
            let until = from.wrapping_add(varint(bytes)? as i64);
            self.runs.push(Run { from, until, sender: varint(bytes)? as u32 });
        }
        Ok(())
    }
}
