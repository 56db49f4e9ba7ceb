//! The body of a scrape, in a buffer that all targets of the process take turns to use.
//!
//! A target needs a buffer only from the first byte of its page until the page is parsed. Fresh memory would cost a
//! page fault for every 4 KiB. Bound: `SPARE_MAX` unused buffers with `SPARE_BYTES_MAX` bytes in all.

use parking_lot::Mutex;

use crate::ingest::ScrapeBody;
use crate::parse::ExpositionFormat;

const SPARE_MAX: usize = 4;
const SPARE_BYTES_MAX: usize = 16 << 20;

pub(crate) static SPARE_BUFFERS: PageBuffers = PageBuffers(Mutex::new(Vec::new()));

/// Buffers that no page uses.
pub(crate) struct PageBuffers(Mutex<Vec<Vec<u8>>>);

impl PageBuffers {
    /// The buffer that was used last, because it is most likely in the processor's cache.
    pub fn take(&self) -> Vec<u8> {
        self.0.lock().pop().unwrap_or_default()
    }

    fn put(&self, buffer: Vec<u8>) {
        let mut spare = self.0.lock();
        let bytes: usize = spare.iter().chain([&buffer]).map(Vec::capacity).sum();
        if spare.len() < SPARE_MAX && bytes <= SPARE_BYTES_MAX {
            spare.push(buffer);
        }
    }
}

/// What a target has answered. Dropping it frees its buffer for another page.
#[derive(Debug)]
pub struct Page {
    /// Decompressed bytes.
    pub bytes: Vec<u8>,
    /// Format of the bytes.
    pub format: ExpositionFormat,
}

impl Page {
    /// The page as input of `ScrapeLoopState::ingest`.
    pub fn body(&self) -> ScrapeBody<'_> {
        ScrapeBody { bytes: &self.bytes, format: self.format }
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        SPARE_BUFFERS.put(std::mem::take(&mut self.bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_buffers_are_used_again_within_their_bounds() {
        let kept = |bytes: usize| {
            let spare = PageBuffers(Mutex::default());
            (0..100).for_each(|_| spare.put(Vec::with_capacity(bytes)));
            (0..100).filter(|_| spare.take().capacity() >= bytes).count()
        };
        assert_eq!([1000, 4 << 20, 17 << 20].map(kept), [SPARE_MAX, 4, 0]);
    }
}
