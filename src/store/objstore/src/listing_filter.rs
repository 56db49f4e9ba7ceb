//! Removes objects from listings whose keys are no paths: with `//`, `..` or control characters, and the markers of folders.
//!
//! Other programs may write any key, and `object_store` fails a whole listing for one of them. No file of a block has
//! such a key. S3, GCS and Azure all list in XML. Bound: one page of a listing is in memory.

use object_store::path::Path;

/// Elements for objects and folders, each with the element that has its key: of S3 and GCS, then of Azure.
const ENTRIES: [(&str, &str); 4] =
    [("Contents", "Key"), ("CommonPrefixes", "Prefix"), ("Blob", "Name"), ("BlobPrefix", "Name")];

/// A page of a listing without such objects.
pub(crate) fn filter(page: String) -> String {
    ENTRIES.iter().fold(page, |page, (entry, key)| without_invalid(&page, entry, key))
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
            Some((before, key)) if !is_path(key) || key.ends_with('/') && !entry.contains("Prefix") => {
                tracing::debug!(key, "object skipped: its key is not a valid path");
                kept.push_str(before);
            }
            _ => kept.push_str(piece),
        }
    }
    kept
}
