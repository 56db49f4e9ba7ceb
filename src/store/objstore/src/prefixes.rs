//! Puts the objects of a bucket below its `prefix`, as it is written.
//!
//! Stored data may also lie below the prefix with characters such as `ü` and `~` escaped. In an object store, it is read from
//! there as well. If the bucket has its `_koios` there, new objects go there too, so that all nodes of an upgrade see them.

use std::collections::HashSet;
use std::fmt::{Display, Formatter};
use std::path::Path as FsPath;
use std::sync::Arc;

use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use koios_runtime::disk::blocking;
use object_store::path::{Path, PathPart};
use object_store::prefix::PrefixStore;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

use crate::bucket::KOIOS_FOLDER;
use crate::config::{BucketConfig, Provider};
use crate::error::ObjstoreError;

type Store = Arc<dyn ObjectStore>;

/// The part of `store` that the configuration names.
pub(crate) async fn below_prefix(store: Store, config: &BucketConfig) -> Result<Store, ObjstoreError> {
    if config.prefix.is_empty() {
        return Ok(store);
    }
    let parts = config.prefix.split('/').filter(|part| !part.is_empty());
    let written = Path::from_iter(parts.map(|part| PathPart::parse(part).unwrap_or_else(|_| part.into())));
    let escaped = Path::from(config.prefix.as_str());
    let below = |prefix: &Path| Arc::new(PrefixStore::new(store.clone(), prefix.clone())) as Store;
    if written == escaped {
        return Ok(below(&written));
    }
    if let Provider::Filesystem(root) = &config.provider {
        let [from, to] = [&escaped, &written].map(|prefix| root.join(prefix.as_ref()));
        blocking(|| move_entries(&from, &to)).map_err(|e| ObjstoreError::local("move", &from, e))?;
        return Ok(below(&written));
    }
    let listed = store.list_with_delimiter(Some(&escaped)).await;
    let folders = match listed.map_err(|e| ObjstoreError::store("list", &escaped, e)) {
        Err(e) if e.is_denied() => Vec::new(),
        listed => listed?.common_prefixes,
    };
    if folders.is_empty() {
        return Ok(below(&written));
    }
    let advice = "stop all nodes and move the objects from `found_in` to `prefix`. Until then, Thanos does not see them";
    tracing::warn!(prefix = %written, found_in = %escaped, advice, "the bucket has objects below its escaped prefix");
    let is_in_use = folders.iter().any(|folder| folder.filename() == Some(KOIOS_FOLDER));
    let (main, other) = if is_in_use { (escaped, written) } else { (written, escaped) };
    Ok(Arc::new(TwoPrefixes { main: below(&main), other: below(&other) }))
}

fn move_entries(from: &FsPath, to: &FsPath) -> std::io::Result<()> {
    for entry in std::fs::read_dir(from).into_iter().flatten() {
        let name = entry?.file_name();
        if !to.join(&name).exists() {
            std::fs::create_dir_all(to)?;
            std::fs::rename(from.join(&name), to.join(&name))?;
        }
    }
    Ok(())
}

/// Reads and deletes in both places, and writes to `main`.
#[derive(Debug)]
struct TwoPrefixes {
    main: Store,
    other: Store,
}

/// Only blocks are taken from `other`: its `_koios` would be that of another bucket.
fn is_shared(path: &Path) -> bool {
    path.parts().next().is_none_or(|first| first.as_ref() != KOIOS_FOLDER)
}

impl Display for TwoPrefixes {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        Display::fmt(&self.main, f)
    }
}

#[async_trait]
impl ObjectStore for TwoPrefixes {
    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        match self.main.get_opts(location, options.clone()).await {
            Err(Error::NotFound { .. }) if is_shared(location) => {
                self.other.get_opts(location, options).await
            }
            found => found,
        }
    }

    async fn put_opts(&self, location: &Path, payload: PutPayload, opts: PutOptions) -> Result<PutResult> {
        self.main.put_opts(location, payload, opts).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        opts: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.main.put_multipart_opts(location, opts).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let stores = [self.main.clone(), self.other.clone()];
        let delete = move |path: Path| {
            let stores = stores.clone();
            async move {
                for store in &stores[..1 + usize::from(is_shared(&path))] {
                    match store.delete(&path).await {
                        Ok(()) | Err(Error::NotFound { .. }) => {}
                        Err(e) => return Err(e),
                    }
                }
                Ok(path)
            }
        };
        locations.and_then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let other =
            if prefix.is_none_or(is_shared) { self.other.list(prefix) } else { stream::empty().boxed() };
        let other = other.try_filter(|object| std::future::ready(is_shared(&object.location)));
        let mut seen = HashSet::new();
        let is_new = move |object: &ObjectMeta| std::future::ready(seen.insert(object.location.clone()));
        self.main.list(prefix).chain(other).try_filter(is_new).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let mut all = self.main.list_with_delimiter(prefix).await?;
        let other = self.other.list_with_delimiter(prefix).await?;
        all.common_prefixes.extend(other.common_prefixes.into_iter().filter(is_shared));
        all.common_prefixes.sort();
        all.common_prefixes.dedup();
        all.objects.extend(other.objects.into_iter().filter(|object| is_shared(&object.location)));
        Ok(all)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.main.copy_opts(from, to, options).await
    }
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;

    async fn names(store: &Store) -> Vec<String> {
        let mut all: Vec<_> =
            store.list(None).map_ok(|o| o.location.to_string()).try_collect().await.unwrap();
        all.sort();
        all
    }

    #[tokio::test]
    async fn blocks_below_the_escaped_prefix_are_still_found() {
        let yaml = "{type: S3, prefix: zürich/~a, config: {bucket: b, endpoint: e}}";
        let config = BucketConfig::parse(yaml, FsPath::new(""), &|_| None).unwrap();
        let (written, escaped) = ("zürich/~a", "z%C3%BCrich/%7Ea");
        for (old, writes_to) in [(None, written), (Some("2/index"), written), (Some("_koios/x"), escaped)] {
            let root: Store = Arc::new(InMemory::new());
            let path = |prefix: &str, name: &str| Path::parse(format!("{prefix}/{name}")).unwrap();
            for path in old.map(|name| path(escaped, name)).into_iter().chain([path(written, "1/index")]) {
                root.put(&path, "x".into()).await.unwrap();
            }
            let store = below_prefix(root.clone(), &config).await.unwrap();
            let all = Vec::from_iter(["1/index"].into_iter().chain(old));
            assert_eq!(names(&store).await, all);
            assert_eq!(store.list_with_delimiter(None).await.unwrap().common_prefixes.len(), all.len());
            store.put(&"3/index".into(), "x".into()).await.unwrap();
            for name in all {
                assert_eq!(store.get_range(&name.into(), 0..1).await.unwrap(), "x");
                store.delete(&name.into()).await.unwrap();
            }
            assert_eq!(names(&root).await, [format!("{writes_to}/3/index")]);
        }
    }

    #[tokio::test]
    async fn a_directory_keeps_its_identity() {
        let dir = tempfile::tempdir().unwrap();
        let old = crate::bucket::tests::open(&dir.path().join("z%C3%BCrich"), 1).await;
        let config = BucketConfig { prefix: "zürich".to_owned(), ..BucketConfig::directory(dir.path()) };
        let new = crate::Bucket::open(&config, crate::bucket::tests::id(2)).await.unwrap();
        assert_eq!(new.id(), old.id());
        new.put("x", "").await.unwrap();
        assert!(dir.path().join("zürich/x").exists());
    }
}
