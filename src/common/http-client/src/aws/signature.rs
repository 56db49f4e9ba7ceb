//! AWS Signature Version 4 for services other than S3, by the signer of `object_store`.

use http::header::{CONTENT_TYPE, HOST};
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpRequest;
use reqwest::{Request, RequestBuilder};
use url::{Position, Url};

use crate::Result;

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

/// All that a signature depends on besides the request and the time.
pub struct Signature<'a> {
    /// Who signs.
    pub credentials: Credentials,
    /// Such as `eu-west-1`.
    pub region: &'a str,
    /// Such as `ec2`.
    pub service: &'a str,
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
        let Credentials { key_id, secret, session_token } = self.credentials.clone();
        // The signer would panic.
        let in_headers = [&key_id, session_token.as_deref().unwrap_or_default(), self.region, self.service];
        if in_headers.iter().any(|text| text.contains(char::is_control)) {
            return Err("the AWS credentials or the region contain a control character".into());
        }
        // AWS checks the signature against the path without empty segments.
        while request.url().path().contains("//") {
            let path = request.url().path().replace("//", "/");
            request.url_mut().set_path(&path);
        }
        let mut copy = signed_parts(request).ok_or("the host of the request cannot be signed")?;
        let keys = AwsCredential { key_id, secret_key: secret, token: session_token };
        let signer = AwsAuthorizer::new(&keys, self.service, self.region);
        signer.try_authorize(&mut copy, None).map_err(|e| e.to_string())?;
        copy.headers_mut().values_mut().for_each(|value| value.set_sensitive(true));
        request.headers_mut().extend(copy.into_parts().0.headers);
        Ok(())
    }
}

/// The request as the server gets it, without the headers that a proxy may change.
fn signed_parts(request: &Request) -> Option<HttpRequest> {
    let (url, headers) = (request.url(), request.headers());
    let host = headers.get(HOST).map_or(Ok(url.authority()), |host| host.to_str()).ok()?;
    let url =
        Url::parse(&format!("{}://{host}{}", url.scheme(), &url[Position::BeforePath..Position::AfterQuery]));
    let body = request.body().and_then(reqwest::Body::as_bytes).unwrap_or_default();
    let mut copy = http::Request::builder().method(request.method()).uri(url.ok()?.as_str());
    for (name, value) in
        headers.iter().filter(|(name, _)| *name == CONTENT_TYPE || name.as_str().starts_with("x-amz-"))
    {
        copy = copy.header(name, value);
    }
    copy.body(body.to_vec().into()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signed(url: &str, key_id: &str) -> Result<Request> {
        let credentials = Credentials { key_id: key_id.into(), secret: "b".into(), session_token: None };
        let mut request = Request::new(reqwest::Method::POST, url.parse().unwrap());
        Signature { credentials, region: "x", service: "aps" }.sign(&mut request).map(|()| request)
    }

    #[test]
    fn a_path_is_cleaned_before_it_is_signed_and_sent() {
        let request = signed("http://h//a///./b%20c?d=//", "a").unwrap();
        assert_eq!(request.url().as_str(), "http://h/a/b%20c?d=//");
        assert_eq!(signed_parts(&request).unwrap().uri(), request.url().as_str());
        assert!(request.headers()["authorization"].to_str().unwrap().contains("/x/aps/aws4_request"));
    }

    #[test]
    fn a_key_with_a_line_break_is_refused() {
        assert!(signed("http://h/", "a\n").unwrap_err().to_string().contains("control character"));
    }
}
