//! Declares the time of pushed samples that have no other copy, or none in another zone.

use koios_cluster::TimeRange;
use koios_ledger::{Scope, SharedLedger};
use koios_remote_api::{PushError, PushSample};

use crate::replica_client::unavailable;

/// Samples further in the future are left out, because the head rejects them. Milliseconds.
const FUTURE_MS: i64 = 86_400_000;

/// The time of some samples, and where it is declared.
pub(crate) struct Declaration<'a> {
    ledger: &'a SharedLedger,
    scopes: &'a [Scope],
    publish: &'a (dyn Fn() + Sync),
    range: Option<TimeRange>,
}

impl<'a> Declaration<'a> {
    /// `publish` tells the peers of the ledger. Without `scopes`, nothing is declared.
    pub fn new(
        ledger: &'a SharedLedger,
        scopes: &'a [Scope],
        publish: &'a (dyn Fn() + Sync),
        samples: &[&[PushSample]],
        now_ms: i64,
    ) -> Self {
        if scopes.is_empty() {
            return Self { ledger, scopes, publish, range: None };
        }
        let samples = samples.iter().copied().flatten();
        let times = samples.map(|sample| sample.t).filter(|t| *t <= now_ms.saturating_add(FUTURE_MS));
        let (from, until) = times.fold((i64::MAX, i64::MIN), |(from, until), t| (from.min(t), until.max(t)));
        Self { ledger, scopes, publish, range: (from <= until).then_some(TimeRange { from, until }) }
    }

    /// Returns when the time is on disk and published. Call it before the samples are stored, for the case of a crash, and
    /// afterwards, because a comparison that has not seen them may have ended their range in between.
    pub async fn record(&self) -> Result<(), PushError> {
        if let Some(write) = self.range.and_then(|range| self.ledger.declare(self.scopes, range)) {
            let unsaved =
                |e| unavailable(format!("could not record that these samples have only one copy: {e}"));
            write.saved().await.map_err(unsaved)?;
            (self.publish)();
        }
        Ok(())
    }
}
