//! How a node gets its certificate, the trusted CAs and the revocations from the CA.
//!
//! One request and one response on the gRPC port, both encrypted with the cluster secret and signed with the join token.
//! The response is bound to the request, whose public key is always new. Neither the token nor a private key is sent.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use koios_cluster::KeyRing;
use koios_cluster::gossip::sealed;
use koios_cluster::join::identity::check_name;
use koios_peer_calls::peer_connector::{ByteStream, Dialer};
use koios_tls::{NodeName, Revocations};
use serde::{Deserialize, Serialize};

use super::files::{self, Trust};
use super::{NodeCertificates, Source, frames};
use crate::SecurityError;

/// A certificate is renewed after half of this time, long before the warning. Seconds.
const VALIDITY_S: i64 = 180 * 86_400;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: u32 = 4 << 20;
const PURPOSE: &str = "certificate request";

#[derive(Serialize, Deserialize)]
struct CertificateRequest {
    node: String,
    zone: String,
    public_key: Vec<u8>,
    /// The CA of a certificate that needs no renewal.
    has_one_from: Option<String>,
}

/// A certificate is included if the node needs one.
type Issued = (Trust, Option<String>);

/// JSON, and the proof that its sender has the join token.
type Signed = (String, String);

impl NodeCertificates {
    /// A request and its private key.
    fn request(&self) -> Result<(CertificateRequest, String), SecurityError> {
        let (key, public_key) = koios_tls::generate_key()?;
        let fresh = self.valid().ok().filter(|c| self.now_s() < c.not_before.midpoint(c.not_after));
        let NodeName { node, zone, .. } = self.name.clone();
        Ok((CertificateRequest { node, zone, public_key, has_one_from: fresh.map(|c| c.issuer) }, key))
    }

    fn issue(&self, ca: &Path, request: CertificateRequest) -> Result<Issued, SecurityError> {
        let (authority, trust) = files::read_authority(ca)?;
        let name = NodeName { cluster: self.name.cluster.clone(), zone: request.zone, node: request.node };
        check_name("node name", &name.node)
            .and(check_name("zone", &name.zone))
            .map_err(SecurityError::unusable)?;
        if Revocations::parse(&trust.revoked)?.has_node(&name.node) {
            return Err(SecurityError::Revoked(name.node));
        }
        if request.has_one_from.as_ref() == Some(&authority.certificate.common_name) {
            return Ok((trust, None));
        }
        let certificate =
            authority.issue(&name, &[], &request.public_key, self.now_s()..self.now_s() + VALIDITY_S)?;
        tracing::info!(to = name.node, zone = name.zone, "certificate issued");
        Ok((trust, Some(certificate)))
    }

    pub(super) fn update_from_directory(&self, ca: &Path) -> Result<(), SecurityError> {
        let (request, key) = self.request()?;
        let (trust, certificate) = self.issue(ca, request)?;
        files::write_node(&self.dir, &trust, certificate.zip(Some(key)))
    }

    /// Asks one peer after the other. It is no error if none answers.
    pub(super) async fn update_from_peers(
        &self,
        token: &Path,
        peers: &[SocketAddr],
    ) -> Result<(), SecurityError> {
        let _updating = self.updating.lock().await;
        let tokens = files::read_tokens(token)?;
        let (request, key) = self.request()?;
        let mut result = Ok(());
        for peer in peers {
            match tokio::time::timeout(REQUEST_TIMEOUT, self.request_from(*peer, &tokens[0], &request)).await
            {
                Ok(Some(Ok((trust, certificate)))) => {
                    return files::write_node(&self.dir, &trust, certificate.zip(Some(key)));
                }
                Ok(Some(Err(why))) => result = Err(SecurityError::NotIssued(*peer, why)),
                _ => {}
            }
        }
        result
    }

    /// `None` without a valid response.
    async fn request_from(
        &self,
        peer: SocketAddr,
        token: &KeyRing,
        request: &CertificateRequest,
    ) -> Option<Result<Issued, String>> {
        let text = serde_json::to_string(request).ok()?;
        let signed = serde_json::to_vec(&(&text, token.proof(&[text.as_bytes()]))).ok()?;
        let mut stream = Dialer::new(peer, REQUEST_TIMEOUT).dial().await.ok()?;
        frames::write(&mut stream, &sealed::seal(&self.ring, PURPOSE, &signed)?).await.ok()?;
        let response =
            sealed::open(&self.ring, &text, &frames::read(&mut stream, RESPONSE_BYTES_MAX).await.ok()?)?;
        match serde_json::from_slice::<Result<Signed, String>>(&response).ok()? {
            Ok((issued, proof)) if token.verify_proof(&[text.as_bytes(), issued.as_bytes()], &proof) => {
                serde_json::from_str(&issued).ok().map(Ok)
            }
            other => other.err().map(Err),
        }
    }

    /// Answers the request of a peer, if this node has the CA.
    pub async fn answer(&self, mut stream: Box<dyn ByteStream>) -> io::Result<()> {
        let Source::OwnAuthority(ca) = &self.source else { return Ok(()) };
        let request = sealed::open(&self.ring, PURPOSE, &frames::read(&mut stream, frames::SMALL).await?);
        let request = request
            .ok_or_else(|| io::Error::other("a request for a certificate has another cluster secret"))?;
        let (text, proof): Signed = serde_json::from_slice(&request)?;
        let request = serde_json::from_str(&text)?;
        let response = files::read_tokens(&ca.join(files::JOIN_TOKEN)).and_then(|tokens| {
            let token = tokens.iter().find(|token| token.verify_proof(&[text.as_bytes()], &proof));
            let token = token.ok_or(SecurityError::WrongJoinToken)?;
            let issued = serde_json::to_string(&self.issue(ca, request)?).map_err(SecurityError::unusable)?;
            let proof = token.proof(&[text.as_bytes(), issued.as_bytes()]);
            Ok((issued, proof))
        });
        let response: Result<Signed, String> = response.map_err(String::from);
        let sealed = sealed::seal(&self.ring, &text, &serde_json::to_vec(&response)?).unwrap_or_default();
        frames::write(&mut stream, &sealed).await?;
        response.map(drop).map_err(io::Error::other)
    }
}
