//! The answer to a request: its body in the expected format, or a message that says what is wrong.
//!
//! Proxies and other services also answer with JSON and status 200. So a reader names a field that the real answer
//! always has, and an answer without it is an error instead of an empty list.

use reqwest::StatusCode;
use reqwest::header::HeaderMap;
use serde_json::Value;

use crate::document::{Document, parse_xml};
use crate::{ApiError, Result};

/// Fields with their values, any of which shows that an answer comes from the right API.
pub type ListMarks = [(&'static str, &'static str)];

/// Its readers fail unless the status is a success.
pub struct Reply {
    /// Method and URL, for messages.
    pub place: String,
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Vec<u8>,
    pub(super) is_discovery: bool,
}

impl Reply {
    /// The status of the response.
    pub fn status(&self) -> u16 {
        self.status.as_u16()
    }

    pub(super) fn is_throttled(&self) -> bool {
        self.status == StatusCode::TOO_MANY_REQUESTS
            || (matches!(self.status(), 400 | 503)
                && matches!(
                    self.error_code().as_deref(),
                    Some("RequestLimitExceeded" | "Throttling" | "ThrottlingException")
                ))
    }

    /// The value of a header; empty if there is none.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// The provider's name of the error, such as `UnauthorizedOperation`.
    pub fn error_code(&self) -> Option<String> {
        let body = serde_json::from_slice(&self.body).ok().or_else(|| parse_xml(&self.body).ok())?;
        let paths = [
            "error.status",
            "error.code",
            "error",
            "__type",
            "Response.Errors.Error.Code",
            "ErrorResponse.Error.Code",
        ];
        let is_name = |code: &String| {
            (1..60).contains(&code.len()) && code.chars().all(|c| c.is_ascii_alphabetic() || "._".contains(c))
        };
        paths.iter().map(|path| body.text(path)).find(is_name)
    }

    /// The body as it is.
    pub fn bytes(&self) -> Result<&[u8]> {
        let fix = match self.status.as_u16() {
            200..300 => return Ok(&self.body),
            300..400 => "; it is a redirect, so check the address",
            400 | 404 | 422 if !self.is_discovery => "; check the settings of this login",
            400 | 404 | 422 => "; check the address, names and filters of this service discovery",
            401 | 403 => "; check the credentials and their permissions",
            429 if !self.is_discovery => "; the provider limits the rate of logins",
            429 => "; raise `refresh_interval`",
            _ => "",
        };
        let code = self.error_code().map(|code| format!(" ({code})")).unwrap_or_default();
        Err(ApiError::Status { status: self.status, advice: code + fix }.context(&self.place))
    }

    /// The body as text, trimmed.
    pub fn text(&self) -> Result<String> {
        Ok(String::from_utf8_lossy(self.bytes()?).trim().to_owned())
    }

    /// The error for a body of the wrong kind.
    pub fn unexpected(&self, expected: &str) -> ApiError {
        format!("{}: the answer is not {expected}; check the address of the server", self.place).into()
    }

    /// The body as a JSON object.
    pub fn object(&self) -> Result<Value> {
        serde_json::from_slice(self.bytes()?).map(Value::Object).map_err(|_| self.unexpected("a JSON object"))
    }

    /// The body as a JSON object that has `field`.
    pub fn object_with(&self, field: &str) -> Result<Value> {
        let object = Some(self.object()?).filter(|object| !object.at(field).is_null());
        object.ok_or_else(|| self.unexpected(&format!("a JSON object with {field:?}")))
    }

    /// The body as a JSON object whose field `list` is a list of objects. Only with one of `marks` it may lack that field.
    pub fn page(&self, list: &str, marks: &ListMarks) -> Result<Value> {
        let page = self.object()?;
        let is_page = match page.get(list) {
            Some(Value::Array(items)) => items.iter().all(Value::is_object),
            Some(other) => other.is_null(),
            None => marks.iter().any(|(field, value)| page[field] == *value),
        };
        if is_page {
            Ok(page)
        } else {
            Err(self.unexpected(&format!("a JSON object with the list {list:?}")))
        }
    }

    /// The body as a JSON list whose items all have a text or number at `path`. Servers written in Go send `null` for an
    /// empty list.
    pub fn list_with(&self, path: &str) -> Result<Vec<Value>> {
        let list = serde_json::from_slice(self.bytes()?).map(Option::<Vec<Value>>::unwrap_or_default).ok();
        let list = list.filter(|items| items.iter().all(|item| !item.text(path).is_empty()));
        list.ok_or_else(|| self.unexpected("a JSON list of the expected items"))
    }

    /// The content of the root element, which must have this name.
    pub fn xml(&self, root: &str) -> Result<Value> {
        let content =
            parse_xml(self.bytes()?).ok().and_then(|mut document| document.get_mut(root).map(Value::take));
        content.ok_or_else(|| self.unexpected(&format!("an XML document <{root}>")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_login_does_not_speak_of_discovery() {
        for (status, word) in
            [(StatusCode::BAD_REQUEST, "discovery"), (StatusCode::TOO_MANY_REQUESTS, "refresh")]
        {
            for is_discovery in [false, true] {
                let (place, headers, body) = Default::default();
                let why =
                    Reply { place, status, headers, body, is_discovery }.text().unwrap_err().to_string();
                assert_eq!(
                    (why.contains(word), why.contains("login")),
                    (is_discovery, !is_discovery),
                    "{why}"
                );
            }
        }
    }
}
