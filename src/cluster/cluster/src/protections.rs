//! The protections that a node must have, because its disk, its cluster or its bucket has had them.
//!
//! The set only grows, except by `--cluster.end-protection`. It is kept in the file `cluster/protections`, in the gossip
//! record of the node, and in the record of its cluster in a shared bucket.

use std::fmt;
use std::ops::{BitAnd, BitOr, Sub};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

use parking_lot::Mutex;

use crate::join::identity::{replace_file, state_error};
use crate::{ClusterError, ParseError};

/// A set of protections. Its text is their names, separated by commas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Protections(u8);

/// Each with its name for users and files, and its letter in gossip.
const NAMES: [(Protections, &str, char); 6] = [
    (Protections::LOGINS, "logins", 'L'),
    (Protections::CLIENT_CERTIFICATES, "client-certificates", 'V'),
    (Protections::GRPC_LOGINS, "grpc-logins", 'G'),
    (Protections::POLICY, "policy", 'R'),
    (Protections::TENANTS, "tenants", 'T'),
    (Protections::NODE_CERTIFICATES, "node-certificates", 'C'),
];

impl Protections {
    /// HTTP has passwords, client certificates or an access policy.
    pub const LOGINS: Self = Self(1);
    /// Every client of HTTP needs a certificate.
    pub const CLIENT_CERTIFICATES: Self = Self(2);
    /// gRPC has passwords, client certificates or an access policy.
    pub const GRPC_LOGINS: Self = Self(4);
    /// There is an access policy.
    pub const POLICY: Self = Self(8);
    /// Tenants are kept apart.
    pub const TENANTS: Self = Self(16);
    /// Peers need a certificate beside the cluster secret.
    pub const NODE_CERTIFICATES: Self = Self(32);

    /// This set if `condition` holds, and otherwise the empty one.
    #[must_use]
    pub fn when(self, condition: bool) -> Self {
        if condition { self } else { Self::default() }
    }

    /// Whether it has any of `others`.
    pub fn has(self, others: Self) -> bool {
        !(self & others).is_empty()
    }

    /// Whether it has none.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Reads stored text, in which a later version may have further names.
    pub fn from_stored(text: &str) -> Self {
        text.split(',').filter_map(|name| name.parse().ok()).collect()
    }

    pub(crate) fn letters(self) -> impl Iterator<Item = char> {
        NAMES.into_iter().filter(move |(one, ..)| self.has(*one)).map(|(.., letter)| letter)
    }

    pub(crate) fn from_letters(text: &str) -> Self {
        NAMES.into_iter().map(|(one, _, letter)| one.when(text.contains(letter))).collect()
    }
}

impl BitOr for Protections {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitAnd for Protections {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl Sub for Protections {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

impl FromIterator<Self> for Protections {
    fn from_iter<I: IntoIterator<Item = Self>>(all: I) -> Self {
        all.into_iter().fold(Self::default(), Self::bitor)
    }
}

impl fmt::Display for Protections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = NAMES.iter().filter(|(one, ..)| self.has(*one)).map(|(_, name, _)| *name);
        f.write_str(&Vec::from_iter(names).join(","))
    }
}

impl FromStr for Protections {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let of_name = |name: &str| match NAMES.iter().find(|known| known.1 == name) {
            Some((one, ..)) => Ok(*one),
            None => Err(ParseError::Protection(name.to_owned(), NAMES.iter().map(|known| known.0).collect())),
        };
        text.split(',').map(str::trim).filter(|name| !name.is_empty()).map(of_name).collect()
    }
}

/// The protections that this node must have.
pub struct RequiredProtections {
    required: AtomicU8,
    /// Those that the operator has ended on this node.
    pub ended: Protections,
    /// The file, and what it has. `None` for a process without a storage directory.
    saved: Option<(PathBuf, Mutex<Protections>)>,
}

impl RequiredProtections {
    /// Reads those of earlier starts.
    ///
    /// # Errors
    /// If the file exists and cannot be read. To go on without it would end the protections.
    pub fn open(storage: Option<&Path>, ended: Protections) -> Result<Self, ClusterError> {
        let path = storage.map(|storage| storage.join("cluster").join("protections"));
        let stored = match path.as_ref().map(|path| (path, std::fs::read_to_string(path))) {
            Some((_, Ok(text))) => Protections::from_stored(&text),
            Some((path, Err(e))) if e.kind() != std::io::ErrorKind::NotFound => {
                return Err(state_error(path, &e.to_string()));
            }
            _ => Protections::default(),
        };
        Ok(Self { required: (stored - ended).0.into(), ended, saved: path.map(|path| (path, stored.into())) })
    }

    /// The present set.
    pub fn get(&self) -> Protections {
        Protections(self.required.load(Relaxed))
    }

    /// Requires these too, unless they are ended. Returns the new set.
    pub fn add(&self, more: Protections) -> Protections {
        if !(more - self.ended - self.get()).is_empty() {
            self.required.fetch_or((more - self.ended).0, Relaxed);
        }
        self.get()
    }

    /// Writes the file if it is outdated. Blocks. A failure is logged, and the next call tries again.
    pub fn save(&self) {
        let Some((path, saved)) = &self.saved else { return };
        let (mut saved, required) = (saved.lock(), self.get());
        if *saved != required {
            let written = replace_file(path, &format!("{required}\n")).map(|()| *saved = required);
            crate::state_file::log_write(path, written.err().as_ref());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_set_survives_its_text_and_its_letters() {
        for set in (0..64).map(Protections) {
            assert_eq!(set.to_string().parse::<Protections>().unwrap(), set);
            assert_eq!(Protections::from_letters(&String::from_iter(set.letters())), set);
            assert_eq!(Protections::from_stored(&format!("{set},later\n")), set);
        }
        assert!("passwords".parse::<Protections>().unwrap_err().to_string().contains("logins,"));
    }

    #[test]
    fn a_protection_outlasts_restarts_until_it_is_ended() {
        let dir = tempfile::tempdir().unwrap();
        let start = |ended, active| {
            let required = RequiredProtections::open(Some(dir.path()), ended).unwrap();
            required.add(active);
            required.save();
            required.get().to_string()
        };
        let none = Protections::default();
        assert_eq!(start(none, Protections::LOGINS | Protections::TENANTS), "logins,tenants");
        assert_eq!(start(none, none), "logins,tenants");
        assert_eq!(start(Protections::LOGINS, Protections::LOGINS), "tenants");
        assert_eq!(start(none, none), "tenants");
    }
}
