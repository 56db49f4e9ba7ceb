//! Decides when a node watches the API server itself in place of the leader. Pure.
//!
//! Nodes wait longer the lower their rank, so that not all of them list at once. The second in rank is the next leader,
//! so it starts before the failure detector has noticed that the leader is dead.

const SECOND_NS: u64 = 1_000_000_000;

/// What the last request to the leader gave for one collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaderState {
    /// Its objects follow the API server.
    Current,
    /// It cannot read them either, or still lists them.
    Outdated,
    /// Its configuration does not need them.
    NotWatching,
    /// No valid response.
    Silent,
}

/// The state of the leader, and since when it has had it.
pub(super) struct Takeover {
    state: LeaderState,
    since_ns: u64,
}

impl Takeover {
    pub fn new(now_ns: u64) -> Self {
        Self { state: LeaderState::Silent, since_ns: now_ns }
    }

    pub fn record(&mut self, state: LeaderState, now_ns: u64) {
        if state != self.state {
            *self = Self { state, since_ns: now_ns };
        }
    }

    /// The leader has rank 0.
    pub fn is_due(&self, rank: usize, now_ns: u64) -> bool {
        let seconds = match (rank as u64, self.state) {
            (0, _) => 0,
            (_, LeaderState::Current) => return false,
            (_, LeaderState::NotWatching) | (1, LeaderState::Silent) => 5,
            (rank, LeaderState::Silent) => 25 + rank,
            (rank, LeaderState::Outdated) => 60 * rank,
        };
        now_ns.saturating_sub(self.since_ns) >= seconds * SECOND_NS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_take_over_in_the_order_of_their_ranks() {
        let starts = |state| {
            [0, 1, 2, 29].map(|rank| {
                let mut takeover = Takeover::new(0);
                (0..600).find(|second| {
                    takeover.record(state, second * SECOND_NS);
                    takeover.is_due(rank, second * SECOND_NS)
                })
            })
        };
        assert_eq!(starts(LeaderState::Current), [Some(0), None, None, None]);
        assert_eq!(starts(LeaderState::Silent), [0, 5, 27, 54].map(Some));
        assert_eq!(starts(LeaderState::Outdated), [Some(0), Some(60), Some(120), None]);
    }
}
