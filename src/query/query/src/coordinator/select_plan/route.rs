//! Chooses how a select is fetched, from an estimate of its size. Pure.
//!
//! All routes give the same series. Each but the last may turn out not to work, and then has a fallback.

use std::fmt;

use koios_cluster::ownership::replica_placement::FACTOR_MAX;

use crate::request::pushdown::Fallback;
use crate::request::thresholds::Thresholds;

/// A select whose trial fails is taken to have this many times as many series as the trial allowed.
const TRIAL_FACTOR: usize = 8;

/// What is known of a select before any other node is asked.
#[derive(Clone, Copy, Debug)]
pub(super) struct SelectEstimate {
    pub sources: Sources,
    /// Matching series in this node's head.
    pub series_here: usize,
    /// Whether rows probably cost less than their chunks.
    pub wants_rows: bool,
    /// The limit of the select.
    pub series_max: u64,
}

/// Where the series of a select are.
#[derive(Clone, Copy, Debug)]
pub(super) enum Sources {
    /// This node would read all.
    ThisNode,
    /// Nodes that together have all data.
    Holders {
        /// Other nodes whose head or bucket may have some.
        others: usize,
        /// Blocks of this node's bucket.
        blocks: usize,
        /// Samples that a series has in one of them; at least 1.
        series_samples: usize,
    },
    /// The cluster, and endpoints beside it.
    WithEndpoints,
    /// No pushdown can read them.
    Unfit(Fallback),
}

/// How a select is fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// Every node sends what it has. With the reason if no pushdown is possible.
    AllCopies(Option<Fallback>),
    /// The same with a low limit, so that the other nodes stop early if they have many series.
    Trial {
        /// That limit.
        series_max: usize,
    },
    /// Each series is read on one node.
    Pushdown {
        /// About how many there are.
        series: usize,
    },
    /// The same, while endpoints send chunks.
    BesideEndpoints {
        /// About how many the cluster has.
        series: usize,
    },
}

impl Route {
    pub(super) fn choose(estimate: &SelectEstimate, thresholds: &Thresholds) -> Self {
        let SelectEstimate { sources, series_here, wants_rows, .. } = *estimate;
        let (others, blocks, series_samples) = match sources {
            Sources::ThisNode => return Self::AllCopies(None),
            Sources::Unfit(reason) => return Self::AllCopies(Some(reason)),
            Sources::WithEndpoints if series_here < thresholds.pushdown_series_min => {
                return Self::AllCopies(Some(Fallback::Endpoints));
            }
            Sources::WithEndpoints => return Self::BesideEndpoints { series: series_here },
            Sources::Holders { others, blocks, series_samples } => (others, blocks, series_samples),
        };
        let series = series_here * (others + 1).max(FACTOR_MAX) / FACTOR_MAX;
        let series_min = if blocks == 0 {
            thresholds.pushdown_series_min
        } else {
            thresholds.pushdown_series_min_with_blocks
        };
        let series_min = series_min.max(thresholds.pushdown_series_min_per_holder * others);
        if series >= series_min {
            return Self::Pushdown { series };
        }
        let is_old = others == 0 && series == 0 && wants_rows;
        let series_max = if is_old {
            (thresholds.old_samples_max / series_samples)
                .max(thresholds.old_series_max)
                .min(thresholds.small_series_max)
        } else {
            thresholds.small_series_max.max(2 * series_min) * (1 + blocks)
        };
        if (series_max as u64) < estimate.series_max {
            Self::Trial { series_max }
        } else {
            Self::AllCopies(None)
        }
    }

    /// The route that is taken if this one does not work. That of `AllCopies` is itself.
    #[must_use]
    pub fn fallback(self) -> Self {
        match self {
            Self::AllCopies(_) => self,
            Self::Trial { series_max } => Self::Pushdown { series: TRIAL_FACTOR * series_max },
            Self::Pushdown { .. } => Self::AllCopies(None),
            Self::BesideEndpoints { .. } => Self::AllCopies(Some(Fallback::Endpoints)),
        }
    }

    /// Its name in the HTTP API.
    pub fn name(self) -> &'static str {
        match self {
            Self::AllCopies(_) => "all_copies",
            Self::Trial { .. } => "trial",
            Self::Pushdown { .. } => "pushdown",
            Self::BesideEndpoints { .. } => "pushdown_beside_endpoints",
        }
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AllCopies(None) => write!(f, "all copies are fetched"),
            Self::AllCopies(Some(reason)) => write!(f, "all copies are fetched, because {reason}"),
            Self::Trial { series_max } => {
                write!(f, "all copies are fetched if no node has more than {series_max} series")
            }
            Self::Pushdown { .. } => write!(f, "each series is read on one node"),
            Self::BesideEndpoints { .. } => {
                write!(f, "each series is read on one node, while endpoints send theirs")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holders(others: usize, blocks: usize, series_samples: usize) -> Sources {
        Sources::Holders { others, blocks, series_samples }
    }

    fn route(sources: Sources, series_here: usize, series_max: u64) -> Route {
        Route::choose(
            &SelectEstimate { sources, series_here, wants_rows: true, series_max },
            &Thresholds::default(),
        )
    }

    #[test]
    fn the_route_follows_the_size_and_the_sources() {
        let trial = |series_max| Route::Trial { series_max };
        for (sources, series_here, expected) in [
            (Sources::ThisNode, 5000, Route::AllCopies(None)),
            (Sources::Unfit(Fallback::Resolution), 5000, Route::AllCopies(Some(Fallback::Resolution))),
            (Sources::WithEndpoints, 199, Route::AllCopies(Some(Fallback::Endpoints))),
            (Sources::WithEndpoints, 200, Route::BesideEndpoints { series: 200 }),
            (holders(2, 0, 1), 199, trial(1000)),
            (holders(2, 0, 1), 200, Route::Pushdown { series: 200 }),
            (holders(2, 3, 1), 99, trial(4000)),
            (holders(2, 3, 1), 100, Route::Pushdown { series: 100 }),
            (holders(29, 0, 1), 72, trial(1450)),
            (holders(29, 0, 1), 73, Route::Pushdown { series: 730 }),
            (holders(0, 3, 10), 0, trial(1000)),
            (holders(0, 3, 1000), 0, trial(500)),
            (holders(0, 3, 100_000), 0, trial(100)),
        ] {
            assert_eq!(route(sources, series_here, u64::MAX), expected, "{sources:?} {series_here}");
        }
        assert_eq!(
            route(holders(2, 0, 1), 0, 1000),
            Route::AllCopies(None),
            "the select has that limit anyway"
        );
    }

    #[test]
    fn every_route_ends_with_all_copies() {
        let pushdown = Route::Trial { series_max: 10 }.fallback();
        assert_eq!(pushdown, Route::Pushdown { series: 80 });
        assert_eq!(pushdown.fallback(), Route::AllCopies(None));
        assert_eq!(
            Route::BesideEndpoints { series: 1 }.fallback(),
            Route::AllCopies(Some(Fallback::Endpoints))
        );
    }
}
