//! A budget for extra requests: a share of the regular ones, with a small reserve.
//!
//! Every regular request adds a share of a token, and every extra one takes a whole token. So extra requests remain a
//! share of all over any time, and cannot cause a retry storm.

/// Units in one token.
const WHOLE: u64 = 1000;

/// The available tokens.
#[derive(Clone, Copy, Debug)]
pub struct RetryBudget {
    earned: u64,
    share: u64,
    most: u64,
}

impl RetryBudget {
    /// Allows extra requests of `percent` of the regular ones, and at most `burst` at once.
    pub fn new(percent: u64, burst: u64) -> Self {
        Self { earned: burst * WHOLE, share: percent * WHOLE / 100, most: burst * WHOLE }
    }

    /// Records a regular request.
    pub fn deposit(&mut self) {
        self.earned = (self.earned + self.share).min(self.most);
    }

    /// Takes a token for an extra request; false if there is none.
    pub fn try_withdraw(&mut self) -> bool {
        let enough = self.earned >= WHOLE;
        self.earned -= if enough { WHOLE } else { 0 };
        enough
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn extras_are_a_share_and_a_burst(wants in proptest::collection::vec(any::<bool>(), 0..2000), percent in 1u64..50, burst in 1u64..10) {
            let mut budget = RetryBudget::new(percent, burst);
            let (mut sent, mut extra) = (0u64, 0u64);
            for want in wants {
                sent += 1;
                budget.deposit();
                extra += u64::from(want && budget.try_withdraw());
                prop_assert!(extra <= burst + sent * percent / 100);
            }
        }
    }
}
