//! The decompressed body of a request, in a buffer that later requests use again.
//!
//! A new buffer of this size comes from the operating system, whose page faults cost more than the decompression.
//! Bound: `SPARE_MAX` buffers of at most `SIZES.end` bytes.

use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

const SPARE_MAX: usize = 8;
/// Capacities of the buffers that are kept, bytes.
const SIZES: Range<usize> = 64 << 10..4 << 20;

/// Buffers that no request uses, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct SpareBuffers(Mutex<Vec<Vec<u8>>>);

impl SpareBuffers {
    /// A buffer of this length with any content, and at most twice the capacity.
    pub(crate) fn take(&self, len: usize) -> Vec<u8> {
        let mut spare = self.0.lock();
        let found = spare.iter().rposition(|buffer| (len..=2 * len).contains(&buffer.capacity()));
        let found = found.map(|at| spare.remove(at));
        drop(spare);
        // The requests of a sender differ a little.
        let mut buffer = found.unwrap_or_else(|| Vec::with_capacity(len + len.min(SIZES.end) / 8));
        buffer.resize(len, 0);
        buffer
    }
}

/// A body of version 1, or the labels of one of version 2 in the same form. The series of a batch keep it while their
/// labels are not decoded.
#[derive(Debug)]
pub(crate) struct RequestBody {
    pub(crate) bytes: Vec<u8>,
    /// The mark of the request's tenant.
    pub(crate) mark: Option<String>,
    pub(crate) spare: Arc<SpareBuffers>,
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if SIZES.contains(&self.bytes.capacity()) {
            let mut spare = self.spare.0.lock();
            if spare.len() == SPARE_MAX {
                spare.remove(0);
            }
            spare.push(std::mem::take(&mut self.bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_buffers_of_a_fitting_size_are_used_again() {
        let spare = Arc::new(SpareBuffers::default());
        for len in [100_000; 20].into_iter().chain([10, SIZES.end]) {
            drop(RequestBody { bytes: vec![7; len], mark: None, spare: spare.clone() });
        }
        assert_eq!(spare.0.lock().len(), SPARE_MAX);
        assert_eq!([40_000, 90_000, 100_001].map(|len| spare.take(len)[len - 1]), [0, 7, 0]);
    }
}
