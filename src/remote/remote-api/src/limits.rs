//! Limits for one remote write request and for all requests together.
//!
//! Owns only the numbers. Prometheus limits only the decompressed length. The other limits keep memory use in
//! proportion to the request, because two bytes of protobuf can require hundreds of bytes in memory.

/// Limits. Exceeding one leads to an error for the request or the series, with a message that names the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteLimits {
    /// Size of a body as sent, in bytes.
    pub body_bytes: usize,
    /// Size of a decompressed body, in bytes (Prometheus: 32 MiB).
    pub decoded_bytes: usize,
    /// Memory of all requests in progress, in bytes: bodies, compressed and decompressed, then batches.
    pub bytes_in_flight: u64,
    /// Number of samples and histograms in a request.
    pub samples: usize,
    /// Number of exemplars in a request; others are left out and counted.
    pub exemplars: usize,
    /// Number of metric families with metadata in a request; others are left out.
    pub families: usize,
    /// Number of symbols in a version 2 request.
    pub symbols: usize,
    /// Size of all label sets of a request, with symbols resolved, in bytes.
    pub label_bytes: usize,
    /// Number of buckets, spans and bounds in all histograms of a request.
    pub histogram_parts: usize,
    /// Size of one histogram as sent, in bytes.
    pub histogram_bytes: usize,
    /// Number of labels of a series.
    pub labels: usize,
    /// The same for a metric whose name ends with `_info`, if a tenant has another limit for these.
    pub info_labels: Option<usize>,
    /// Length of a label name, in bytes.
    pub name_bytes: usize,
    /// Length of a label value, in bytes.
    pub value_bytes: usize,
    /// Length of a help text or unit, in bytes; longer ones are left out.
    pub help_bytes: usize,
}

impl WriteLimits {
    /// Whether a series is within the limits on labels.
    pub fn allows(&self, labels: &koios_model::Labels) -> bool {
        let most =
            self.info_labels.filter(|_| labels.metric_name().ends_with("_info")).unwrap_or(self.labels);
        // Most sets are too short to exceed any limit: a label takes at least three bytes.
        labels.packed().len() <= most.saturating_mul(3).min(self.name_bytes).min(self.value_bytes)
            || (0..)
                .zip(labels)
                .all(|(at, (n, v))| at < most && n.len() <= self.name_bytes && v.len() <= self.value_bytes)
    }
}

impl Default for WriteLimits {
    fn default() -> Self {
        Self {
            body_bytes: 32 << 20,
            decoded_bytes: 32 << 20,
            bytes_in_flight: 256 << 20,
            samples: 1 << 20,
            exemplars: 1 << 16,
            families: 1 << 14,
            symbols: 1 << 20,
            label_bytes: 128 << 20,
            histogram_parts: 4 << 20,
            histogram_bytes: 1 << 20,
            labels: 128,
            info_labels: None,
            name_bytes: 1 << 10,
            value_bytes: 64 << 10,
            help_bytes: 4 << 10,
        }
    }
}
