//! Judges what the nodes have stored together: each machine has one series at a time, and a scrape in each interval.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::files::MACHINES;
use super::pool::{Head, Samples};

const LOOKBACK_MS: i64 = 300_000;

/// What may go wrong, and when.
#[derive(Default)]
pub struct Allowances {
    /// For the scrape that a crash or a pause costs.
    pub gaps: Vec<RangeInclusive<i64>>,
    /// Around a fault or a second change during a change, of which some nodes have not heard: for all targets, and for the one of discovery.
    pub anything: Vec<RangeInclusive<i64>>,
    pub of_discovery: Vec<RangeInclusive<i64>>,
}

/// A value wins over a marker of the same time.
fn united(heads: &[Head]) -> Samples {
    let mut all = Samples::new();
    for head in heads {
        for (series, samples) in head.borrow().iter() {
            samples.iter().for_each(|(t, is_value)| {
                *all.entry(*series).or_default().entry(*t).or_default() |= is_value
            });
        }
    }
    all
}

/// Returns the number of scrapes in `judged`, or the first broken promise.
pub fn check(
    heads: &[Head],
    judged: &RangeInclusive<i64>,
    interval_ms: i64,
    allowed: &Allowances,
) -> Result<usize, String> {
    let (all, mut count) = (united(heads), 0);
    for machine in 0..MACHINES {
        let series = Vec::from_iter(
            all.iter().filter(|((labels, _), _)| labels & 0xff == machine).map(|(_, samples)| samples),
        );
        let mut events = BTreeMap::<i64, bool>::new();
        series.iter().copied().flatten().for_each(|(t, is_value)| *events.entry(*t).or_default() |= is_value);
        let mut last_ms = *judged.start();
        for (&t, &is_scrape) in events.range(judged.clone()).chain([(judged.end(), &true)]) {
            let has_value = |samples: &&&BTreeMap<i64, bool>| {
                samples.range(t - LOOKBACK_MS..=t).next_back().is_some_and(|(_, v)| *v)
            };
            let alive = series.iter().filter(has_value).count();
            let is_allowed = |times: &[RangeInclusive<i64>]| times.iter().any(|range| range.contains(&t));
            let is_judged = !(is_allowed(&allowed.anything)
                || (machine == MACHINES - 1 && is_allowed(&allowed.of_discovery)));
            if is_judged && alive > 1 {
                return Err(format!("machine {machine} counts {alive} times at {t}"));
            }
            if is_judged && !is_allowed(&allowed.gaps) && (alive == 0 || t - last_ms > 2 * interval_ms) {
                return Err(format!(
                    "machine {machine} has {alive} series at {t}, and its last scrape at {last_ms}"
                ));
            }
            if is_scrape {
                (last_ms, count) = (t, count + 1);
            }
        }
    }
    Ok(count)
}
