//! Signs requests to Oracle Cloud, with the key of a user or with a session of the instance that the node runs on.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{KeyPair, RSA_PKCS1_SHA256, RsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use koios_http_client::api::Api;
use koios_http_client::credentials::{env, hex, metadata_client};
use koios_http_client::document::Document;
use koios_http_client::oauth2::rsa_key;
use koios_model::Clock;
use koios_tls::Certificate;
use reqwest::RequestBuilder;
use serde_json::json;

use crate::{Provider, Result};

/// A session lasts 20 minutes. The file of a key is read again after the same time.
const LIFETIME_S: u64 = 600;

pub(crate) struct Signer {
    pub(super) tenancy: String,
    /// Of the realm, such as `oraclecloud.com`.
    pub(super) domain: String,
    key_id: String,
    key: RsaKeyPair,
    clock: Arc<dyn Clock>,
}

impl Signer {
    /// A signer, and its lifetime in seconds.
    pub(super) async fn log_in(provider: &Provider) -> Result<(Arc<Self>, u64)> {
        let is_user = provider.config.text("auth") == "api_key";
        let signer = if is_user { Self::of_user(provider)? } else { Self::of_instance(provider).await? };
        Ok((Arc::new(signer), LIFETIME_S))
    }

    fn of_user(provider: &Provider) -> Result<Self> {
        let key = rsa_key(&provider.secret("key_file")?).ok_or(
            "`key_file` must hold an RSA key of at least 2048 bits, as PEM without a passphrase; \
             `openssl pkey -in FILE -out NEW_FILE` removes one",
        )?;
        Ok(Self {
            tenancy: provider.config.text("tenancy").to_owned(),
            domain: env("OCI_DEFAULT_REALM").unwrap_or_else(|| "oraclecloud.com".to_owned()),
            key_id: ["tenancy", "user", "fingerprint"].map(|key| provider.config.text(key)).join("/"),
            key,
            clock: provider.clock.clone(),
        })
    }

    /// The certificate of the instance vouches for a new key, which then signs with the token that it gets.
    async fn of_instance(provider: &Provider) -> Result<Self> {
        let client = metadata_client(&provider.clock);
        let url = env("OCI_METADATA_BASE_URL").unwrap_or_else(|| "http://169.254.169.254/opc/v2".to_owned());
        let metadata = Api::new(&client, url).header("authorization", "Bearer Oracle");
        let region = metadata.get("/instance/regionInfo", &[]).await?.object_with("regionIdentifier")?;
        let certificate = without_armor(&metadata.get("/identity/cert.pem", &[]).await?.text()?);
        let intermediate = without_armor(&metadata.get("/identity/intermediate.pem", &[]).await?.text()?);
        let key = rsa_key(&metadata.get("/identity/key.pem", &[]).await?.text()?);
        let der = BASE64.decode(&certificate).unwrap_or_default();
        let tenancy = tenancy_of(&der).ok_or("the certificate of the instance names no tenancy")?;
        let fingerprint: Vec<_> = digest(&SHA256, &der).as_ref().iter().map(|byte| hex([*byte])).collect();
        let instance = Self {
            key_id: format!("{tenancy}/fed-x509-sha256/{}", fingerprint.join(":")),
            tenancy,
            domain: region.text("realmDomainComponent"),
            key: key.ok_or("the key of the instance is no RSA key")?,
            clock: provider.clock.clone(),
        };
        let key = RsaKeyPair::generate(KeySize::Rsa2048).map_err(|_| "cannot make a key for the session")?;
        let public_key = key.public_key().as_der().map(|der| BASE64.encode(der.as_ref()));
        let body = json!({
            "certificate": certificate,
            "intermediateCertificates": [intermediate],
            "publicKey": public_key.map_err(|_| "cannot encode the key of the session")?,
            "fingerprintAlgorithm": "SHA256",
        });
        let auth =
            provider.api(format!("https://auth.{}.{}", region.text("regionIdentifier"), instance.domain));
        let request = instance.signed(auth.post("/v1/x509").await?.body(body.to_string()))?;
        let token = auth.send(request).await?.object_with("token")?.text("token");
        Ok(Self { key_id: format!("ST${token}"), key, ..instance })
    }

    /// The format is that of the draft "Signing HTTP Messages", version 8.
    pub(super) fn signed(&self, request: RequestBuilder) -> Result<RequestBuilder> {
        let (client, request) = request.build_split();
        let request = request?;
        let url = request.url();
        let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
        let now = chrono::DateTime::from_timestamp_millis(self.clock.now_ms()).unwrap_or_default();
        let mut headers = vec![
            (
                "(request-target)",
                format!("{} {}{query}", request.method().as_str().to_lowercase(), url.path()),
            ),
            ("date", now.format("%a, %d %b %Y %T GMT").to_string()),
        ];
        // The only request with a body is the login, whose signature leaves out the host.
        match request.body().and_then(reqwest::Body::as_bytes) {
            None => headers.push(("host", url.authority().to_owned())),
            Some(body) => headers.extend([
                ("content-length", body.len().to_string()),
                ("content-type", "application/json".to_owned()),
                ("x-content-sha256", BASE64.encode(digest(&SHA256, body))),
            ]),
        }
        let lines: Vec<_> = headers.iter().map(|(name, value)| format!("{name}: {value}")).collect();
        let mut signature = vec![0; self.key.public_modulus_len()];
        self.key
            .sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), lines.join("\n").as_bytes(), &mut signature)
            .map_err(|_| "cannot sign the request")?;
        let names: Vec<_> = headers.iter().map(|(name, _)| *name).collect();
        let authorization = format!(
            r#"Signature version="1",headers="{}",keyId="{}",algorithm="rsa-sha256",signature="{}""#,
            names.join(" "),
            self.key_id,
            BASE64.encode(signature)
        );
        let request = RequestBuilder::from_parts(client, request).header("authorization", authorization);
        let sent = headers.into_iter().filter(|(name, _)| !["(request-target)", "host"].contains(name));
        Ok(sent.fold(request, |request, (name, value)| request.header(name, value)))
    }
}

/// The Base64 text of a PEM file with one object.
fn without_armor(pem: &str) -> String {
    pem.lines().map(str::trim).filter(|line| !line.starts_with("-----")).collect()
}

fn tenancy_of(certificate: &[u8]) -> Option<String> {
    let units = Certificate::parse(certificate)?.organizational_units;
    units.iter().find_map(|unit| unit.strip_prefix("opc-tenant:")).map(str::to_owned)
}
