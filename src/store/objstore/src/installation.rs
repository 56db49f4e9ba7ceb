//! Where an installation keeps its own objects in a bucket that it shares with others.
//!
//! Callers name `_koios/wal/...` whatever their installation is, and this module alone decides where that lies. The
//! first installation has these very paths. Each further one has them below
//! `_koios/installations/<id>/`. Listings show an installation its own objects under the names that callers use, and
//! not those of others. Blocks, their decision keys and leases are common to all.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use object_store::path::Path;
use tokio::sync::watch;

use crate::bucket::{Bucket, KOIOS_FOLDER};
use crate::error::ObjstoreError;

/// Id of the first installation of a bucket.
pub const FIRST_INSTALLATION: &str = "";
/// The folders that each installation has for itself.
const OWN_FOLDERS: [&str; 6] =
    ["_koios/wal", "_koios/decision/wal", "_koios/stored", "_koios/deletion", "_koios/due", "_koios/removed"];
const FURTHER_INSTALLATIONS: &str = "_koios/installations";
/// How long a request for such an object waits until the installation is known.
const UNKNOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// The id of the installation, shared by the clones of a bucket; `None` while it is not known.
pub(crate) type InstallationId = Arc<watch::Sender<Option<String>>>;

pub(crate) fn installation_id(id: Option<&str>) -> InstallationId {
    Arc::new(watch::Sender::new(id.map(str::to_owned)))
}

fn is_below(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn is_in_own_folder(path: &str) -> bool {
    OWN_FOLDERS.iter().any(|folder| is_below(path, folder))
}

pub(crate) fn unknown_installation() -> ObjstoreError {
    ObjstoreError::Closed("it is not known yet to which installation in it this node belongs".to_owned())
}

impl Bucket {
    /// The same bucket as another installation sees it, or a node that has yet to learn its own.
    #[must_use]
    pub fn for_installation(&self, id: Option<&str>) -> Self {
        Self { installation: installation_id(id), ..self.clone() }
    }

    /// Sets the installation of this bucket and its clones.
    pub fn set_installation(&self, id: &str) {
        self.installation.send_replace(Some(id.to_owned()));
    }

    /// Whether another installation than the first has objects of its own.
    ///
    /// # Errors
    /// Those of the store.
    pub async fn has_further_installations(&self) -> Result<bool, ObjstoreError> {
        let path = Path::from(FURTHER_INSTALLATIONS);
        let list = self.store()?.list_with_delimiter(Some(&path)).await;
        Ok(!list.map_err(|e| ObjstoreError::store("list", &path, e))?.common_prefixes.is_empty())
    }

    /// Id of the installation, if it is known.
    pub fn installation(&self) -> Option<String> {
        self.installation.borrow().clone()
    }

    /// Waits until the installation is known.
    pub async fn wait_for_installation(&self) {
        // The sender is in `self`, so it cannot be closed.
        let _ = self.installation.subscribe().wait_for(Option::is_some).await;
    }

    /// Where the object or folder lies that a caller names `path`.
    pub(crate) async fn locate(&self, path: &str) -> Result<Path, ObjstoreError> {
        if !is_in_own_folder(path) {
            return Ok(Path::from(path));
        }
        self.state.opened()?;
        let _ = tokio::time::timeout(UNKNOWN_TIMEOUT, self.wait_for_installation()).await;
        Ok(match self.installation().ok_or_else(unknown_installation)?.as_str() {
            FIRST_INSTALLATION => Path::from(path),
            id => Path::from(format!("{FURTHER_INSTALLATIONS}/{id}{}", &path[KOIOS_FOLDER.len()..])),
        })
    }
}

/// The name by which callers of `installation` know the object at `path`; `None` if it is that of another one.
pub(crate) fn listed_name<'a>(installation: Option<&str>, path: &'a str) -> Option<Cow<'a, str>> {
    match path.strip_prefix(FURTHER_INSTALLATIONS).and_then(|rest| rest.strip_prefix('/')?.split_once('/')) {
        Some((id, rest)) => (installation == Some(id)).then(|| format!("{KOIOS_FOLDER}/{rest}").into()),
        None => (installation == Some(FIRST_INSTALLATION) || !is_in_own_folder(path)).then(|| path.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::tests::open;

    #[tokio::test]
    async fn each_installation_has_its_own_folders_and_shares_the_rest() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path(), 1).await;
        let second = first.for_installation(None);
        assert!(second.check_writable().is_err());
        let (written, ()) =
            tokio::join!(second.put("_koios/wal/a/1", "2"), async { second.set_installation("x") });
        written.unwrap();
        first.create_if_absent("_koios/wal/a/1", b"1".to_vec()).await.unwrap();
        first.put("_koios/decision/wal/a/0", "").await.unwrap();
        second.put("_koios/decision/block", "").await.unwrap();
        assert_eq!(std::fs::read(dir.path().join("_koios/wal/a/1")).unwrap(), b"1");
        assert_eq!(std::fs::read(dir.path().join("_koios/installations/x/wal/a/1")).unwrap(), b"2");
        assert_eq!(second.get("_koios/wal/a/1").await.unwrap(), "2");
        let listed = async |bucket: &Bucket, folder| {
            let mut paths = Vec::from_iter(bucket.list(folder).await.unwrap().into_iter().map(|o| o.0));
            paths.sort();
            paths.join(" ").replace("_koios/", "")
        };
        assert_eq!(listed(&first, "").await, "bucket-id decision/block decision/wal/a/0 wal/a/1");
        assert_eq!(listed(&second, "").await, "bucket-id decision/block wal/a/1");
        assert_eq!(listed(&second, "_koios/wal").await, "wal/a/1");
        second.delete("_koios/wal/a/1").await.unwrap();
        assert_eq!(listed(&second, "_koios/wal").await, "");
        assert_eq!(listed(&first, "_koios/wal").await, "wal/a/1");
    }
}
