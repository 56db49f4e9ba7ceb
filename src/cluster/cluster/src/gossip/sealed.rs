//! Encrypts content that only nodes with the cluster's secret can read, for RPCs without encryption of their own.
//!
//! Layout: `key id 4 | nonce 12 | encrypted content | tag 16`, ChaCha20-Poly1305. The purpose, which includes the
//! request that the content answers, is authenticated too, so an old answer cannot be replayed as a new one. Pure: no
//! clock, no network.

use aws_lc_rs::aead::{Aad, Nonce};

use crate::gossip::key_ring::KeyRing;

const HEAD: usize = 4 + 12;

/// Encrypts `content` for `purpose`. `None` without a secret: the key would protect nothing.
pub fn seal(ring: &KeyRing, purpose: &str, content: &[u8]) -> Option<Vec<u8>> {
    if !ring.has_secret() {
        return None;
    }
    let key = ring.primary_key();
    let mut nonce = [0u8; 12];
    aws_lc_rs::rand::fill(&mut nonce).ok()?;
    let mut sealed = content.to_vec();
    let aad = Aad::from(bound(ring, purpose));
    key.aead.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), aad, &mut sealed).ok()?;
    Some([&key.id.to_be_bytes()[..], &nonce, &sealed].concat())
}

/// Decrypts the output of `seal` for the same purpose, with any secret of the ring.
pub fn open(ring: &KeyRing, purpose: &str, sealed: &[u8]) -> Option<Vec<u8>> {
    let (head, content) = sealed.split_at_checked(HEAD)?;
    let key = ring.key_by_id(u32::from_be_bytes(head[..4].try_into().ok()?)).filter(|key| key.is_secret)?;
    let nonce: [u8; 12] = head[4..].try_into().ok()?;
    let mut content = content.to_vec();
    let aad = Aad::from(bound(ring, purpose));
    let len = key.aead.open_in_place(Nonce::assume_unique_for_key(nonce), aad, &mut content).ok()?.len();
    content.truncate(len);
    Some(content)
}

fn bound(ring: &KeyRing, purpose: &str) -> Vec<u8> {
    format!("content\n{}\n{purpose}", ring.cluster()).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_cluster_opens_it_for_the_same_purpose() {
        let ring = |cluster: &str, secret: &str| KeyRing::new(cluster, &[secret.to_owned()]);
        let ours = ring("c", "0123456789abcdef");
        let sealed = seal(&ours, "a", b"password").unwrap();
        assert!(!sealed.windows(8).any(|w| w == b"password"));
        assert_eq!(open(&ours, "a", &sealed).unwrap(), b"password");
        assert_eq!(open(&ours, "b", &sealed), None);
        assert_eq!(open(&ring("d", "0123456789abcdef"), "a", &sealed), None);
        assert_eq!(open(&ring("c", "fedcba9876543210"), "a", &sealed), None);
        for i in 0..sealed.len() {
            let mut bad = sealed.clone();
            bad[i] ^= 1;
            assert_eq!(open(&ours, "a", &bad), None, "byte {i}");
            assert_eq!(open(&ours, "a", &sealed[..i]), None);
        }
        assert_eq!(seal(&KeyRing::new("c", &[]), "a", b"password"), None);
    }
}
