//! The encryption keys of the cluster, derived from its secrets.
//!
//! Secrets can be rotated at runtime: `reload` reads the secret file again. From then on the first secret encrypts and
//! all of them decrypt. To change a secret without losing a node: append the new one on all nodes, move it to the front
//! on all nodes, then remove the old one on all nodes. After each step every node must read its file again.
//!
//! Owns reading the secret file, deriving keys (HMAC-SHA-256 as an extract step, RFC 5869), the proofs of the handshake
//! and the tokens of RPCs between nodes. Never prints any of these. Without a secret the ring holds one key derived
//! from the cluster name alone. That keeps clusters apart and rejects unrelated traffic, but it protects nothing.
//! Therefore `admits` then goes by the address of a peer.
//!
//! A node that gets a secret while its peers run without it keeps the *former key* for a while. It sends with that key
//! until all peers have the secret, and accepts it until all send with the secret.

use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use aws_lc_rs::aead::{CHACHA20_POLY1305, LessSafeKey, UnboundKey};
use aws_lc_rs::hmac;
use koios_model::format::{hex, unhex};

use crate::error::ClusterError;
use crate::join::cluster_id::Membership;
use crate::join::own_addresses::{ThisMachine, is_private};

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
    tls_seed: [u8; 32],
    pub(crate) is_secret: bool,
}

/// A key that peers may still use, although this node has a secret.
#[derive(Clone)]
pub struct FormerKey(Arc<ClusterKey>);

#[derive(Clone)]
struct Keys {
    /// Those of the file, or the key of the cluster name. Not empty.
    own: Vec<Arc<ClusterKey>>,
    former: Option<FormerKey>,
    sends_with_former: bool,
    /// The machines of the peers that used `former` when this node started.
    former_peers: Vec<IpAddr>,
}

impl Keys {
    fn primary(&self) -> &Arc<ClusterKey> {
        self.former.as_ref().filter(|_| self.sends_with_former).map_or(&self.own[0], |former| &former.0)
    }

    fn accepted(&self) -> impl Iterator<Item = &Arc<ClusterKey>> {
        self.own.iter().chain(self.former.iter().map(|former| &former.0))
    }
}

/// The key that encrypts, and the keys that are accepted.
pub struct KeyRing {
    cluster: String,
    is_random: bool,
    is_insecure: bool,
    keys: ArcSwap<Keys>,
    /// The first line of a secret file that begins with a byte order mark, with that mark.
    marked_line: Option<String>,
    machine: ThisMachine,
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
        let own = keys(cluster, if secrets.is_empty() { &none } else { secrets });
        let keys = Keys { own, former: None, sends_with_former: false, former_peers: Vec::new() };
        Self {
            cluster: cluster.to_owned(),
            is_random: false,
            is_insecure: false,
            keys: ArcSwap::from_pointee(keys),
            marked_line: None,
            machine: ThisMachine::default(),
            membership: ArcSwap::default(),
        }
    }

    /// With `--cluster.insecure`, other machines of a private network need no secret if this node needs none.
    #[must_use]
    pub fn with_insecure(self, is_insecure: bool) -> Self {
        Self { is_insecure, ..self }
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
        let text = std::fs::read_to_string(path).unwrap_or_default();
        let marked_line = text.lines().next().filter(|line| line.starts_with('\u{feff}'));
        let marked_line = marked_line.map(|line| line.trim().to_owned());
        Ok(Self { marked_line, ..Self::new(cluster, &read_secrets(path)?) })
    }

    /// Reads the secret file again, for all users of this ring. After an error the ring is unchanged.
    ///
    /// # Errors
    /// Those of `from_file`, and when the ring was created without a secret: its listen addresses were chosen for that.
    pub fn reload(&self, path: &Path) -> Result<KeyRotation, ClusterError> {
        let secrets = read_secrets(path)?;
        if !self.knows_secret() || self.is_random {
            let detail =
                "this node was started without a cluster secret. It has to be started again to get one"
                    .to_owned();
            return Err(ClusterError::Secret { path: path.display().to_string(), detail });
        }
        let (old, new) = (self.keys.load().own.clone(), keys(&self.cluster, &secrets));
        let missing = |a: &[Arc<ClusterKey>], b: &[Arc<ClusterKey>]| {
            a.iter().filter(|k| b.iter().all(|o| o.id != k.id)).count()
        };
        let turned = KeyRotation {
            primary: old[0].id != new[0].id,
            added: missing(&new, &old),
            removed: missing(&old, &new),
        };
        self.keys.rcu(|keys| Keys { own: new.clone(), ..Keys::clone(keys) });
        Ok(turned)
    }

    /// Whether what this node sends is protected by a secret.
    pub fn has_secret(&self) -> bool {
        self.keys.load().primary().is_secret
    }

    /// Whether this node has a secret, even if it still sends with the former key.
    pub fn knows_secret(&self) -> bool {
        self.keys.load().own[0].is_secret
    }

    /// Whether all who hold an accepted key have a secret.
    pub fn requires_secret(&self) -> bool {
        self.keys.load().accepted().all(|key| key.is_secret)
    }

    /// Whether any machine of a private network can act as a node.
    pub fn is_open(&self) -> bool {
        self.is_insecure && !self.requires_secret()
    }

    /// Whether a holder of an accepted key at this address counts as a node.
    pub fn admits(&self, ip: IpAddr) -> bool {
        self.requires_secret()
            || (self.is_insecure && is_private(ip))
            || self.keys.load().former_peers.contains(&ip.to_canonical())
            || self.machine.has(ip)
    }

    /// Whether this machine has the address.
    pub fn is_this_machine(&self, ip: IpAddr) -> bool {
        self.machine.has(ip)
    }

    /// The keys that peers may use which were started before this node got its secret: none at all, or the first line of
    /// the file with its byte order mark, which the previous release sends with.
    pub fn possible_former_keys(&self) -> Vec<FormerKey> {
        let secrets = self.marked_line.iter().map(String::as_str).chain([""]);
        let secrets = secrets.filter(|_| self.knows_secret() && !self.is_random);
        secrets.map(|secret| FormerKey(Arc::new(derive(&self.cluster, secret)))).collect()
    }

    /// Sends with `key` from now on, and admits `peers` with it.
    pub fn use_former_key(&self, key: &FormerKey, peers: &[IpAddr]) {
        let former_peers = Vec::from_iter(peers.iter().map(IpAddr::to_canonical));
        self.keys.rcu(|keys| Keys {
            own: keys.own.clone(),
            former: Some(key.clone()),
            sends_with_former: true,
            former_peers: former_peers.clone(),
        });
    }

    /// Sends with the secret from now on. The former key is still accepted.
    pub fn send_with_secret(&self) {
        self.keys.rcu(|keys| Keys { sends_with_former: false, ..Keys::clone(keys) });
    }

    /// Neither sends with the former key nor accepts it from now on.
    pub fn drop_former_key(&self) {
        self.keys.rcu(|keys| Keys { former: None, sends_with_former: false, ..Keys::clone(keys) });
    }

    /// Whether the former key is still accepted.
    pub fn has_former_key(&self) -> bool {
        self.keys.load().former.is_some()
    }

    /// Whether the former key is still used for sending.
    pub fn sends_with_former_key(&self) -> bool {
        self.keys.load().sends_with_former
    }

    /// The seeds of the keys for TLS between nodes: one for each secret, in their order.
    pub fn tls_seeds(&self) -> Vec<[u8; 32]> {
        self.keys.load().own.iter().filter(|key| key.is_secret).map(|key| key.tls_seed).collect()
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

    /// Whether a frame with this tag belongs to the same cluster. Frames of nodes without a cluster identity are
    /// always accepted.
    pub(crate) fn accepts(&self, tag: u32) -> bool {
        self.tag().is_some_and(|own| own == 0 || tag == 0 || own == tag)
    }

    /// The key that encrypts.
    pub(crate) fn primary_key(&self) -> Arc<ClusterKey> {
        self.keys.load().primary().clone()
    }

    /// Finds an accepted key by its id.
    pub(crate) fn key_by_id(&self, id: u32) -> Option<Arc<ClusterKey>> {
        self.keys.load().accepted().find(|k| k.id == id).cloned()
    }

    /// Hexadecimal proof that this node knows the primary key, bound to `parts`.
    pub fn proof(&self, parts: &[&[u8]]) -> String {
        hex(hmac::sign(&self.primary_key().mac, &join(parts)).as_ref())
    }

    /// Whether `proof` was made over `parts` with any accepted key. Constant time per key.
    pub fn verify_proof(&self, parts: &[&[u8]], proof: &str) -> bool {
        let Some(tag) = Some(proof).filter(|proof| proof.len() <= 256).and_then(unhex) else { return false };
        let message = join(parts);
        self.keys.load().accepted().any(|k| hmac::verify(&k.mac, &message, &tag).is_ok())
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
        let keys = self.keys.load().own.len();
        write!(f, "KeyRing({:?}, {keys} keys, secret: {})", self.cluster, self.has_secret())
    }
}

fn read_secrets(path: &Path) -> Result<Vec<String>, ClusterError> {
    let fail = |detail: String| ClusterError::Secret { path: path.display().to_string(), detail };
    let text = koios_model::read_text(path).map_err(|e| fail(e.to_string()))?;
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
    let tls_seed = expand("tls-v1").as_ref().try_into().expect("BUG: SHA-256 gives 32 bytes");
    ClusterKey { id, aead: LessSafeKey::new(aead), mac, tls_seed, is_secret: !secret.is_empty() }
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

    #[test]
    fn without_a_secret_the_address_decides() {
        let admits = |ring: &KeyRing| {
            ["127.0.0.9", "::ffff:127.0.0.1", "192.0.2.77", "8.8.8.8"]
                .map(|ip| ring.admits(ip.parse().unwrap()))
        };
        assert_eq!(admits(&KeyRing::new("c", &[])), [true, true, false, false]);
        assert_eq!(admits(&KeyRing::new("c", &[]).with_insecure(true)), [true, true, true, false]);
        assert_eq!(admits(&KeyRing::random("c")), [true; 4]);
    }

    #[test]
    fn a_former_key_is_sent_then_accepted_then_refused() {
        let secret = ["0123456789abcdef".to_owned()];
        let (old, new, ring) =
            (KeyRing::new("c", &[]), KeyRing::new("c", &secret), KeyRing::new("c", &secret));
        let hears = |a: &KeyRing, b: &KeyRing| a.verify_rpc_token(&b.rpc_token(0), 0);
        let state = || [hears(&old, &ring), hears(&new, &ring), hears(&ring, &old), hears(&ring, &new)];
        let [peer, stranger]: [IpAddr; 2] = ["192.0.2.77", "192.0.2.78"].map(|ip| ip.parse().unwrap());
        ring.use_former_key(&ring.possible_former_keys()[0], &[peer]);
        assert_eq!(state(), [true, false, true, true]);
        assert!(ring.admits(peer) && !ring.admits(stranger) && !ring.has_secret());
        ring.send_with_secret();
        assert_eq!(state(), [false, true, true, true]);
        assert!(!ring.admits(stranger));
        ring.drop_former_key();
        assert_eq!(state(), [false, true, false, true]);
        assert!(ring.admits(stranger) && old.possible_former_keys().is_empty());
    }

    #[test]
    fn a_secret_file_means_the_same_however_it_was_saved() {
        let dir = tempfile::tempdir().unwrap();
        let of = |bytes: &[u8]| {
            std::fs::write(dir.path().join("secret"), bytes).unwrap();
            KeyRing::from_file("c", &dir.path().join("secret")).unwrap()
        };
        let text = "\u{feff}# The secret of the cluster\r\n0123456789abcdef\r\n";
        let utf16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        for bytes in [text.as_bytes(), &utf16, "\u{feff}0123456789abcdef".as_bytes()] {
            assert_eq!(of(bytes).tls_seeds(), of(b"0123456789abcdef\n").tls_seeds());
        }
        let (ring, earlier) =
            (of(text.as_bytes()), KeyRing::new("c", &[text.lines().next().unwrap().into()]));
        assert!(!ring.verify_rpc_token(&earlier.rpc_token(0), 0));
        ring.use_former_key(&ring.possible_former_keys()[0], &[]);
        assert!(earlier.verify_rpc_token(&ring.rpc_token(0), 0));
    }
}
