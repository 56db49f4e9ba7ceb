//! Which labels of a source keep getting new values, as opposed to having many.
//!
//! The smallest hashes of a label's values stop changing when all values have been seen. With a steady flow of new
//! values they change about `HASHES_MAX / t` times in tick `t`.

use hashbrown::HashMap;
use koios_model::Labels;
use xxhash_rust::xxh3::xxh3_64;

const LABELS_MAX: usize = 128;
const HASHES_MAX: usize = 64;

#[derive(Debug, Default)]
struct Values {
    /// Sorted.
    smallest_hashes: Vec<u64>,
    has_grown: bool,
    growing_ticks: u32,
}

#[derive(Debug, Default)]
pub(super) struct GrowingLabels(HashMap<String, Values>);

impl GrowingLabels {
    pub fn add(&mut self, series: &Labels) {
        for (name, value) in series {
            if self.0.len() == LABELS_MAX && !self.0.contains_key(name) {
                continue;
            }
            let values = self.0.entry_ref(name).or_default();
            let hash = xxh3_64(value.as_bytes());
            if let Err(at @ ..HASHES_MAX) = values.smallest_hashes.binary_search(&hash) {
                values.smallest_hashes.truncate(HASHES_MAX - 1);
                values.smallest_hashes.insert(at, hash);
                values.has_grown = true;
            }
        }
    }

    pub fn tick(&mut self) {
        for values in self.0.values_mut() {
            values.growing_ticks += u32::from(std::mem::take(&mut values.has_grown));
        }
    }

    /// Whether the label has several values, and got new ones at least half as often as any other.
    pub fn grows(&self, name: &str) -> bool {
        let most = self.0.values().map(|values| values.growing_ticks).max().unwrap_or(0);
        self.0.get(name).is_some_and(|v| v.smallest_hashes.len() > 1 && 2 * v.growing_ticks >= most)
    }
}
