//! The directory of a CA and the directory of a node. Each file is replaced atomically, and only its owner can read it.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use koios_auth::file_value::FileReader;
use koios_cluster::KeyRing;
use koios_cluster::gossip::key_ring::SECRET_CHARS_MIN;
use koios_model::atomic_file::AtomicFile;
use koios_tls::{Authority, KeyedChain, NodeTls, Revocations};
use serde::{Deserialize, Serialize};

use crate::SecurityError;

/// The certificates of the trusted CAs.
pub const CAS: &str = "ca.crt";
/// The key of the CA that signs.
pub const CA_KEY: &str = "ca.key";
/// The join tokens that the CA accepts.
pub const JOIN_TOKEN: &str = "join-token";
/// The list of revoked nodes.
pub const REVOKED: &str = Revocations::FILE;
/// The certificate of a node.
pub const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";
const CRLS: &str = "ca.crl";

/// Certificate, key and CAs as `koios certs` and cert-manager, spiffe-helper, and `spire-agent api fetch` name them.
const LAYOUTS: [[&str; 3]; 3] = [
    [CERTIFICATE, KEY, CAS],
    ["svid.pem", "svid_key.pem", "svid_bundle.pem"],
    ["svid.0.pem", "svid.0.key", "bundle.0.pem"],
];

/// Reads the directory of a node.
pub(super) fn read_node(dir: &Path, files: &mut FileReader) -> Result<NodeTls, SecurityError> {
    let layout = LAYOUTS.iter().find(|names| dir.join(names[0]).exists()).unwrap_or(&LAYOUTS[0]);
    let [chain, key, cas] = layout.map(|name| files.text(&dir.join(name)));
    let [crls, revoked] = [CRLS, REVOKED].map(|name| files.text_or_empty(&dir.join(name)));
    let in_dir = |e| SecurityError::in_path(dir, e);
    let own = KeyedChain::parse(&chain?, &key?).map_err(in_dir)?;
    NodeTls::new(own, &cas?, &crls?, Revocations::parse(&revoked?).map_err(in_dir)?).map_err(in_dir)
}

/// Reads join tokens, one on each line. The first one is sent, and all are accepted.
pub(super) fn read_tokens(path: &Path) -> Result<Vec<KeyRing>, SecurityError> {
    let text = FileReader::default().text(path)?;
    let tokens =
        Vec::from_iter(text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')));
    if tokens.is_empty() || tokens.iter().any(|token| token.len() < SECRET_CHARS_MIN) {
        let reason = format!("a join token has at least {SECRET_CHARS_MIN} characters");
        return Err(SecurityError::in_path(path, reason));
    }
    Ok(tokens.into_iter().map(|token| KeyRing::new(JOIN_TOKEN, &[token.to_owned()])).collect())
}

/// Whom the nodes of a cluster trust.
#[derive(Serialize, Deserialize)]
pub struct Trust {
    /// PEM. There are two during a rotation of the CA.
    pub cas: String,
    /// As `Revocations` reads it.
    pub revoked: String,
}

/// Reads the directory of a CA.
pub fn read_authority(dir: &Path) -> Result<(Authority, Trust), SecurityError> {
    let mut files = FileReader::default();
    let (key, cas) = (files.text(&dir.join(CA_KEY))?, files.text(&dir.join(CAS))?);
    let authority = Authority::open(&cas, &key).map_err(|e| SecurityError::in_path(dir, e))?;
    Ok((authority, Trust { cas, revoked: files.text_or_empty(&dir.join(REVOKED))? }))
}

/// Updates the directory of a node. `own` is a new certificate and its key.
pub fn write_node(dir: &Path, trust: &Trust, own: Option<(String, String)>) -> Result<(), SecurityError> {
    write(dir, CAS, &trust.cas)?;
    add_revoked(dir, &trust.revoked)?;
    own.map_or(Ok(()), |(certificate, key)| {
        write(dir, KEY, &key).and_then(|()| write(dir, CERTIFICATE, &certificate))
    })
}

/// The list only grows, so an outdated copy of the CA's directory takes no revocation back.
pub fn add_revoked(dir: &Path, lines: &str) -> Result<(), SecurityError> {
    let known = FileReader::default().text_or_empty(&dir.join(REVOKED))?;
    let all = Revocations::parse(&format!("{known}\n{lines}"))?;
    write(dir, REVOKED, &all.text())
}

/// Replaces a file unless it has this text. It keeps its owner and permissions, so root can renew a node's files.
pub fn write(dir: &Path, name: &str, text: &str) -> Result<(), SecurityError> {
    let path = dir.join(name);
    if fs::read(&path).is_ok_and(|known| known == text.as_bytes()) {
        return Ok(());
    }
    let replace = || -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let file = AtomicFile::new(&path).temporary(dir.join(format!(".{name}.new"))).private().keep_access();
        Ok(file.write(text.as_bytes())?)
    };
    replace().map_err(|e| SecurityError::Write(path.clone(), e))
}
