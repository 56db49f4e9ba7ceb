//! Where a bucket is: its region, and whether its name is a part of the host name or of the path.
//!
//! A signature is valid for one region. If neither the configuration nor the endpoint names it, the store is asked.

use object_store::client::HttpRequestBody;

use super::signature::RequestSigner;
use crate::config::S3Config;
use crate::error::ObjstoreError;
use crate::listing_filter::element_text;
use crate::open_store::plain_client;
use crate::small_request::{self, RequestError};

const DEFAULT_REGION: &str = "us-east-1";
/// Amazon's endpoint without a region. It redirects requests for buckets outside of the default region.
const GLOBAL_ENDPOINT: &str = "s3.amazonaws.com";

fn host(c: &S3Config) -> &str {
    c.endpoint.trim_end_matches('/').trim_end_matches(":443")
}

/// The part of the host name before Amazon's domain.
fn amazon_service(c: &S3Config) -> Option<&str> {
    host(c).trim_end_matches(".cn").strip_suffix(".amazonaws.com")
}

/// The configured region, or the one in an endpoint of Amazon.
fn stated_region(c: &S3Config) -> Option<&str> {
    if !c.region.is_empty() {
        return Some(&c.region);
    }
    let last = amazon_service(c)?.trim_end_matches(".vpce").rsplit('.').next()?;
    let last = last.trim_start_matches("s3-").trim_start_matches("fips-");
    (last.split('-').count() >= 3 && last.ends_with(|c: char| c.is_ascii_digit())).then_some(last)
}

/// The region to use as long as the store has not named one.
pub(super) fn assumed_region(c: &S3Config) -> &str {
    let env = &c.environment;
    stated_region(c).or(env.get("AWS_REGION")).or(env.get("AWS_DEFAULT_REGION")).unwrap_or(DEFAULT_REGION)
}

/// The URL of the store, and whether the name of the bucket is in it.
pub(super) fn endpoint(c: &S3Config, region: &str) -> (String, bool) {
    let scheme = if c.http.insecure { "http" } else { "https" };
    // A wildcard certificate covers one label, so no name with dots.
    let is_label = c.bucket.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
    let prefers_host = amazon_service(c).is_some() || host(c).ends_with(".aliyuncs.com");
    let address = if host(c) == GLOBAL_ENDPOINT && region != DEFAULT_REGION {
        format!("s3.{region}.amazonaws.com")
    } else {
        c.endpoint.trim_end_matches('/').to_owned()
    };
    if c.virtual_hosted.unwrap_or(prefers_host && is_label) {
        (format!("{scheme}://{}.{address}", c.bucket), true)
    } else {
        (format!("{scheme}://{address}"), false)
    }
}

/// The region of the bucket.
///
/// # Errors
/// When the store must be asked and is not available. A guess would stay wrong until the next start.
pub(super) async fn region(signer: &RequestSigner) -> Result<String, ObjstoreError> {
    let c = &signer.config;
    if let Some(region) = stated_region(c) {
        return Ok(region.to_owned());
    }
    let named = request_region(signer).await.map_err(|e| ObjstoreError::Store {
        is_denied: false,
        op: "get the region of",
        path: format!("bucket {} at {}", c.bucket, c.endpoint),
        detail: e.to_string(),
    })?;
    Ok(named.unwrap_or_else(|| assumed_region(c).to_owned()))
}

/// Whether a store other than Amazon lists the bucket without a signature.
pub(super) async fn is_public(unsigned: &RequestSigner) -> bool {
    amazon_service(&unsigned.config).is_none()
        && ask(unsigned, "max-keys=1").await.is_ok_and(|response| response.status().is_success())
}

/// Sends a GET for the bucket itself.
async fn ask(signer: &RequestSigner, query: &str) -> Result<http::Response<String>, RequestError> {
    let c = &signer.config;
    let url = match endpoint(c, &signer.region) {
        (url, true) => format!("{url}/?{query}"),
        (url, false) => format!("{url}/{}?{query}", c.bucket),
    };
    let mut request = http::Request::get(url::Url::parse(&url)?.as_str()).body(HttpRequestBody::empty())?;
    signer.sign(&mut request).await?;
    small_request::send(&plain_client(&c.http)?, request, c.http.silence_max).await
}

/// Sends GetBucketLocation. Most refusals name the region too.
async fn request_region(signer: &RequestSigner) -> Result<Option<String>, RequestError> {
    let response = ask(signer, "location=").await?;
    if small_request::is_temporary(response.status()) {
        return Err(format!("status {}", response.status()).into());
    }
    let header = response.headers().get("x-amz-bucket-region").and_then(|h| h.to_str().ok());
    let in_body =
        ["LocationConstraint", "Region"].iter().find_map(|name| element_text(response.body(), name));
    // The two oldest regions have other names in this response.
    let named = header.or(in_body).map(|name| match name.trim() {
        "" => DEFAULT_REGION,
        "EU" => "eu-west-1",
        name => name,
    });
    let is_name = |name: &&str| name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
    Ok(named.filter(is_name).map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BucketConfig, Provider};

    fn config(bucket: &str, endpoint: &str) -> S3Config {
        let yaml = format!("type: S3\nconfig: {{bucket: {bucket}, endpoint: '{endpoint}'}}");
        let parsed = BucketConfig::parse(&yaml, ".".as_ref(), &|_| None).unwrap();
        let Provider::S3(c) = parsed.provider else { panic!("{parsed:?}") };
        *c
    }

    #[test]
    fn names_with_dots_are_in_the_path() {
        for (bucket, host, url, in_host) in [
            ("a-1", "s3.eu-west-2.amazonaws.com", "https://a-1.s3.eu-west-2.amazonaws.com", true),
            ("a.b", "s3.eu-west-2.amazonaws.com", "https://s3.eu-west-2.amazonaws.com", false),
            ("a.b", "s3.amazonaws.com", "https://s3.eu-west-2.amazonaws.com", false),
            ("a", "oss-cn-beijing.aliyuncs.com", "https://a.oss-cn-beijing.aliyuncs.com", true),
            ("a", "minio:9000", "https://minio:9000", false),
        ] {
            assert_eq!(endpoint(&config(bucket, host), "eu-west-2"), (url.to_owned(), in_host));
        }
        let forced = S3Config { virtual_hosted: Some(true), ..config("a.b", "h") };
        assert_eq!(endpoint(&forced, "r"), ("https://a.b.h".to_owned(), true));
    }

    #[test]
    fn endpoints_of_amazon_name_their_region() {
        for (host, region) in [
            ("s3.dualstack.eu-west-2.amazonaws.com:443", Some("eu-west-2")),
            ("s3-us-gov-west-1.amazonaws.com", Some("us-gov-west-1")),
            ("s3.cn-north-1.amazonaws.com.cn", Some("cn-north-1")),
            ("bucket.vpce-1a-2.s3.us-east-2.vpce.amazonaws.com", Some("us-east-2")),
            ("s3-external-1.amazonaws.com", None),
            ("s3.amazonaws.com", None),
            ("minio:9000", None),
        ] {
            assert_eq!(stated_region(&config("b", host)), region, "{host}");
        }
    }
}
