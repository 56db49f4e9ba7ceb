//! The start of a connection between two nodes with a cluster secret; see docs/internals/decisions/security.md.
//!
//! Inside mutual TLS both say who they are, prove the cluster secret for this session, and say whether their policy asks
//! for encryption. Only if neither does, the connection goes on without TLS. An error of the kind `PermissionDenied`
//! means that the callee does not accept this node.

use std::io;
use std::net::IpAddr;

use koios_cluster::KeyRing;
use koios_config::{Transport, ZonePolicy};
use koios_peer_calls::peer_connector::ByteStream;
use koios_tls::{NodeName, NodeTls};
use rustls::pki_types::CertificateDer;
use rustls::{AlertDescription, CertificateError, ConnectionCommon};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{StartHandshake, TlsConnector};

use super::links::VerifiedPeer;
use crate::certificates::{check_name, explain, frames};

type Stream = Box<dyn ByteStream>;

const OTHER_SECRET: &str = "the nodes have different cluster secrets or names";

#[derive(Serialize, Deserialize)]
struct Greeting {
    node: String,
    zone: String,
    proof: String,
}

/// The greeting of the callee and whether it asks for encryption, or why it refuses.
type Response = Result<(Greeting, bool), String>;

/// What TLS has established.
struct Session {
    /// Known only to its two ends, so a proof cannot be used in another session (RFC 9266).
    binding: [u8; 32],
    chain: Vec<CertificateDer<'static>>,
}

impl Session {
    fn of<Side>(tls: &ConnectionCommon<Side>) -> io::Result<Self> {
        let binding = tls
            .export_keying_material([0; 32], b"EXPORTER-Channel-Binding", None)
            .map_err(io::Error::other)?;
        Ok(Self { binding, chain: tls.peer_certificates().unwrap_or_default().to_vec() })
    }
}

/// This node's side of a handshake.
pub struct PeerHandshake<'a> {
    pub name: &'a NodeName,
    pub ring: &'a KeyRing,
    pub tls: std::sync::Arc<NodeTls>,
    /// Whether `tls` is from a CA of the operator, and not made from the cluster secret.
    pub is_certified: bool,
    pub policy: std::sync::Arc<ZonePolicy>,
    pub now_s: i64,
}

impl PeerHandshake<'_> {
    /// The side of the caller.
    pub async fn call(&self, stream: Stream, callee: IpAddr) -> io::Result<(Stream, VerifiedPeer)> {
        let connector = TlsConnector::from(self.tls.client.clone());
        let mut tls = connector.connect(callee.into(), stream).await.map_err(|e| self.explained(e))?;
        let session = Session::of(tls.get_ref().1)?;
        frames::send(&mut tls, &self.greeting(b"caller of", &session)).await?;
        let response: Response = frames::receive(&mut tls).await.map_err(|e| self.explained(e))?;
        let (theirs, they_encrypt) =
            response.map_err(|why| denied(format!("it refuses this node: {why}")))?;
        let encrypts = self.verify(b"callee of", &theirs, &session).map_err(io::Error::other)?;
        frames::send(&mut tls, &encrypts).await?;
        let peer = self.peer(theirs, session, encrypts, they_encrypt);
        if peer.transport == Transport::Mtls {
            return Ok((Box::new(tls), peer));
        }
        // Until the callee has left TLS too, it would read plain bytes as TLS records.
        let mut plain = tls.into_inner().0;
        plain.read_u8().await?;
        Ok((plain, peer))
    }

    /// The side of the callee.
    pub async fn answer(&self, start: StartHandshake<Stream>) -> io::Result<(Stream, VerifiedPeer)> {
        let mut tls = start.into_stream(self.tls.server.clone()).await.map_err(|e| self.explained(e))?;
        let session = Session::of(tls.get_ref().1)?;
        let theirs: Greeting = frames::receive(&mut tls).await?;
        let verified = self.verify(b"caller of", &theirs, &session);
        let response: Response = verified.map(|encrypts| (self.greeting(b"callee of", &session), encrypts));
        frames::send(&mut tls, &response).await?;
        let (_, encrypts) = response.map_err(io::Error::other)?;
        let peer = self.peer(theirs, session, encrypts, frames::receive(&mut tls).await?);
        if peer.transport == Transport::Mtls {
            return Ok((Box::new(tls), peer));
        }
        let mut plain = tls.into_inner().0;
        plain.write_u8(0).await?;
        Ok((plain, peer))
    }

    fn greeting(&self, side: &[u8], session: &Session) -> Greeting {
        let proof = self.ring.proof(&[side, &session.binding]);
        Greeting { node: self.name.node.clone(), zone: self.name.zone.clone(), proof }
    }

    /// Whether the policy asks for encryption with an acceptable peer.
    fn verify(&self, side: &[u8], theirs: &Greeting, session: &Session) -> Result<bool, String> {
        let certificate = self.tls.verify(&session.chain, self.now_s).map_err(|e| explain(&e))?;
        if !self.ring.verify_proof(&[side, &session.binding], &theirs.proof) {
            return Err(OTHER_SECRET.to_owned());
        }
        let claimed = NodeName { node: theirs.node.clone(), zone: theirs.zone.clone(), ..self.name.clone() };
        check_name(&certificate, &claimed)?;
        Ok(self.policy.between(&self.name.zone, &theirs.zone) == Transport::Mtls)
    }

    fn peer(&self, theirs: Greeting, session: Session, encrypts: bool, they_encrypt: bool) -> VerifiedPeer {
        let [wanted, transport] = [they_encrypt, they_encrypt || encrypts]
            .map(|e| if e { Transport::Mtls } else { Transport::Plain });
        let Greeting { node, zone, .. } = theirs;
        VerifiedPeer { node, zone, chain: session.chain, is_certified: self.is_certified, wanted, transport }
    }

    fn explained(&self, error: io::Error) -> io::Error {
        match explained(error) {
            error if error.kind() == io::ErrorKind::PermissionDenied && !self.is_certified => {
                denied(OTHER_SECRET.to_owned())
            }
            error => error,
        }
    }
}

fn denied(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}

fn explained(error: io::Error) -> io::Error {
    use AlertDescription::{CertificateExpired, CertificateRevoked, UnknownCA};
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::AlertReceived(alert @ (UnknownCA | CertificateExpired | CertificateRevoked))) => {
            denied(format!("it refuses the certificate of this node: {alert:?}"))
        }
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            denied("the two nodes have certificates of different CAs".to_owned())
        }
        Some(other) => io::Error::other(explain(other)),
        None => error,
    }
}
