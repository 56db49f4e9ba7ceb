//! The encryption keys of the cluster, derived from its secrets.
//!
//! Secrets can be rotated at runtime: `reload` reads the secret file again. From then on the first secret encrypts and
//! all of them decrypt. To change a secret without losing a node: append the new one on all nodes, move it to the front
//! on all nodes, then remove the old one on all nodes. After each step every node must read its file again.
//!
//! Owns reading the secret file, deriving keys (HMAC-SHA-256 as an extract step, RFC 5869), the proofs of the handshake
//! and the tokens of RPCs between nodes. Never prints any of these. Without a secret the ring holds one key derived
//! from the cluster name alone. That keeps clusters apart and rejects unrelated traffic, but it protects nothing.
//! Therefore `has_secret` decides where gossip may listen.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use aws_lc_rs::aead::{CHACHA20_POLY1305, LessSafeKey, UnboundKey};
use aws_lc_rs::hmac;
use koios_model::format::{hex, unhex};

use crate::error::ClusterError;
use crate::join::cluster_id::Membership;

/// Minimum length of a secret, in characters.
pub const SECRET_CHARS_MIN: usize = 16;
/// Maximum number of secrets in one file.
pub const SECRETS_MAX: usize = 8;
/// Largest accepted difference between two clocks, in minutes.
pub const CLOCK_MINUTES_MAX: i64 = 2;

/// The keys derived from one secret.
pub(crate) struct ClusterKey {
    pub(crate) id: u32,
    pub(crate) aead: LessSafeKey,
    mac: hmac::Key,
}

/// The primary key, then the keys that are still accepted.
pub struct KeyRing {
    cluster: String,
    secret: bool,
    is_random: bool,
    keys: ArcSwap<Vec<Arc<ClusterKey>>>,
    membership: ArcSwap<Membership>,
}

/// What changed when the secret file was read again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyRotation {
    /// Another secret encrypts now.
    pub primary: bool,
    /// Number of newly accepted secrets.
    pub added: usize,
    /// Number of secrets that are no longer accepted.
    pub removed: usize,
}

impl KeyRing {
    /// The key ring of `cluster`. Without `secrets` there is no protection.
    pub fn new(cluster: &str, secrets: &[String]) -> Self {
        let none = [String::new()];
        let keys = keys(cluster, if secrets.is_empty() { &none } else { secrets });
        Self {
            cluster: cluster.to_owned(),
            secret: !secrets.is_empty(),
            is_random: false,
            keys: ArcSwap::from_pointee(keys),
            membership: ArcSwap::default(),
        }
    }

    /// A ring with a secret that only this process knows, so that nobody else can act as a node.
    pub fn random(cluster: &str) -> Self {
        let mut secret = [0; 32];
        aws_lc_rs::rand::fill(&mut secret).expect("BUG: AWS-LC aborts if it has no random numbers");
        Self { is_random: true, ..Self::new(cluster, &[hex(&secret)]) }
    }

    /// Whether it was made by `random`.
    pub fn is_random(&self) -> bool {
        self.is_random
    }

    /// Reads a secret file: one secret a line, `#` starts a comment line.
    ///
    /// # Errors
    /// `ClusterError::Secret` when it cannot be read, holds none, too many or a short one.
    pub fn from_file(cluster: &str, path: &Path) -> Result<Self, ClusterError> {
        Ok(Self::new(cluster, &read_secrets(path)?))
    }

    /// Reads the secret file again, for all users of this ring. After an error the ring is unchanged.
    ///
    /// # Errors
    /// Those of `from_file`, and when the ring was created without a secret: its listen addresses were chosen for that.
    pub fn reload(&self, path: &Path) -> Result<KeyRotation, ClusterError> {
        let secrets = read_secrets(path)?;
        if !self.secret || self.is_random {
            let detail =
                "this node was started without a cluster secret. It has to be started again to get one"
                    .to_owned();
            return Err(ClusterError::Secret { path: path.display().to_string(), detail });
        }
        let (old, new) = (self.keys.load_full(), keys(&self.cluster, &secrets));
        let missing = |a: &[Arc<ClusterKey>], b: &[Arc<ClusterKey>]| {
            a.iter().filter(|k| b.iter().all(|o| o.id != k.id)).count()
        };
        let turned = KeyRotation {
            primary: old[0].id != new[0].id,
            added: missing(&new, &old),
            removed: missing(&old, &new),
        };
        self.keys.store(Arc::new(new));
        Ok(turned)
    }

    /// Whether a real secret is set.
    pub fn has_secret(&self) -> bool {
        self.secret
    }

    /// Name of the cluster.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// This node's cluster membership, shared by all users of this ring.
    pub fn membership(&self) -> Membership {
        **self.membership.load()
    }

    /// Changes the membership. From now on gossip is exchanged only with nodes of that cluster.
    pub fn set_membership(&self, membership: Membership) {
        self.membership.store(Arc::new(membership));
    }

    /// The number that frames carry to identify the cluster: 0 without a cluster identity, `None` while nothing may be
    /// sent.
    pub(crate) fn tag(&self) -> Option<u32> {
        match self.membership() {
            Membership::Unsaid => Some(0),
            Membership::Waiting | Membership::Candidate => None,
            Membership::Alone(id) | Membership::Member(id) => Some(id.tag()),
        }
    }

    /// Whether a frame with this tag belongs to the same cluster. Frames of versions without cluster identities are
    /// always accepted.
    pub(crate) fn accepts(&self, tag: u32) -> bool {
        self.tag().is_some_and(|own| own == 0 || tag == 0 || own == tag)
    }

    /// The key that encrypts.
    pub(crate) fn primary_key(&self) -> Arc<ClusterKey> {
        self.keys.load()[0].clone()
    }

    /// Finds an accepted key by its id.
    pub(crate) fn key_by_id(&self, id: u32) -> Option<Arc<ClusterKey>> {
        self.keys.load().iter().find(|k| k.id == id).cloned()
    }

    /// Hexadecimal proof that this node knows the primary key, bound to `parts`.
    pub fn proof(&self, parts: &[&[u8]]) -> String {
        hex(hmac::sign(&self.primary_key().mac, &join(parts)).as_ref())
    }

    /// Whether `proof` was made over `parts` with any accepted key. Constant time per key.
    pub fn verify_proof(&self, parts: &[&[u8]], proof: &str) -> bool {
        let Some(tag) = Some(proof).filter(|proof| proof.len() <= 256).and_then(unhex) else { return false };
        let message = join(parts);
        self.keys.load().iter().any(|k| hmac::verify(&k.mac, &message, &tag).is_ok())
    }

    /// Token for an RPC that this node sends at `now_ms`.
    pub fn rpc_token(&self, now_ms: i64) -> String {
        let minute = now_ms.div_euclid(60_000);
        format!("{minute}.{}", self.proof(&[b"rpc", &minute.to_be_bytes()]))
    }

    /// Whether a member of the cluster made this token within the last minutes.
    pub fn verify_rpc_token(&self, token: &str, now_ms: i64) -> bool {
        let Some((minute, proof)) = token.split_once('.') else { return false };
        let Ok(minute) = minute.parse::<i64>() else { return false };
        let fresh = (now_ms.div_euclid(60_000)).abs_diff(minute) <= CLOCK_MINUTES_MAX as u64;
        fresh && self.verify_proof(&[b"rpc", &minute.to_be_bytes()], proof)
    }
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyRing({:?}, {} keys, secret: {})", self.cluster, self.keys.load().len(), self.secret)
    }
}

fn read_secrets(path: &Path) -> Result<Vec<String>, ClusterError> {
    let fail = |detail: String| ClusterError::Secret { path: path.display().to_string(), detail };
    let text = std::fs::read_to_string(path).map_err(|e| fail(e.to_string()))?;
    let secrets: Vec<String> = text
        .lines()
        .map(str::trim)
        .filter(|l| !l.is_empty() && !l.starts_with('#'))
        .map(str::to_owned)
        .collect();
    if secrets.is_empty() || secrets.len() > SECRETS_MAX {
        return Err(fail(format!("has {} secrets; 1 to {SECRETS_MAX} are allowed", secrets.len())));
    }
    if let Some(i) = secrets.iter().position(|s| s.chars().count() < SECRET_CHARS_MIN) {
        return Err(fail(format!("secret number {} is shorter than {SECRET_CHARS_MIN} characters", i + 1)));
    }
    Ok(secrets)
}

fn keys(cluster: &str, secrets: &[String]) -> Vec<Arc<ClusterKey>> {
    secrets.iter().map(|s| Arc::new(derive(cluster, s))).collect()
}

fn derive(cluster: &str, secret: &str) -> ClusterKey {
    let root = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let expand =
        |purpose: &str| hmac::sign(&root, &join(&[b"koios", cluster.as_bytes(), purpose.as_bytes()]));
    let aead_bytes = expand("gossip-aead-v1");
    let aead =
        UnboundKey::new(&CHACHA20_POLY1305, aead_bytes.as_ref()).expect("BUG: SHA-256 gives a 32-byte key");
    let id_bytes = expand("key-id-v1");
    let id = u32::from_be_bytes(id_bytes.as_ref()[..4].try_into().expect("BUG: four bytes"));
    let mac = hmac::Key::new(hmac::HMAC_SHA256, expand("proof-v1").as_ref());
    ClusterKey { id, aead: LessSafeKey::new(aead), mac }
}

fn join(parts: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    for p in parts {
        out.extend_from_slice(&(p.len() as u32).to_be_bytes());
        out.extend_from_slice(p);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_prove_membership_for_minutes_only() {
        let ours = KeyRing::new("a", &["0123456789abcdef".into()]);
        let rotated = KeyRing::new("a", &["fedcba9876543210".into(), "0123456789abcdef".into()]);
        let other_cluster = KeyRing::new("b", &["0123456789abcdef".into()]);
        let token = ours.rpc_token(1_000_000_000);
        assert!(ours.verify_rpc_token(&token, 1_000_000_000));
        assert!(rotated.verify_rpc_token(&token, 1_000_060_000));
        assert!(!ours.verify_rpc_token(&token, 1_000_000_000 + 4 * 60_000));
        assert!(!other_cluster.verify_rpc_token(&token, 1_000_000_000));
        assert!(!ours.verify_rpc_token("x.y", 0) && !ours.verify_rpc_token("", 0));
        assert!(!format!("{ours:?}").contains("0123456789abcdef"));
    }

    #[test]
    fn a_ring_turns_for_everybody_who_holds_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let (old, new) = ("0123456789abcdef", "fedcba9876543210");
        let write = |secrets: &[&str]| std::fs::write(&path, secrets.join("\n")).unwrap();
        write(&[old]);
        let ring = Arc::new(KeyRing::from_file("c", &path).unwrap());
        let held = ring.clone();
        let peer = KeyRing::new("c", &[new.to_owned()]);
        assert!(!held.verify_rpc_token(&peer.rpc_token(0), 0));
        write(&[old, new]);
        assert_eq!(ring.reload(&path).unwrap(), KeyRotation { primary: false, added: 1, removed: 0 });
        assert!(
            held.verify_rpc_token(&peer.rpc_token(0), 0) && !peer.verify_rpc_token(&held.rpc_token(0), 0)
        );
        write(&[new, old]);
        assert_eq!(ring.reload(&path).unwrap(), KeyRotation { primary: true, added: 0, removed: 0 });
        assert!(peer.verify_rpc_token(&held.rpc_token(0), 0));
        write(&["short"]);
        assert!(ring.reload(&path).is_err());
        assert!(peer.verify_rpc_token(&held.rpc_token(0), 0), "a bad file changes nothing");
        write(&[new]);
        assert_eq!(ring.reload(&path).unwrap(), KeyRotation { primary: false, added: 0, removed: 1 });
        let open = KeyRing::new("c", &[]);
        assert!(open.reload(&path).unwrap_err().to_string().contains("started again"));
    }

    #[test]
    fn secret_file_is_checked() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let read = |text: &str| {
            std::fs::write(&path, text).unwrap();
            KeyRing::from_file("c", &path)
        };
        assert!(read("# comment\n0123456789abcdef\n").unwrap().has_secret());
        assert!(read("short\n").unwrap_err().to_string().contains("at least 16 characters"));
        assert!(read("\n").is_err());
        assert!(KeyRing::from_file("c", &dir.path().join("none")).is_err());
    }
}
