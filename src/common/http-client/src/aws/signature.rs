//! AWS Signature Version 4, for services other than S3.

use std::collections::BTreeMap;

use aws_lc_rs::{digest, hmac};
use koios_model::timestamp::rfc3339;
use reqwest::header::HeaderValue;
use reqwest::{Request, RequestBuilder};

use crate::Result;
use crate::api::encode;
use crate::credentials::hex;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// The keys of an account or a role.
#[derive(Clone)]
pub struct Credentials {
    /// The access key id.
    pub key_id: String,
    /// The secret access key.
    pub secret: String,
    /// Set for temporary credentials.
    pub session_token: Option<String>,
}

/// All that a signature depends on besides the request.
pub struct Signature<'a> {
    /// Who signs.
    pub credentials: Credentials,
    /// Such as `eu-west-1`.
    pub region: &'a str,
    /// Such as `ec2`.
    pub service: &'a str,
    /// The time of the request.
    pub now_ms: i64,
}

impl Signature<'_> {
    /// Builds the request and signs it.
    pub fn signed(&self, request: RequestBuilder) -> Result<RequestBuilder> {
        let (client, request) = request.build_split();
        let mut request = request?;
        self.sign(&mut request)?;
        Ok(RequestBuilder::from_parts(client, request))
    }

    pub(super) fn sign(&self, request: &mut Request) -> Result<()> {
        let Credentials { key_id, secret, session_token } = &self.credentials;
        // AWS checks the signature against the path without empty segments.
        while request.url().path().contains("//") {
            let path = request.url().path().replace("//", "/");
            request.url_mut().set_path(&path);
        }
        let time = format!("{:.15}Z", rfc3339(self.now_ms).replace(['-', ':'], ""));
        set_header(request, "x-amz-date", &time)?;
        if let Some(token) = session_token {
            set_header(request, "x-amz-security-token", token)?;
        }
        let (canonical, names) = canonical_request(request);
        let scope = format!("{time:.8}/{}/{}/aws4_request", self.region, self.service);
        let text = format!("{ALGORITHM}\n{time}\n{scope}\n{}", sha256(canonical.as_bytes()));
        // Each part of the scope derives the next key, and the last key signs the text.
        let signature =
            scope.split('/').chain([&*text]).fold(format!("AWS4{secret}").into_bytes(), |key, part| {
                hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
            });
        let value = format!(
            "{ALGORITHM} Credential={key_id}/{scope}, SignedHeaders={names}, Signature={}",
            hex(signature)
        );
        set_header(request, "authorization", &value)
    }
}

fn sha256(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes))
}

fn set_header(request: &mut Request, name: &'static str, value: &str) -> Result<()> {
    let mut value =
        HeaderValue::from_str(value).map_err(|_| "the AWS credentials contain a control character")?;
    value.set_sensitive(true);
    request.headers_mut().insert(name, value);
    Ok(())
}

/// The canonical form, and the names of the headers in it.
fn canonical_request(request: &Request) -> (String, String) {
    let url = request.url();
    let mut headers = BTreeMap::from([("host", &url[url::Position::BeforeHost..url::Position::AfterPort])]);
    let all = request
        .headers()
        .iter()
        .map(|(name, value)| (name.as_str(), value.to_str().unwrap_or_default().trim()));
    headers.extend(
        all.filter(|(name, _)| matches!(*name, "host" | "content-type") || name.starts_with("x-amz-")),
    );
    let names = headers.keys().copied().collect::<Vec<_>>().join(";");
    let mut query: Vec<_> = url.query_pairs().map(|(name, value)| [encode(&name), encode(&value)]).collect();
    query.sort();
    let lines = [
        request.method().to_string(),
        url.path().split('/').map(encode).collect::<Vec<_>>().join("/"),
        query.iter().map(|pair| pair.join("=")).collect::<Vec<_>>().join("&"),
        headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect(),
        names.clone(),
        sha256(request.body().and_then(reqwest::Body::as_bytes).unwrap_or_default()),
    ];
    (lines.join("\n"), names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_cleaned_before_it_is_signed_and_sent() {
        let credentials = Credentials { key_id: "a".into(), secret: "b".into(), session_token: None };
        let signature = Signature { credentials, region: "x", service: "aps", now_ms: 0 };
        let [clean, joined] = ["http://h/a/b%20c?d=//", "http://h//a///./b%20c?d=//"].map(|url| {
            let mut request = Request::new(reqwest::Method::POST, url.parse().unwrap());
            signature.sign(&mut request).unwrap();
            (request.url().to_string(), request.headers()["authorization"].clone())
        });
        assert_eq!((&*clean.0, &clean), ("http://h/a/b%20c?d=//", &joined));
    }
}
