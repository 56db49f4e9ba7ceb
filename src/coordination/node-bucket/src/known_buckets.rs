//! What a node remembers of its buckets, and what follows from that at its start.
//!
//! The file `cluster/buckets.json` below the storage path has the identity and the location of the current
//! bucket and of those before it. `choose` compares it with the configuration: an unchanged location must have
//! the known bucket, so that a directory that is not mounted is no new bucket. Another location is a new bucket,
//! and the last one becomes a former one. If only the prefix is another, a mistake is likelier, and an empty
//! location is not accepted. An operator can accept it (`koios bucket accept`). Pure except for `load` and
//! `save`. Bound: `FORMER_MAX` former buckets.

use std::path::{Path, PathBuf};

use koios_model::atomic_file;
use koios_node_storage::StorageError;
use serde::{Deserialize, Serialize};

const FILE: &str = "buckets.json";
/// File with the acceptance of an operator.
const ACCEPTED: &str = "accept-bucket";
const FORGET_FORMER: &str = "forget-former";
const FORMER_MAX: usize = 8;

/// A bucket and where it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KnownBucket {
    /// Identity; empty in a configuration.
    pub id: String,
    /// Whether it is the directory `bucket` below the storage path. The other fields are empty then.
    pub private: bool,
    /// Where the store is, without the prefix. Empty for a former bucket that is known only from its list of blocks.
    #[serde(rename = "place")]
    pub location: String,
    /// Prefix of its objects.
    pub prefix: String,
    /// The configuration as the operator wrote it, before variables were replaced.
    pub yaml: String,
    /// Start of relative paths in it.
    pub base: PathBuf,
    /// Whether nothing of this node is left there.
    pub empty: bool,
    /// Whether this node began to use it with a version that tells installations apart.
    pub has_installations: bool,
}

impl KnownBucket {
    fn is_at(&self, other: &Self) -> bool {
        self.private == other.private && self.location == other.location && self.prefix == other.prefix
    }
}

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KnownBuckets {
    /// The current bucket, once it was open.
    pub current: Option<KnownBucket>,
    /// Those before it, the last one at the end.
    pub former: Vec<KnownBucket>,
}

/// What an operator accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Acceptance {
    /// The configured bucket is right, whatever is there.
    pub current: bool,
    /// The blocks in former buckets are given up.
    pub forget_former: bool,
}

/// How to open the configured bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketChoice {
    /// Identity that it must have; empty if it is not known.
    pub known_id: String,
    /// Whether an empty location may become a new bucket.
    pub may_create: bool,
    /// Whether it is another bucket than at the last start.
    pub changed: bool,
    /// Buckets that may have blocks of this node.
    pub former: Vec<KnownBucket>,
}

impl KnownBuckets {
    /// Reads the file below `storage`; empty without one.
    pub fn load(storage: &Path) -> Self {
        koios_cluster::state_file::read(&storage.join("cluster").join(FILE)).unwrap_or_default()
    }

    /// Writes the file. Only this user can read it, because a configuration may contain keys.
    ///
    /// # Errors
    /// The path and the error of the file system.
    pub fn save(&self, storage: &Path) -> Result<(), StorageError> {
        let dir = storage.join("cluster");
        let path = dir.join(FILE);
        std::fs::create_dir_all(&dir).map_err(StorageError::file(&path))?;
        Ok(atomic_file::write_private(&path, &serde_json::to_vec_pretty(self)?)?)
    }

    /// Compares this with the configured bucket.
    pub fn choose(&self, configured: &KnownBucket, accepted: Acceptance) -> BucketChoice {
        let mut former = if accepted.forget_former { Vec::new() } else { self.former.clone() };
        let Some(last) = &self.current else {
            return BucketChoice { may_create: true, former, ..BucketChoice::default() };
        };
        if last.is_at(configured) {
            let known_id = if accepted.current { String::new() } else { last.id.clone() };
            return BucketChoice {
                may_create: accepted.current,
                changed: accepted.current,
                known_id,
                former,
            };
        }
        let earlier = former.iter().position(|k| k.is_at(configured)).map(|at| former.remove(at));
        let known_id = earlier.filter(|_| !accepted.current).map(|k| k.id).unwrap_or_default();
        if !accepted.forget_former {
            former.push(last.clone());
            former.drain(..former.len().saturating_sub(FORMER_MAX));
        }
        let only_prefix = last.location == configured.location && last.private == configured.private;
        let may_create = known_id.is_empty() && (accepted.current || !only_prefix);
        BucketChoice { known_id, may_create, changed: true, former }
    }
}

/// What an operator accepted since the bucket was last open.
pub fn acceptance(storage: &Path) -> Acceptance {
    match std::fs::read_to_string(storage.join("cluster").join(ACCEPTED)) {
        Ok(text) => Acceptance { current: true, forget_former: text.trim() == FORGET_FORMER },
        Err(_) => Acceptance::default(),
    }
}

/// Notes an acceptance for the next start, or removes the note.
///
/// # Errors
/// The path and the error of the file system.
pub fn set_acceptance(storage: &Path, accepted: Option<Acceptance>) -> Result<(), StorageError> {
    let path = storage.join("cluster").join(ACCEPTED);
    let done = match accepted {
        Some(a) => std::fs::write(&path, if a.forget_former { FORGET_FORMER } else { "" }),
        None if !path.exists() => Ok(()),
        None => std::fs::remove_file(&path),
    };
    done.map_err(StorageError::file(&path))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(location: &str, prefix: &str, id: &str) -> KnownBucket {
        let private = location.is_empty();
        let (location, prefix, id) = (location.to_owned(), prefix.to_owned(), id.to_owned());
        KnownBucket { private, location, prefix, id, ..KnownBucket::default() }
    }

    fn choose(current: KnownBucket, former: &[KnownBucket], now: KnownBucket) -> (String, bool, Vec<String>) {
        let buckets = KnownBuckets { current: Some(current), former: former.to_vec() };
        let choice = buckets.choose(&now, Acceptance::default());
        let former = choice.former.into_iter().map(|k| k.id).collect();
        (choice.known_id, choice.may_create, former)
    }

    #[test]
    fn an_unchanged_location_must_have_the_known_bucket_and_another_one_is_new() {
        let (own, a) = (at("", "", "O"), at("/a", "", "A"));
        let none = || -> Vec<String> { Vec::new() };
        for known in [&own, &a] {
            let now = KnownBucket { id: String::new(), ..known.clone() };
            assert_eq!(choose(known.clone(), &[], now), (known.id.clone(), false, none()));
        }
        let ids = |ids: &[&str]| ids.iter().map(|i| (*i).to_owned()).collect::<Vec<_>>();
        assert_eq!(choose(own.clone(), &[], at("/a", "", "")), (String::new(), true, ids(&["O"])));
        assert_eq!(choose(a.clone(), &[], at("/b", "", "")), (String::new(), true, ids(&["A"])));
        let back = choose(a.clone(), &[own], at("", "", ""));
        assert_eq!(back, ("O".to_owned(), false, ids(&["A"])), "taken away again");
        let (wrong, empty) = (at("/a", "typo", ""), String::new());
        assert_eq!(choose(a, &[], wrong), (empty, false, ids(&["A"])), "not made anew");
        let first = KnownBuckets::default().choose(&at("/a", "", ""), Acceptance::default());
        assert!(first.may_create && first.known_id.is_empty());
    }

    #[test]
    fn an_operator_can_accept_what_is_there() {
        let (own, a) = (at("", "", "O"), at("/a", "", "A"));
        let buckets = KnownBuckets { current: Some(a.clone()), former: vec![own] };
        let accepted = Acceptance { current: true, forget_former: false };
        for now in [a, at("/a", "new", "")] {
            let choice = buckets.choose(&now, accepted);
            assert!(choice.may_create && choice.known_id.is_empty() && choice.changed, "{choice:?}");
            assert!(!choice.former.is_empty());
            let choice = buckets.choose(&now, Acceptance { forget_former: true, ..accepted });
            assert!(choice.may_create && choice.former.is_empty());
        }
    }

    #[test]
    fn notes_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(KnownBuckets::load(dir.path()), KnownBuckets::default());
        let buckets = KnownBuckets { current: Some(at("/a", "p", "A")), former: vec![at("", "", "O")] };
        buckets.save(dir.path()).unwrap();
        assert_eq!(KnownBuckets::load(dir.path()), buckets);
        for accepted in [Acceptance { current: true, forget_former: true }, Acceptance::default()] {
            set_acceptance(dir.path(), accepted.current.then_some(accepted)).unwrap();
            assert_eq!(acceptance(dir.path()), accepted);
        }
    }
}
