//! Finds HA pairs that are counted twice: series in the head that differ only in a usual replica label, which nobody has
//! named. The label may also be an application's, so this is a note and no problem.
//!
//! Bounds: 56 bytes for each series with such a label, and a hundredth of the time of one processor.

use std::collections::HashMap;
use std::sync::Arc;

use koios_chunk::Window;
use koios_cluster::Problem;
use koios_model::{Clock, MatchType, Matcher};

use koios_query::coordinator::querier::Querier;
use koios_query::samples::replica_labels::USUAL_NAMES;
use koios_query::traits::HeadReader;

/// Most series that are remembered in one check.
const SERIES_MAX: usize = 10_000;
/// The pause after a check is at least this many times its duration.
const PAUSE_FACTOR: u64 = 100;

/// When the head is looked at again.
#[derive(Default)]
pub(super) struct PairCheck {
    next_ns: u64,
}

impl PairCheck {
    /// Sets or removes the note, unless the last check was too recent.
    pub async fn update(&mut self, querier: &Querier, clock: &Arc<dyn Clock>) {
        if clock.mono_ns() < self.next_ns {
            return;
        }
        let labels = &querier.limits().replica_labels;
        let local = &querier.coordinator().local_querier;
        // An operator who has named replica labels has decided what `replica` is.
        let is_decided =
            |name: &str| labels.is_named && (name == "replica" || labels.names.iter().any(|n| n == name));
        let open = Vec::from_iter(USUAL_NAMES.into_iter().filter(|name| !is_decided(name)));
        let (head, clock) = (local.head.clone(), clock.clone());
        let check = move || {
            let begun_ns = clock.mono_ns();
            let found = open.into_iter().find(|name| has_pair(&*head, name));
            (found, begun_ns + (clock.mono_ns() - begun_ns) * PAUSE_FACTOR)
        };
        if let Ok((found, next_ns)) = querier.run_on_pool(check).await {
            local.problems.set("replica label", found.map(note));
            self.next_ns = next_ns;
        }
    }
}

fn note(name: &str) -> Problem {
    let advice = format!(
        "if they come from an HA pair, every sum counts them twice: start all nodes with --query.replica-label={name}. \
         If the label has another meaning, nothing is wrong"
    );
    Problem::note(&format!("some series differ only in the label {name}"), advice)
}

fn has_pair(head: &dyn HeadReader, name: &str) -> bool {
    let has_values = head.label_values(name, &[], i64::MIN, i64::MAX).is_ok_and(|values| values.len() > 1);
    let Some(has_label) = Matcher::new(MatchType::NotEqual, name, "").ok().filter(|_| has_values) else {
        return false;
    };
    let found = head.find(&[has_label], &Window::ALL, &[]).and_then(|found| found.read(&|_| true, false));
    let mut seen = HashMap::new();
    found.unwrap_or_default().into_series().any(|series| {
        koios_model::cooperative::yield_now();
        let (others, all) = (series.labels.without(&[name]).hash64(), series.labels.hash64());
        let known =
            if seen.len() < SERIES_MAX { seen.insert(others, all) } else { seen.get(&others).copied() };
        known.is_some_and(|known| known != all)
    })
}
