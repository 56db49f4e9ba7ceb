//! Adds deltas to totals of which several nodes hold a copy.
//!
//! The first holder that answers adds a delta, so deltas that arrive at different nodes are added one after the other. Before
//! that it gets the newest copy of the other holders, and afterwards they get the result. So a total goes on when its first
//! holder dies, restarts or is replaced, and one that comes back does not go on from an old value.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;

use super::totals::{Total, Update};

/// A delta with the nodes that hold its total, in their order.
pub(super) struct Placed {
    pub key: u64,
    pub delta: Total,
    pub holders: Vec<usize>,
}

/// The calls of one request. `send` gives a node updates, and returns its totals or `None` if it does not answer.
pub(super) struct Exchange<S> {
    pub send: S,
    /// Nodes that are not called again.
    pub silent: BTreeSet<usize>,
}

impl<S, F> Exchange<S>
where
    S: Fn(usize, Vec<Update>) -> F,
    F: Future<Output = Option<Vec<Option<Total>>>>,
{
    /// The total after each delta; `None` for one that has no room. `None` if no holder of some delta answers.
    pub async fn add(&mut self, deltas: &[Placed]) -> Option<Vec<Option<Total>>> {
        let mut totals: Vec<Option<Total>> = vec![None; deltas.len()];
        for (at, copy) in self.send_to_copies(deltas, &totals).await {
            totals[at] = totals[at].take().into_iter().chain(copy).max_by_key(|total| total.t_ns);
        }
        let (mut waiting, mut rank) = (BTreeSet::from_iter(0..deltas.len()), 0);
        while !waiting.is_empty() {
            let mut updates = Vec::with_capacity(waiting.len());
            for &at in &waiting {
                let Placed { key, delta, holders } = &deltas[at];
                let update = Update { key: *key, known: totals[at].clone(), delta: Some(delta.clone()) };
                updates.push((*holders.get(rank)?, at, update));
            }
            for (at, total) in self.send_all(updates).await {
                totals[at] = total;
                waiting.remove(&at);
            }
            rank += 1;
        }
        self.send_to_copies(deltas, &totals).await;
        Some(totals)
    }

    /// Gives all holders but the first what is known of the totals, and returns theirs.
    async fn send_to_copies(
        &mut self,
        deltas: &[Placed],
        known: &[Option<Total>],
    ) -> Vec<(usize, Option<Total>)> {
        let mut updates = Vec::new();
        for (at, (Placed { key, holders, .. }, known)) in deltas.iter().zip(known).enumerate() {
            let update = |node: &usize| (*node, at, Update { key: *key, known: known.clone(), delta: None });
            updates.extend(holders.iter().skip(1).map(update));
        }
        self.send_all(updates).await
    }

    /// Takes node, position and update, and makes one call to each node. Returns the totals that came back, with their positions.
    async fn send_all(&mut self, updates: Vec<(usize, usize, Update)>) -> Vec<(usize, Option<Total>)> {
        let mut by_node = BTreeMap::<usize, (Vec<usize>, Vec<Update>)>::new();
        for (node, at, update) in updates {
            if !self.silent.contains(&node) {
                by_node.entry(node).or_default().extend([(at, update)]);
            }
        }
        let (mut asked, mut calls, mut totals) = (Vec::new(), Vec::new(), Vec::new());
        for (node, (positions, updates)) in by_node {
            asked.push((node, positions));
            calls.push((self.send)(node, updates));
        }
        let answers = join_all(calls).await;
        for ((node, positions), answer) in asked.into_iter().zip(answers) {
            match answer.filter(|answer| answer.len() == positions.len()) {
                Some(answer) => totals.extend(positions.into_iter().zip(answer)),
                None => self.silent.extend([node]),
            }
        }
        totals
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::totals::{Amount, TotalTable};
    use super::*;

    proptest! {
        /// Before each delta one of three holders may be cut off, lose its answers or restart, and their order may change.
        #[test]
        fn each_delta_counts_once_whatever_happens_to_one_holder(steps in vec((0..3usize, 0..4u8, 0..3usize, 1..3u8), 1..60)) {
            let tables: [RefCell<TotalTable>; 3] = Default::default();
            let mut is_empty = false;
            for (t_ns, (troubled, trouble, first, sends)) in (1..).zip(steps) {
                // Each delta leaves two copies. A restart takes one, so the other must be reachable afterwards.
                let trouble = if is_empty { 0 } else { trouble };
                is_empty = trouble == 3;
                if is_empty {
                    tables[troubled].take();
                }
                let send = |node: usize, updates| {
                    let trouble = if node == troubled { trouble } else { 0 };
                    let totals = (trouble != 1).then(|| tables[node].borrow_mut().update("", updates, 0));
                    std::future::ready(totals.filter(|_| trouble != 2))
                };
                for _ in 0..sends {
                    let delta = Total { start_ms: t_ns as i64, t_ns, amount: Amount::float(1.0) };
                    let placed = [Placed { key: 7, delta, holders: (0..3).map(|n| (first + n) % 3).collect() }];
                    let totals = futures::executor::block_on(Exchange { send, silent: BTreeSet::new() }.add(&placed));
                    let want = Total { start_ms: 1, t_ns, amount: Amount::float(t_ns as f64) };
                    prop_assert_eq!(totals, Some(vec![Some(want)]));
                }
            }
        }
    }
}
