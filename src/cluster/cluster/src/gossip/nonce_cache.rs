//! Nonces of frames that were already received, as protection against replays. Pure.
//!
//! A recorded frame could be sent again for as long as its minute is accepted. Each copy would cost the gossip engine a
//! message, and a reply to the claimed sender. So the nonces of decrypted frames are remembered for as long as their
//! frames would be accepted. Senders without the secret cannot fill the cache: only nonces of decrypted frames enter
//! it. Bound: two generations of `NONCES_MAX`. When one is full, the older one is forgotten early. A frame replayed
//! after that is harmless, because the merges of gossip are monotone.

use std::collections::HashSet;

use crate::gossip::key_ring::CLOCK_MINUTES_MAX;

/// Length of a nonce, in bytes.
pub const NONCE_BYTES: usize = 12;
/// Maximum number of nonces in one generation.
pub const NONCES_MAX: usize = 65_536;
/// A frame is accepted during its own minute and for that many minutes before and after it. A generation lasts as long.
const GENERATION_NS: u64 = (2 * CLOCK_MINUTES_MAX as u64 + 1) * 60_000_000_000;

/// Nonces of recently decrypted frames.
#[derive(Default)]
pub struct NonceCache {
    young: HashSet<[u8; NONCE_BYTES]>,
    old: HashSet<[u8; NONCE_BYTES]>,
    since_ns: u64,
}

impl NonceCache {
    /// Whether a frame with this nonce was already decrypted.
    pub fn contains(&self, nonce: &[u8; NONCE_BYTES]) -> bool {
        self.young.contains(nonce) || self.old.contains(nonce)
    }

    /// Adds the nonce of a frame decrypted at monotonic `now_ns`.
    pub fn insert(&mut self, nonce: [u8; NONCE_BYTES], now_ns: u64) {
        let is_over = now_ns.saturating_sub(self.since_ns) > GENERATION_NS;
        if is_over || self.young.len() >= NONCES_MAX {
            self.old = std::mem::take(&mut self.young);
            self.since_ns = now_ns;
        }
        self.young.insert(nonce);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nonce(n: u64) -> [u8; NONCE_BYTES] {
        let mut out = [0; NONCE_BYTES];
        out[..8].copy_from_slice(&n.to_be_bytes());
        out
    }

    #[test]
    fn remembers_as_long_as_frames_are_accepted_and_stays_small() {
        let mut seen = NonceCache::default();
        assert!(!seen.contains(&nonce(1)));
        seen.insert(nonce(1), 0);
        seen.insert(nonce(2), GENERATION_NS);
        seen.insert(nonce(3), GENERATION_NS + 1);
        assert!(seen.contains(&nonce(1)) && seen.contains(&nonce(2)) && seen.contains(&nonce(3)));
        seen.insert(nonce(4), 2 * GENERATION_NS + 2);
        assert!(
            !seen.contains(&nonce(1))
                && !seen.contains(&nonce(2))
                && seen.contains(&nonce(3))
                && seen.contains(&nonce(4))
        );
        for n in 10..10 + 3 * NONCES_MAX as u64 {
            seen.insert(nonce(n), 2 * GENERATION_NS + 3);
            assert!(seen.young.len() + seen.old.len() <= 2 * NONCES_MAX);
        }
    }
}
