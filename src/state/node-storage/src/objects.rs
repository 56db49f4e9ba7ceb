//! Reads and writes the small records that nodes keep in a bucket.

use koios_objstore::Bucket;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{DataError, StorageError};

/// Reads an object with JSON; `None` if there is no such object.
pub async fn read_json<T: DeserializeOwned>(bucket: &Bucket, path: &str) -> Result<Option<T>, StorageError> {
    let json = bucket.find(path).await?;
    let read = json.map(|json| serde_json::from_slice(&json)).transpose();
    read.map_err(|e| StorageError::context(path, DataError::from(e)))
}

/// Writes an object with JSON, and replaces an existing one.
pub async fn write_json(bucket: &Bucket, path: &str, value: &impl Serialize) -> Result<(), StorageError> {
    Ok(bucket.put(path, serde_json::to_vec(value)?).await?)
}
