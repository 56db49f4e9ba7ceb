//! The cluster membership of this node, on disk and in the key ring that encrypts and decrypts messages.
//!
//! A node without seeds creates its cluster at once. A node that was started with an older version gets the
//! cluster ID that all clusters of older versions share. Each change is written to disk before it takes
//! effect.

use std::sync::Arc;

use koios_cluster::join::peer_book::PeerBook;
use koios_cluster::{ClusterId, KeyRing, Membership, MembershipFile};
use koios_model::Clock;

use crate::identity::Identity;
use crate::settings::Settings;

/// See the module documentation.
pub struct LocalMembership {
    ring: Arc<KeyRing>,
    file: MembershipFile,
    /// Whether the cluster ID is a guess, because an older version ran here. Information from peers then has
    /// priority.
    pub is_guessed: bool,
}

impl LocalMembership {
    /// Reads the membership from disk, or creates the initial one.
    ///
    /// # Errors
    /// If the file cannot be read or written.
    pub fn open(settings: &Settings, me: &Identity, clock: &dyn Clock) -> Result<Self, String> {
        let state_dir = settings.args.storage_path.join("cluster");
        let (ring, file) = (settings.ring.clone(), MembershipFile::new(&state_dir));
        let kept = file.read().map_err(|e| e.to_string())?;
        let is_guessed = kept.is_none() && me.generation.restarted;
        let it = Self { ring, file, is_guessed };
        // With a complete list of static peers, no cluster ID is needed to distinguish clusters.
        if settings.join.is_empty() && !settings.peers.is_empty() {
            return Ok(it);
        }
        let older = ClusterId::of_older_versions(it.ring.cluster());
        let membership = match kept {
            Some(kept) if kept.cluster().is_some() => kept,
            None if is_guessed && PeerBook::open(&state_dir).seeds().is_empty() => Membership::Alone(older),
            None if is_guessed => Membership::Member(older),
            _ if settings.join.is_empty() => {
                Membership::Alone(ClusterId::found(clock.now_ms(), &[]).map_err(|e| e.to_string())?)
            }
            _ => Membership::Waiting,
        };
        it.file.write(membership).map_err(|e| e.to_string())?;
        it.ring.set_membership(membership);
        Ok(it)
    }

    /// The current membership.
    pub fn get(&self) -> Membership {
        self.ring.membership()
    }

    /// Changes the membership. If it cannot be saved, the node continues and searches for its cluster again
    /// after a restart.
    pub fn set(&self, membership: Membership) {
        if membership == self.get() {
            return;
        }
        if let Err(e) = self.file.write(membership) {
            tracing::warn!(err = %e, "could not save the cluster membership of this node");
        }
        self.ring.set_membership(membership);
    }

    /// Path of the file, for error messages.
    pub fn file(&self) -> String {
        self.file.path().display().to_string()
    }
}
