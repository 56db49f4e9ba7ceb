//! Whether an alert would arrive now. Pure.

/// Why an alert would not arrive.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Undeliverable {
    /// The configuration names no Alertmanager.
    #[error("no Alertmanager takes alerts (none is configured)")]
    NotConfigured,
    /// Service discovery finds none.
    #[error("no Alertmanager takes alerts (none is discovered)")]
    NotDiscovered,
    /// Requests to all of them fail; this is one.
    #[error("no Alertmanager takes alerts ({url}: {error})")]
    Failing {
        /// Its URL.
        url: String,
        /// The error of its last request.
        error: String,
    },
    /// Requests succeed, but some firing alerts have reached none of them.
    #[error("firing alerts have reached no Alertmanager ({url}: {error})")]
    Dropped {
        /// The URL of one.
        url: String,
        /// Why they were dropped.
        error: String,
    },
}

impl Undeliverable {
    /// The fix.
    pub fn advice(&self) -> &'static str {
        match self {
            Self::NotConfigured => "name one in `alerting` or with --alertmanagers.url",
            Self::NotDiscovered => "start one, or check the service discovery in `alerting`",
            Self::Failing { .. } => "start it, or check its address, its credentials and the network",
            Self::Dropped { .. } => "correct the labels of those alerts, or raise the limit that they exceed",
        }
    }
}

/// One set of Alertmanagers.
pub(crate) struct SetDelivery {
    /// Whether it has no relabel rules, which could drop alerts.
    pub gets_all: bool,
    /// Whether one of its Alertmanagers works.
    pub state: Result<(), Undeliverable>,
}

/// One working set that gets all alerts is enough. Otherwise each set may be the only one for some alerts.
pub(crate) fn check(sets: Vec<SetDelivery>) -> Result<(), Undeliverable> {
    if sets.is_empty() {
        return Err(Undeliverable::NotConfigured);
    }
    if sets.iter().any(|set| set.gets_all && set.state.is_ok()) {
        return Ok(());
    }
    sets.into_iter().try_for_each(|set| set.state)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_alert_needs_one_working_set() {
        let arrives = |sets: &[[bool; 2]]| {
            let set = |[gets_all, works]: &[bool; 2]| SetDelivery {
                gets_all: *gets_all,
                state: works.then_some(()).ok_or(Undeliverable::NotDiscovered),
            };
            check(sets.iter().map(set).collect()).is_ok()
        };
        assert!(arrives(&[[true, false], [true, true]]) && arrives(&[[false, true], [false, true]]));
        assert!(!arrives(&[]) && !arrives(&[[true, false]]) && !arrives(&[[false, true], [false, false]]));
    }
}
