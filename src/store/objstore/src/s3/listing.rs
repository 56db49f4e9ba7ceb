//! Listings of stores that have only the first version of ListObjects. `object_store` has only the second.

use http::Uri;

use crate::listing_filter::element_text;
use crate::small_request::RequestError;

/// The request of version 1 for the same page.
pub(super) fn as_v1(uri: &Uri) -> Result<Uri, RequestError> {
    let text = uri.to_string();
    let (path, query) = text.split_once('?').unwrap_or((&text, ""));
    let pairs = query.split('&').filter(|pair| *pair != "list-type=2");
    let query = Vec::from_iter(pairs.map(|pair| pair.replace("continuation-token=", "marker="))).join("&");
    Ok(format!("{path}?{query}").trim_end_matches('?').parse()?)
}

/// The page with a token for the next one, if there is one. Without it, the rest of the bucket would look deleted.
pub(super) fn with_token(page: &str, is_v1: bool) -> Result<String, RequestError> {
    let text = |name| element_text(page, name).filter(|text| !text.trim().is_empty());
    if text("IsTruncated") != Some("true") || !is_v1 && text("NextContinuationToken").is_some() {
        return Ok(page.to_owned());
    }
    if !is_v1 {
        return Err("the store does not implement ListObjectsV2. Set list_objects_version: v1".into());
    }
    let last = |entry, key| element_text(page.rsplit_once(entry)?.1, key);
    let entries = [last("<Contents>", "Key"), last("<CommonPrefixes>", "Prefix")].into_iter().flatten();
    let marker = text("NextMarker").or(entries.max_by_key(|key| quick_xml::escape::unescape(key).ok()));
    let (marker, (start, end)) =
        marker.zip(page.rsplit_once("</")).ok_or("a truncated listing has no marker")?;
    // Some stores send a token in both versions.
    let start = start.replace("NextContinuationToken>", "Unused>");
    Ok(format!("{start}<NextContinuationToken>{marker}</NextContinuationToken></{end}"))
}
