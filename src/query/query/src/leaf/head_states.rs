//! Gives all selects of one query the same state of the head, so that a ratio never mixes two scrapes.
//!
//! The selects come as separate requests, and none says that it is the last. So a state is kept until a whole period
//! between two calls of `expire` has passed without a request for it. Bound: `STATES_MAX` queries in a period.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::request::fragment::FragmentRequest;
use crate::traits::HeadReader;

const STATES_MAX: usize = 16_384;

/// States by query id: of this period, and of the last one.
#[derive(Default)]
pub struct HeadStates(Mutex<[HashMap<String, Arc<dyn HeadReader>>; 2]>);

impl HeadStates {
    /// The head as a request has to read it.
    pub(crate) fn head_for(
        &self,
        head: &Arc<dyn HeadReader>,
        scope: &FragmentRequest,
    ) -> Arc<dyn HeadReader> {
        if !scope.has_several_selects() {
            return head.clone();
        }
        let [current, last] = &mut *self.0.lock();
        if let Some(state) = current.get(&scope.query_id) {
            return state.clone();
        }
        let Some(state) = last.remove(&scope.query_id).or_else(|| head.pin()) else { return head.clone() };
        if current.len() < STATES_MAX {
            current.insert(scope.query_id.clone(), state.clone());
        }
        state
    }

    /// Ends a period. Call it about once a second: while a state is kept, the head remembers what was written after it.
    pub fn expire(&self) {
        let mut periods = self.0.lock();
        periods.swap(0, 1);
        let unused = std::mem::take(&mut periods[0]);
        drop((periods, unused));
    }
}

#[cfg(test)]
mod tests {
    use koios_chunk::{Chunk, InternedList, Window};
    use koios_model::{Matcher, TextSet};

    use super::*;
    use crate::traits::{FoundSeries, HeadError};

    struct Head;

    impl HeadReader for Head {
        fn pin(&self) -> Option<Arc<dyn HeadReader>> {
            Some(Arc::new(Self))
        }

        fn select(
            &self,
            _: &[&[Matcher]],
            _: i64,
            _: i64,
            _: &mut dyn FnMut(&[Chunk]) -> bool,
        ) -> Result<InternedList, HeadError> {
            Ok(InternedList::default())
        }

        fn find(&self, _: &[Matcher], _: &Window, _: &[String]) -> Result<Box<dyn FoundSeries>, HeadError> {
            Err(HeadError::NotOpen(0))
        }

        fn label_names(&self, _: &[Matcher], _: i64, _: i64) -> Result<TextSet, HeadError> {
            Ok(TextSet::default())
        }

        fn label_values(&self, _: &str, _: &[Matcher], _: i64, _: i64) -> Result<TextSet, HeadError> {
            Ok(TextSet::default())
        }
    }

    #[test]
    fn the_selects_of_a_query_share_a_state_until_they_end() {
        let (states, head): (_, Arc<dyn HeadReader>) = (HeadStates::default(), Arc::new(Head));
        let of = |id: &str| {
            states.head_for(&head, &FragmentRequest { query_id: id.to_owned(), ..crate::testing::scope() })
        };
        assert!(Arc::ptr_eq(&of("1"), &head), "a single select");
        let first = of("a/1");
        assert!(!Arc::ptr_eq(&first, &head) && !Arc::ptr_eq(&first, &of("a/2")));
        for _ in 0..3 {
            states.expire();
            assert!(Arc::ptr_eq(&first, &of("a/1")));
        }
        states.expire();
        states.expire();
        assert_eq!(Arc::strong_count(&first), 1);
    }
}
