//! Removes objects from listings whose keys are no paths: with `//`, `..` or control characters.
//!
//! Other programs may write any key, and `object_store` fails a whole listing for one of them. No file of a block has
//! such a key. S3, GCS and Azure all list in XML. Bound: one page of a listing is in memory.

use async_trait::async_trait;
use object_store::ClientOptions;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService};
use object_store::path::Path;

/// Elements for objects and folders, each with the element that has its key: of S3 and GCS, then of Azure.
const ENTRIES: [(&str, &str); 4] =
    [("Contents", "Key"), ("CommonPrefixes", "Prefix"), ("Blob", "Name"), ("BlobPrefix", "Name")];

/// Creates clients that filter listings.
#[derive(Debug)]
pub(crate) struct FilteringConnector(pub crate::config::HttpConfig);

impl HttpConnector for FilteringConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(ListingFilter(crate::ca_file_client::connect(&self.0, options)?)))
    }
}

#[derive(Debug)]
struct ListingFilter(HttpClient);

#[async_trait]
impl HttpService for ListingFilter {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let query = request.uri().query().unwrap_or("");
        let is_listing = query.split('&').any(|p| p == "list-type=2" || p == "comp=list");
        let response = self.0.execute(request).await?;
        if !is_listing || !response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let page = String::from_utf8_lossy(&body.bytes().await?).into_owned();
        let page = ENTRIES.iter().fold(page, |page, (entry, key)| without_invalid(&page, entry, key));
        Ok(HttpResponse::from_parts(head, page.into()))
    }
}

/// The text of the first element with this name, still escaped. Texts in XML have no `<`.
pub(crate) fn element_text<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}"))?;
    rest.split_once('>')?.1.split('<').next()
}

fn without_invalid(page: &str, entry: &str, key: &str) -> String {
    let (open, close) = (format!("<{entry}>"), format!("</{entry}>"));
    let is_path = |key: &str| {
        quick_xml::escape::unescape(key).is_ok_and(|key| !key.starts_with('/') && Path::parse(key).is_ok())
    };
    let mut kept = String::with_capacity(page.len());
    for piece in page.split_inclusive(&close) {
        let found = piece.split_once(&open).filter(|_| piece.ends_with(&close));
        match found.and_then(|(before, inside)| Some((before, element_text(inside, key)?))) {
            Some((before, key)) if !is_path(key) => {
                tracing::debug!(key, "object skipped: its key is not a valid path");
                kept.push_str(before);
            }
            _ => kept.push_str(piece),
        }
    }
    kept
}
