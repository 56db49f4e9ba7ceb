//! The place in a shared bucket where `koios_documents` keeps what users stored through the API, such as rules.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use koios_documents::{Mirror, ObjectError};
use koios_objstore::Bucket;

use crate::BlockStorage;
use crate::listing_role::ListingRole;

/// Path of the object with this file name.
pub fn key(name: &str) -> String {
    format!("_koios/stored/{name}")
}

struct BucketMirror {
    bucket: Bucket,
    role: Arc<ListingRole>,
    key: String,
}

impl BlockStorage {
    /// The object with this file name; `None` if no other node shares the bucket.
    pub fn mirror(&self, name: &str) -> Option<Box<dyn Mirror>> {
        let (bucket, role) = (self.bucket.clone(), self.catalogue.role.clone());
        (!self.own_bucket).then(|| Box::new(BucketMirror { bucket, role, key: key(name) }) as _)
    }
}

#[async_trait]
impl Mirror for BucketMirror {
    fn key(&self) -> &str {
        &self.key
    }

    fn is_lister(&self) -> bool {
        self.role.is_lister()
    }

    fn check_writable(&self) -> Result<(), ObjectError> {
        Ok(self.bucket.check_writable()?)
    }

    async fn find(&self, key: &str) -> Result<Option<Bytes>, ObjectError> {
        Ok(self.bucket.find(key).await?)
    }

    async fn put(&self, key: &str, object: Bytes) -> Result<(), ObjectError> {
        Ok(self.bucket.put(key, object).await?)
    }
}
