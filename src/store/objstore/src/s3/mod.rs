//! Opens S3 and compatible stores as Thanos' client does: `credentials`, region and URL (`location`), encryption, and
//! what `object_store` lacks in its `requests`.

mod credentials;
mod listing;
mod location;
pub(crate) mod requests;
mod signature;

use std::path::Path;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use koios_runtime::disk::blocking;
use object_store::aws::AmazonS3Builder;

use crate::config::{Encryption, S3Config, config_error};
use crate::error::ObjstoreError;
use crate::open_store::{StorePair, refused, retry, store_pair};
use crate::store_client::StoreConnector;
use requests::S3Connector;
use signature::RequestSigner;

/// Length of a key for SSE-C (AES-256), in bytes.
const CUSTOMER_KEY_BYTES: usize = 32;

/// Opens the store. Sends a request only if the region or the credentials are not known.
///
/// # Errors
/// What is wrong with the settings, or why the store did not name the region.
pub(crate) async fn open(c: &S3Config) -> Result<StorePair, ObjstoreError> {
    let builder = AmazonS3Builder::new().with_bucket_name(&c.bucket).with_retry(retry(&c.http));
    let builder = match &c.encryption {
        Encryption::Bucket => builder,
        Encryption::S3 => builder.with_config("server_side_encryption".parse().map_err(refused)?, "AES256"),
        Encryption::Kms(key) => builder.with_sse_kms_encryption(key),
        Encryption::Customer(file) => builder.with_ssec_encryption(customer_key(Path::new(file))?),
    };
    let mut signer = RequestSigner {
        config: c.clone(),
        credentials: None,
        region: location::assumed_region(c).to_owned(),
    };
    signer.credentials = credentials::provider(&signer).await?;
    signer.region = location::region(&signer).await?;
    let (endpoint, virtual_hosted) = location::endpoint(c, &signer.region);
    let builder = builder
        .with_endpoint(endpoint)
        .with_virtual_hosted_style_request(virtual_hosted)
        // Koios deletes one object at a time, and not every store has DeleteObjects.
        .with_disable_bulk_delete(true)
        // The connector signs. Without keys, the builder would prepare a login of its own.
        .with_skip_signature(true)
        .with_access_key_id("")
        .with_secret_access_key("")
        .with_http_connector(S3Connector { outer: StoreConnector::new(&c.http), signer });
    store_pair(&c.http, |options| Ok(Arc::new(builder.clone().with_client_options(options).build()?)))
}

/// The key in base64. The file has the bytes themselves, as for Thanos, or base64.
fn customer_key(file: &Path) -> Result<String, ObjstoreError> {
    let bytes = blocking(|| std::fs::read(file)).map_err(|e| ObjstoreError::local("read", file, e))?;
    let decoded = BASE64_STANDARD.decode(bytes.trim_ascii()).unwrap_or_default();
    let key = [&bytes, &decoded].into_iter().find(|key| key.len() == CUSTOMER_KEY_BYTES);
    key.map(|key| BASE64_STANDARD.encode(key)).ok_or_else(|| {
        let cause = format!("the key in {} has {} bytes", file.display(), bytes.len());
        config_error(" in sse_config", &cause, "write exactly 32 bytes into the file, without a line break")
    })
}
