//! The encrypted frames that carry gossip between nodes.
//!
//! One chitchat message is split into frames of at most 1,200 bytes, so that no network path fragments them. Each frame
//! is encrypted separately with ChaCha20-Poly1305. Layout, big-endian:
//!
//! ```text
//! "KGS1" | key id 4 | unix minute 4 | nonce 12 | sealed( cluster 4 | message id 4 | part 2 | parts 2 | payload ) | tag 16
//! ```
//!
//! `cluster` identifies the cluster among those with the same name (`cluster_id`); nodes with static peers only
//! send 0. The first 12 bytes and the cluster's name are authenticated too. A frame is dropped when its minute is more
//! than two away, and when it was received before (`nonce_cache`). Pure: no socket, no clock.
//!
//! Bounds: 64 parts per message, 256 incomplete messages, 2 s each.

use std::collections::HashMap;
use std::net::SocketAddr;

use aws_lc_rs::aead::{Aad, Nonce};

use crate::gossip::key_ring::{CLOCK_MINUTES_MAX, KeyRing};
use crate::gossip::nonce_cache::{NONCE_BYTES, NonceCache};

/// Largest datagram sent, in bytes.
pub const FRAME_BYTES_MAX: usize = 1200;
/// Maximum number of parts of a message; 64 × 1,148 bytes hold the largest chitchat message.
pub const PARTS_MAX: u16 = 64;
/// Maximum number of incomplete messages.
pub const PENDING_MAX: usize = 256;
/// How long a message may stay incomplete, nanoseconds.
pub const PENDING_NS_MAX: u64 = 2_000_000_000;

const MAGIC: &[u8; 4] = b"KGS1";
const HEAD: usize = 4 + 4 + 4 + 12;
const INNER: usize = 8 + 2 + 2;
const TAG: usize = 16;
const PAYLOAD_MAX: usize = FRAME_BYTES_MAX - HEAD - INNER - TAG;

/// Why a datagram was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameRejected {
    /// Not a Koios gossip frame.
    NotAFrame,
    /// Encrypted with a key that this node does not accept.
    UnknownKey,
    /// Too old, or the sender's clock differs too much.
    Stale,
    /// Decryption failed.
    BadSeal,
    /// Received before.
    Replayed,
    /// The part numbers are invalid, or there are too many incomplete messages.
    BadParts,
    /// From another cluster with the same name and secret, or this node has no cluster yet.
    OtherCluster,
}

/// Splits and encrypts `message`; `None` when it needs too many parts or the node has no cluster yet.
pub fn seal(ring: &KeyRing, message: &[u8], message_id: u64, now_ms: i64) -> Option<Vec<Vec<u8>>> {
    let parts = message.len().div_ceil(PAYLOAD_MAX).max(1);
    if parts > usize::from(PARTS_MAX) {
        return None;
    }
    let message_id = (u64::from(ring.tag()?) << 32) | (message_id & u64::from(u32::MAX));
    let key = ring.primary_key();
    let minute = u32::try_from(now_ms.div_euclid(60_000)).unwrap_or(0);
    let (mut frames, mut aad) = (Vec::with_capacity(parts), Vec::new());
    for part in 0..parts {
        let payload = &message[part * PAYLOAD_MAX..message.len().min((part + 1) * PAYLOAD_MAX)];
        let mut frame = Vec::with_capacity(HEAD + INNER + payload.len() + TAG);
        frame.extend_from_slice(MAGIC);
        frame.extend_from_slice(&key.id.to_be_bytes());
        frame.extend_from_slice(&minute.to_be_bytes());
        let mut nonce = [0u8; 12];
        aws_lc_rs::rand::fill(&mut nonce).ok()?;
        frame.extend_from_slice(&nonce);
        write_aad(&mut aad, &frame[..12], ring.cluster());
        let mut inner = Vec::with_capacity(INNER + payload.len() + TAG);
        inner.extend_from_slice(&message_id.to_be_bytes());
        inner.extend_from_slice(&(part as u16).to_be_bytes());
        inner.extend_from_slice(&(parts as u16).to_be_bytes());
        inner.extend_from_slice(payload);
        key.aead
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(&*aad), &mut inner)
            .ok()?;
        frame.extend_from_slice(&inner);
        frames.push(frame);
    }
    Some(frames)
}

fn write_aad(aad: &mut Vec<u8>, head: &[u8], cluster: &str) {
    aad.clear();
    aad.extend_from_slice(head);
    aad.extend_from_slice(cluster.as_bytes());
}

struct PendingMessage {
    since_ns: u64,
    parts: Vec<Option<Vec<u8>>>,
    missing: usize,
}

/// Decrypts frames and reassembles messages.
#[derive(Default)]
pub struct FrameReassembler {
    pending: HashMap<(SocketAddr, u64), PendingMessage>,
    seen: NonceCache,
    /// Buffer for decrypted content and authenticated data. All frames share it, so a dropped frame allocates no
    /// memory.
    opened: Vec<u8>,
    aad: Vec<u8>,
}

impl FrameReassembler {
    /// Takes one datagram and returns the message if it is complete now.
    ///
    /// # Errors
    /// `FrameRejected` says why the datagram was dropped; its content is not used.
    pub fn accept(
        &mut self,
        ring: &KeyRing,
        from: SocketAddr,
        datagram: &[u8],
        now_ms: i64,
        mono_ns: u64,
    ) -> Result<Option<Vec<u8>>, FrameRejected> {
        let nonce: Option<[u8; NONCE_BYTES]> = datagram.get(12..HEAD).and_then(|n| n.try_into().ok());
        let nonce = nonce.ok_or(FrameRejected::NotAFrame)?;
        if self.seen.contains(&nonce) {
            return Err(FrameRejected::Replayed);
        }
        let len = open_frame(ring, datagram, now_ms, &mut self.aad, &mut self.opened)?;
        let inner = &self.opened[..len];
        self.seen.insert(nonce, mono_ns);
        let message_id = u64::from_be_bytes(inner[..8].try_into().map_err(|_| FrameRejected::BadParts)?);
        if !ring.accepts((message_id >> 32) as u32) {
            return Err(FrameRejected::OtherCluster);
        }
        let part = u16::from_be_bytes([inner[8], inner[9]]);
        let parts = u16::from_be_bytes([inner[10], inner[11]]);
        let payload = &inner[INNER..];
        if parts == 0 || parts > PARTS_MAX || part >= parts {
            return Err(FrameRejected::BadParts);
        }
        if parts == 1 {
            return Ok(Some(payload.to_vec()));
        }
        self.pending.retain(|_, p| mono_ns.saturating_sub(p.since_ns) < PENDING_NS_MAX);
        let key = (from, message_id);
        if !self.pending.contains_key(&key) && self.pending.len() >= PENDING_MAX {
            return Err(FrameRejected::BadParts);
        }
        let entry = self.pending.entry(key).or_insert_with(|| PendingMessage {
            since_ns: mono_ns,
            parts: vec![None; usize::from(parts)],
            missing: usize::from(parts),
        });
        if entry.parts.len() != usize::from(parts) {
            return Err(FrameRejected::BadParts);
        }
        let slot = &mut entry.parts[usize::from(part)];
        if slot.is_none() {
            *slot = Some(payload.to_vec());
            entry.missing -= 1;
        }
        if entry.missing > 0 {
            return Ok(None);
        }
        Ok(self.pending.remove(&key).map(|p| p.parts.into_iter().flatten().flatten().collect()))
    }
}

/// Decrypts a frame into `opened` and returns the length of its content. The cheapest checks come first.
fn open_frame(
    ring: &KeyRing,
    datagram: &[u8],
    now_ms: i64,
    aad: &mut Vec<u8>,
    opened: &mut Vec<u8>,
) -> Result<usize, FrameRejected> {
    if datagram.len() < HEAD + INNER + TAG || datagram.len() > FRAME_BYTES_MAX || &datagram[..4] != MAGIC {
        return Err(FrameRejected::NotAFrame);
    }
    let word =
        |at: usize| u32::from_be_bytes([datagram[at], datagram[at + 1], datagram[at + 2], datagram[at + 3]]);
    let minute = i64::from(word(8));
    if now_ms.div_euclid(60_000).abs_diff(minute) > CLOCK_MINUTES_MAX as u64 {
        return Err(FrameRejected::Stale);
    }
    let key = ring.key_by_id(word(4)).ok_or(FrameRejected::UnknownKey)?;
    let nonce: [u8; 12] = datagram[12..24].try_into().map_err(|_| FrameRejected::NotAFrame)?;
    opened.clear();
    opened.extend_from_slice(&datagram[HEAD..]);
    write_aad(aad, &datagram[..12], ring.cluster());
    let content = key
        .aead
        .open_in_place(Nonce::assume_unique_for_key(nonce), Aad::from(&*aad), opened)
        .map_err(|_| FrameRejected::BadSeal)?;
    Ok(content.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::join::cluster_id::{ClusterId, Membership};
    use proptest::prelude::*;

    const NOW: i64 = 1_700_000_000_000;

    fn ring(secret: &str) -> KeyRing {
        KeyRing::new("test", &[secret.to_owned()])
    }

    fn from() -> SocketAddr {
        ([127, 0, 0, 1], 9).into()
    }

    #[test]
    fn frames_fit_and_reassemble_in_any_order() {
        let ring = ring("0123456789abcdef");
        let message: Vec<u8> = (0..65_000u32).map(|i| i as u8).collect();
        let mut frames = seal(&ring, &message, 7, NOW).unwrap();
        assert!(frames.iter().all(|f| f.len() <= FRAME_BYTES_MAX));
        frames.reverse();
        let mut r = FrameReassembler::default();
        let (last, first) = frames.split_last().unwrap();
        for f in first {
            assert_eq!(r.accept(&ring, from(), f, NOW, 0), Ok(None));
            assert_eq!(
                r.accept(&ring, from(), f, NOW, 0),
                Err(FrameRejected::Replayed),
                "a copy changes nothing"
            );
        }
        assert_eq!(r.accept(&ring, from(), last, NOW, 0), Ok(Some(message)));
        assert!(r.pending.is_empty());
    }

    #[test]
    fn foreign_forged_and_old_frames_are_dropped() {
        let ours = ring("0123456789abcdef");
        let frame = seal(&ours, b"hello", 1, NOW).unwrap().remove(0);
        let mut r = FrameReassembler::default();
        assert_eq!(
            r.accept(&ring("another secret 16"), from(), &frame, NOW, 0),
            Err(FrameRejected::UnknownKey)
        );
        assert_eq!(r.accept(&ours, from(), &frame, NOW + 10 * 60_000, 0), Err(FrameRejected::Stale));
        assert_eq!(r.accept(&ours, from(), b"junk", NOW, 0), Err(FrameRejected::NotAFrame));
        for i in 12..frame.len() {
            let mut bad = frame.clone();
            bad[i] ^= 1;
            assert_eq!(r.accept(&ours, from(), &bad, NOW, 0), Err(FrameRejected::BadSeal), "byte {i}");
        }
    }

    #[test]
    fn clusters_of_one_name_hear_nothing_of_each_other() {
        let rings: Vec<KeyRing> = (0..4).map(|_| ring("0123456789abcdef")).collect();
        let id = |now_ms| ClusterId::found(now_ms, &[]).unwrap();
        rings[0].set_membership(Membership::Alone(id(1)));
        rings[1].set_membership(Membership::Member(id(2)));
        rings[2].set_membership(Membership::Candidate);
        let heard = |from: &KeyRing, to: &KeyRing| {
            let frame = seal(from, b"hello", 1, NOW)?.remove(0);
            Some(FrameReassembler::default().accept(to, self::from(), &frame, NOW, 0).map(|_| ()))
        };
        assert_eq!(heard(&rings[0], &rings[0]), Some(Ok(())));
        assert_eq!(heard(&rings[0], &rings[1]), Some(Err(FrameRejected::OtherCluster)));
        assert_eq!(heard(&rings[0], &rings[2]), Some(Err(FrameRejected::OtherCluster)), "it has none yet");
        assert_eq!(heard(&rings[2], &rings[0]), None);
        assert_eq!(heard(&rings[3], &rings[0]), Some(Ok(())), "a node with static peers has no identity");
        assert_eq!(heard(&rings[1], &rings[3]), Some(Ok(())));
    }

    #[test]
    fn reassembly_is_bounded_and_forgets() {
        let ring = ring("0123456789abcdef");
        let big = vec![1u8; 3000];
        let mut r = FrameReassembler::default();
        for id in 0..PENDING_MAX as u64 {
            let f = seal(&ring, &big, id, NOW).unwrap();
            assert_eq!(r.accept(&ring, from(), &f[0], NOW, 0), Ok(None));
        }
        let f = seal(&ring, &big, 9999, NOW).unwrap();
        assert_eq!(r.accept(&ring, from(), &f[0], NOW, 0), Err(FrameRejected::BadParts));
        let f = seal(&ring, &big, 9999, NOW).unwrap();
        assert_eq!(r.accept(&ring, from(), &f[0], NOW, PENDING_NS_MAX), Ok(None));
        assert_eq!(r.pending.len(), 1);
    }

    proptest! {
        #[test]
        fn junk_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..1300)) {
            let ring = ring("0123456789abcdef");
            let mut with_magic = MAGIC.to_vec();
            with_magic.extend_from_slice(&bytes);
            let mut r = FrameReassembler::default();
            prop_assert!(r.accept(&ring, from(), &bytes, NOW, 0).is_err());
            prop_assert!(r.accept(&ring, from(), &with_magic, NOW, 0).is_err());
        }
    }
}
