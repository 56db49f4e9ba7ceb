//! Selects the series of one shard, in the same way as Thanos.
//!
//! Pure. The hash covers the relevant labels in their order, after replica labels were removed, so all replicas of a
//! series are in the same shard.

use koios_model::Labels;

/// The series whose hash modulo `count` is `index`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeriesShard {
    /// Number of the shard, below `count`.
    pub index: u64,
    /// Number of shards, at least 1.
    pub count: u64,
    /// Whether only `labels` are hashed; otherwise all labels except those.
    pub by: bool,
    /// Label names.
    pub labels: Vec<String>,
}

impl SeriesShard {
    /// Whether a series belongs to the shard.
    pub fn contains(&self, labels: &Labels) -> bool {
        self.index_of(labels) == self.index
    }

    /// Number of the shard to which a series belongs.
    pub fn index_of(&self, labels: &Labels) -> u64 {
        let mut bytes = Vec::with_capacity(256);
        for (n, v) in labels.iter().filter(|(n, _)| self.labels.iter().any(|l| l == n) == self.by) {
            for text in [n, v] {
                bytes.extend_from_slice(text.as_bytes());
                bytes.push(0xff);
            }
        }
        xxhash_rust::xxh64::xxh64(&bytes, 0) % self.count.max(1)
    }
}
