//! The directory of a CA and the directory of a node. Each file is replaced atomically, and only its owner can read it.

use std::fs::{self, DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use koios_auth::file_value::FileReader;
use koios_cluster::KeyRing;
use koios_cluster::gossip::key_ring::SECRET_CHARS_MIN;
use koios_tls::{Authority, KeyedChain, NodeTls, Revocations};
use serde::{Deserialize, Serialize};

pub const CAS: &str = "ca.crt";
pub const CA_KEY: &str = "ca.key";
pub const JOIN_TOKEN: &str = "join-token";
pub const REVOKED: &str = "revoked.txt";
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
pub fn read_node(dir: &Path, files: &mut FileReader) -> Result<NodeTls, String> {
    let layout = LAYOUTS.iter().find(|names| dir.join(names[0]).exists()).unwrap_or(&LAYOUTS[0]);
    let [chain, key, cas] = layout.map(|name| files.text(&dir.join(name)));
    let [crls, revoked] =
        [CRLS, REVOKED].map(|name| files.optional(&dir.join(name)).map(Option::unwrap_or_default));
    let located = |why| format!("{}: {why}", dir.display());
    let own = KeyedChain::parse(&chain?, &key?).map_err(located)?;
    NodeTls::new(own, &cas?, &crls?, Revocations::parse(&revoked?).map_err(located)?).map_err(located)
}

/// Reads join tokens, one on each line. The first one is sent, and all are accepted.
pub fn read_tokens(path: &Path) -> Result<Vec<KeyRing>, String> {
    let text = FileReader::default().text(path)?;
    let tokens =
        Vec::from_iter(text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')));
    if tokens.is_empty() || tokens.iter().any(|token| token.len() < SECRET_CHARS_MIN) {
        return Err(format!("{}: a join token has at least {SECRET_CHARS_MIN} characters", path.display()));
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
pub fn read_authority(dir: &Path) -> Result<(Authority, Trust), String> {
    let mut files = FileReader::default();
    let (key, cas) = (files.text(&dir.join(CA_KEY))?, files.text(&dir.join(CAS))?);
    let authority = Authority::open(&cas, &key).map_err(|why| format!("{}: {why}", dir.display()))?;
    Ok((authority, Trust { cas, revoked: files.optional(&dir.join(REVOKED))?.unwrap_or_default() }))
}

/// Updates the directory of a node. `own` is a new certificate and its key.
pub fn write_node(dir: &Path, trust: &Trust, own: Option<(String, String)>) -> Result<(), String> {
    write(dir, CAS, &trust.cas)?;
    add_revoked(dir, &trust.revoked)?;
    own.map_or(Ok(()), |(certificate, key)| {
        write(dir, KEY, &key).and_then(|()| write(dir, CERTIFICATE, &certificate))
    })
}

/// The list only grows, so an outdated copy of the CA's directory takes no revocation back.
pub fn add_revoked(dir: &Path, lines: &str) -> Result<(), String> {
    let known = FileReader::default().optional(&dir.join(REVOKED))?.unwrap_or_default();
    write(dir, REVOKED, &Revocations::parse(&format!("{known}\n{lines}"))?.text())
}

/// Replaces a file unless it has this text. It keeps its owner and permissions, so root can renew a node's files.
pub fn write(dir: &Path, name: &str, text: &str) -> Result<(), String> {
    let (path, temporary) = (dir.join(name), dir.join(format!(".{name}.new")));
    if fs::read(&path).is_ok_and(|known| known == text.as_bytes()) {
        return Ok(());
    }
    let replace = || {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let _ = fs::remove_file(&temporary);
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
        if let Ok(old) = path.metadata()
            && std::os::unix::fs::fchown(&file, Some(old.uid()), Some(old.gid())).is_ok()
        {
            file.set_permissions(old.permissions())?;
        }
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, &path)?;
        File::open(dir)?.sync_all()
    };
    replace().map_err(|e| format!("cannot write {}: {e}", path.display()))
}
