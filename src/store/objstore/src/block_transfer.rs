//! Transfers blocks between a directory and the bucket.
//!
//! A block exists in the bucket when its `meta.json` does. So an upload writes that file last, and a download reads it
//! first. Files are streamed in parts. An interrupted upload is simply repeated: the same files under the same
//! id.

use std::fs::DirEntry;
use std::ops::Range;
use std::path::{Path as FsPath, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use futures::StreamExt;
use koios_model::{BlockId, failpoint};
use koios_runtime::disk::blocking;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use tokio::io::AsyncWriteExt;

use crate::bucket::Bucket;
use crate::error::ObjstoreError;
use crate::multipart::{self, read_part};

/// The file whose existence makes a block exist.
pub const META: &str = "meta.json";
/// Suffix of the file names of marks.
const MARK: &str = "-mark.json";

/// Uploads the block directory `dir` as `id`: all files, `meta.json` last.
///
/// # Errors
/// The first file that could not be read or written; the block is then not visible.
pub async fn upload_block(bucket: &Bucket, dir: &FsPath, id: BlockId) -> Result<u64, ObjstoreError> {
    let bytes = upload_data(bucket, dir, id).await?;
    Ok(bytes + upload_file(bucket, &dir.join(META), &format!("{id}/{META}")).await?)
}

/// Uploads all files except `meta.json`. The block does not exist until that file is written.
///
/// # Errors
/// The first file that could not be read or written.
pub async fn upload_data(bucket: &Bucket, dir: &FsPath, id: BlockId) -> Result<u64, ObjstoreError> {
    let mut bytes = 0;
    for file in blocking(|| block_files(dir))?.iter().filter(|file| *file != FsPath::new(META)) {
        bytes += upload_file(bucket, &dir.join(file), &format!("{id}/{}", file.display())).await?;
    }
    Ok(bytes)
}

/// Downloads a whole block into `dir/<id>`. An incomplete block never has that name.
///
/// # Errors
/// `NotFound` when the block has no `meta.json`, else errors of the store or the disk.
pub async fn fetch_block(bucket: &Bucket, dir: &FsPath, id: BlockId) -> Result<PathBuf, ObjstoreError> {
    let target = dir.join(id.to_string());
    let tmp = dir.join(format!("{id}.fetch.tmp"));
    let _ = std::fs::remove_dir_all(&tmp);
    bucket.get(&format!("{id}/{META}")).await?;
    for (path, _) in bucket.list(&id.to_string()).await? {
        let Some(rest) = path.strip_prefix(&format!("{id}/")) else { continue };
        fetch_file(bucket, &path, &tmp.join(rest)).await?;
    }
    let _ = std::fs::remove_dir_all(&target);
    failpoint::crash_point("fetched block rename");
    std::fs::rename(&tmp, &target).map_err(|e| ObjstoreError::local("rename", &tmp, e))?;
    Ok(target)
}

/// Deletes a block: `meta.json` first, so that the block stops existing before its data is incomplete, and marks last,
/// so that the remains of an interrupted deletion still show what was started.
///
/// # Errors
/// Those of the store. Calling it again continues the deletion.
pub async fn delete_block(bucket: &Bucket, id: BlockId) -> Result<(), ObjstoreError> {
    bucket.delete(&format!("{id}/{META}")).await?;
    let (marks, data): (Vec<_>, Vec<_>) =
        bucket.list(&id.to_string()).await?.into_iter().partition(|(path, _)| path.ends_with(MARK));
    for (path, _) in data.into_iter().chain(marks) {
        failpoint::crash_point("bucket block removal");
        bucket.delete(&path).await?;
    }
    blocking(|| remove_remains(bucket, id, i64::MAX));
    if bucket.local_root().is_none() {
        remove_folders(bucket.store()?, id).await;
    }
    Ok(())
}

/// Some stores keep the empty folders of a block: as markers, or like Azure with a hierarchical namespace under their names.
/// One that stays costs only its place in listings, so errors do not count.
async fn remove_folders(store: &dyn ObjectStore, id: BlockId) {
    let block = Path::from(id.to_string());
    let inner = store.list_with_delimiter(Some(&block)).await.map(|found| found.common_prefixes);
    let Some(inner) = inner.ok().filter(|inner| !inner.is_empty()) else { return };
    for folder in inner.into_iter().chain([block]) {
        let _ = store.delete(&folder).await;
        let _ = store.delete(&folder.join(crate::store_client::FOLDER_MARKER)).await;
    }
}

/// Removes what a block has in a local bucket beside its objects: the files of writes that have made no progress since
/// `before_ms`, and empty directories, which look like a block.
pub fn remove_remains(bucket: &Bucket, id: BlockId, before_ms: i64) {
    let Some(block) = bucket.local_block_dir(id) else { return };
    let is_old = |file: &DirEntry| {
        let changed = file.metadata().and_then(|m| m.modified()).ok();
        let since_epoch = changed.and_then(|t| t.duration_since(UNIX_EPOCH).ok());
        since_epoch.is_some_and(|t| (t.as_millis() as i64) < before_ms)
    };
    for dir in [block.join("chunks"), block] {
        for file in
            std::fs::read_dir(&dir).into_iter().flatten().flatten().filter(is_unfinished).filter(is_old)
        {
            let _ = std::fs::remove_file(file.path());
        }
        let _ = std::fs::remove_dir(dir);
    }
}

/// `object_store` writes an object to `NAME#NUMBER` and then renames it. It lists no such file.
fn is_unfinished(file: &DirEntry) -> bool {
    file.file_name()
        .to_string_lossy()
        .split_once('#')
        .is_some_and(|(_, number)| number.parse::<u64>().is_ok())
}

/// Paths of the files of a block directory within it, sorted.
///
/// # Errors
/// When the directory cannot be listed.
pub fn block_files(dir: &FsPath) -> Result<Vec<PathBuf>, ObjstoreError> {
    let mut files = Vec::new();
    let read = |d: &FsPath| std::fs::read_dir(d).map_err(|e| ObjstoreError::local("read", d, e));
    for entry in read(dir)? {
        let entry = entry.map_err(|e| ObjstoreError::local("read", dir, e))?;
        let name = PathBuf::from(entry.file_name());
        if std::fs::metadata(entry.path())
            .map_err(|e| ObjstoreError::local("stat", &entry.path(), e))?
            .is_dir()
        {
            for inner in read(&entry.path())? {
                let inner = inner.map_err(|e| ObjstoreError::local("read", dir, e))?;
                files.push(name.join(inner.file_name()));
            }
        } else {
            files.push(name);
        }
    }
    files.sort();
    Ok(files)
}

async fn upload_file(bucket: &Bucket, file: &FsPath, object: &str) -> Result<u64, ObjstoreError> {
    let local = |e| ObjstoreError::local("read", file, e);
    let source = blocking(|| std::fs::File::open(file)).map_err(local)?;
    let size = source.metadata().map_err(local)?.len();
    upload_range(bucket, source, 0..size, object).await
}

/// Uploads a range of an open file as `object`. Returns its length.
///
/// # Errors
/// When the file cannot be read or is too short, or errors of the store. The object then does not exist.
pub async fn upload_range(
    bucket: &Bucket,
    source: std::fs::File,
    range: Range<u64>,
    object: &str,
) -> Result<u64, ObjstoreError> {
    let (source, size, step) = (Arc::new(source), range.end - range.start, bucket.part_bytes());
    if size <= step {
        bucket.put(object, read_part(source, range, object).await?).await?;
    } else {
        let part = |start: u64| read_part(source.clone(), start..range.end.min(start + step), object);
        let parts = range.clone().step_by(step as usize).map(part).collect();
        multipart::upload(bucket, parts, &Path::from(object)).await?;
    }
    Ok(size)
}

/// Downloads one object into a file and creates the file's directory.
pub async fn fetch_file(bucket: &Bucket, object: &str, file: &FsPath) -> Result<(), ObjstoreError> {
    let path = Path::from(object);
    let failed = |e| ObjstoreError::store("get", &path, e);
    let local = |e| ObjstoreError::local("write", file, e);
    if let Some(parent) = file.parent() {
        std::fs::create_dir_all(parent).map_err(local)?;
    }
    let found = bucket.store()?.get(&path).await.map_err(failed)?;
    let (size, mut came, mut stream) = (found.meta.size, 0, found.into_stream());
    let mut out = tokio::fs::File::create(file).await.map_err(local)?;
    while let Some(part) = stream.next().await {
        let part = part.map_err(failed)?;
        came += part.len() as u64;
        out.write_all(&part).await.map_err(local)?;
    }
    if came != size {
        let detail = format!("received {came} of {size} bytes");
        return Err(ObjstoreError::Store { op: "get", path: path.to_string(), detail, is_denied: false });
    }
    out.sync_all().await.map_err(local)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::tests::open;

    #[tokio::test]
    async fn a_block_goes_up_comes_back_and_goes_away() {
        let dir = tempfile::tempdir().unwrap();
        let id = BlockId::from_parts(7, 7);
        let block = dir.path().join("block");
        std::fs::create_dir_all(block.join("chunks")).unwrap();
        let big: Vec<u8> = (0..9_500_000u32).map(|i| (i * 31) as u8).collect();
        std::fs::write(block.join("chunks/000001"), &big).unwrap();
        std::fs::write(block.join("index"), b"index").unwrap();
        std::fs::write(block.join("meta.json"), b"{}").unwrap();

        let bucket = open(&dir.path().join("bucket"), 7).await;
        upload_block(&bucket, &block, id).await.unwrap();
        let back = fetch_block(&bucket, dir.path(), id).await.unwrap();
        assert_eq!(std::fs::read(back.join("chunks/000001")).unwrap(), big);
        assert_eq!(std::fs::read(back.join("index")).unwrap(), b"index");

        for range in [0..5, 3..9_000_000] {
            let file = std::fs::File::open(block.join("chunks/000001")).unwrap();
            upload_range(&bucket, file, range.clone(), "part").await.unwrap();
            let want = &big[range.start as usize..range.end as usize];
            assert!(bucket.get("part").await.unwrap() == want);
        }
        let file = std::fs::File::open(block.join("index")).unwrap();
        assert!(upload_range(&bucket, file, 0..6, "short").await.is_err());

        delete_block(&bucket, id).await.unwrap();
        assert!(matches!(fetch_block(&bucket, dir.path(), id).await, Err(ObjstoreError::NotFound(_))));
    }

    #[tokio::test]
    async fn an_upload_without_meta_stays_invisible() {
        let dir = tempfile::tempdir().unwrap();
        let id = BlockId::from_parts(7, 8);
        let block = dir.path().join("block");
        std::fs::create_dir_all(&block).unwrap();
        std::fs::write(block.join("index"), b"index").unwrap();
        let bucket = open(&dir.path().join("bucket"), 7).await;
        assert!(upload_block(&bucket, &block, id).await.is_err());
        assert!(matches!(bucket.get(&format!("{id}/meta.json")).await, Err(ObjstoreError::NotFound(_))));
    }
}
