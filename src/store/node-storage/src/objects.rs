//! Reads and writes the small records that nodes keep in a bucket.

use koios_objstore::{Bucket, ObjstoreError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{DataError, StorageError};

/// The content of an object; `None` if there is no such object.
pub async fn read(bucket: &Bucket, path: &str) -> Result<Option<Vec<u8>>, ObjstoreError> {
    match bucket.get(path).await {
        Err(ObjstoreError::NotFound(_)) => Ok(None),
        found => Ok(Some(found?.into())),
    }
}

/// As `read`, for an object with JSON.
pub async fn read_json<T: DeserializeOwned>(bucket: &Bucket, path: &str) -> Result<Option<T>, StorageError> {
    let json = read(bucket, path).await?;
    let read = json.map(|json| serde_json::from_slice(&json)).transpose();
    read.map_err(|e| StorageError::context(path, DataError::from(e)))
}

/// Writes an object with JSON, and replaces an existing one.
pub async fn write_json(bucket: &Bucket, path: &str, value: &impl Serialize) -> Result<(), StorageError> {
    Ok(bucket.put(path, serde_json::to_vec(value)?).await?)
}

/// Writes an object only if it does not exist. Returns `false` if another writer was first.
pub async fn create(bucket: &Bucket, path: &str, bytes: Vec<u8>) -> Result<bool, ObjstoreError> {
    match bucket.create_if_absent(path, bytes).await {
        Err(ObjstoreError::Exists(_)) => Ok(false),
        created => created.map(|()| true),
    }
}
