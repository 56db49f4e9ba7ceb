//! The cluster membership of this node, on disk and in the key ring that encrypts and decrypts messages.
//!
//! A node without seeds creates its cluster at once. A node that has run before and has no cluster ID has had static peers only,
//! or the operator has deleted the file. It takes the ID of its peers, or else the one that follows from the name of the cluster.
//! Each change is written to disk before it takes effect.

use std::path::Path;
use std::sync::Arc;

use koios_model::Clock;

use super::Contacts;
use super::identity::Generation;
use super::peer_book::PeerBook;
use crate::{ClusterError, ClusterId, KeyRing, Membership, MembershipFile};

/// The cluster that this node belongs to.
pub struct LocalMembership {
    pub(super) ring: Arc<KeyRing>,
    file: MembershipFile,
    /// Whether the cluster ID is a guess, because the node has run without one. That of a peer then has priority.
    pub is_guessed: bool,
}

impl LocalMembership {
    /// Reads the membership from disk, or creates the initial one.
    ///
    /// # Errors
    /// If the file cannot be read or written.
    pub fn open(
        state_dir: &Path,
        ring: Arc<KeyRing>,
        contacts: &Contacts,
        generation: Generation,
        clock: &dyn Clock,
    ) -> Result<Self, ClusterError> {
        let file = MembershipFile::new(state_dir);
        let kept = file.read()?;
        let is_guessed = kept.is_none() && generation.restarted;
        let local = Self { ring, file, is_guessed };
        // With a complete list of static peers, no cluster ID is needed to distinguish clusters.
        if contacts.are_only_static() {
            return Ok(local);
        }
        let named = ClusterId::of_name(local.ring.cluster());
        let membership = match kept {
            Some(kept) if kept.cluster().is_some() => kept,
            None if is_guessed && PeerBook::open(state_dir).seeds().is_empty() => Membership::Alone(named),
            None if is_guessed => Membership::Member(named),
            _ if contacts.seeds.is_empty() => Membership::Alone(ClusterId::found(clock.now_ms(), &[])?),
            _ => Membership::Waiting,
        };
        local.file.write(membership)?;
        local.ring.set_membership(membership);
        Ok(local)
    }

    /// The current membership.
    pub(super) fn get(&self) -> Membership {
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
    pub(super) fn file(&self) -> String {
        self.file.path().display().to_string()
    }
}
