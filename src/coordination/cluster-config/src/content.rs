//! The transfer format of a configuration, from a node that has it to a node that follows it.
//!
//! Selects the parts that may be transferred and reads the files that they refer to. The format is JSON,
//! compressed, and encrypted with the cluster secret if there is one. Without a secret, jobs that contain a
//! secret or refer to files are omitted, and `left_out` lists them. Limits: `FILES_MAX` files, `BYTES_MAX`
//! bytes in total. The functions block, so do not call them on async threads.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use koios_cluster::KeyRing;
use koios_cluster::gossip::sealed;
use koios_config::{Config, expand_globs};
use koios_model::format::{hex, unhex};
use koios_peer_calls::Json;
use koios_rules::RuleText;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh64::xxh64;

/// Maximum number of files.
pub const FILES_MAX: usize = 1_000;
/// Maximum size of text and files, bytes. Encoded as hexadecimal, they fit into one message between nodes.
pub const BYTES_MAX: usize = 7 << 20;
/// Maximum uncompressed size, bytes. Files that are not UTF-8 take twice their size.
const UNPACKED_MAX: usize = 4 * BYTES_MAX;

const NEEDS_SECRET: &str = "set --cluster.secret-file on every node, so that it is sent encrypted";

/// A file that the configuration refers to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedFile {
    /// Directory, as in the configuration of the source node.
    pub dir: PathBuf,
    /// File name.
    pub name: String,
    /// Content, in any encoding.
    #[serde(with = "as_text")]
    pub bytes: Vec<u8>,
}

/// A part of the configuration that is not transferred.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OmittedPart {
    /// Name of the part.
    pub what: String,
    /// Reason.
    pub why: String,
    /// How to fix it.
    pub advice: String,
}

/// A configuration for other nodes.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct ConfigurationContent {
    /// Digest of all parts, see `parts`.
    pub digest: u64,
    /// Since when a node has had exactly this configuration, milliseconds.
    pub since: i64,
    /// YAML, with the secrets of its jobs.
    pub text: String,
    /// Files that it refers to.
    pub files: Vec<CopiedFile>,
    /// Rule files. They need no encryption, because `/api/v1/rules` shows them to everyone.
    #[serde(default)]
    pub rules: Vec<RuleText>,
    /// Parts of the configuration that followers do not get.
    pub left_out: Vec<OmittedPart>,
    /// Digests of all parts by name, including the omitted ones.
    pub parts: BTreeMap<String, u64>,
    /// Whether it must be encrypted for the transfer.
    pub is_secret: bool,
}

/// Digests of the parts of a configuration. They do not include secrets or file contents.
pub fn parts(config: &Config) -> BTreeMap<String, u64> {
    config.cluster_part().shown().map(|(name, text)| (name, xxh64(text.as_bytes(), 0))).collect()
}

/// One digest for all parts.
pub fn digest(parts: &BTreeMap<String, u64>) -> u64 {
    let all: String = parts.iter().map(|(name, digest)| format!("{name}\n{digest}\n")).collect();
    xxh64(all.as_bytes(), 0)
}

impl ConfigurationContent {
    /// The parts of a configuration that other nodes may use. Includes the files that they refer to if
    /// `is_encrypted`.
    pub fn of(config: &Config, since: i64, is_encrypted: bool) -> Self {
        let part = config.cluster_part();
        let parts = parts(config);
        let mut files = Files::default();
        let mut left_out = Vec::new();
        let mut refuse = |what: String, why: &str, advice: &str| {
            left_out.push(OmittedPart { what, why: why.to_owned(), advice: advice.to_owned() });
        };
        let named =
            Vec::from_iter(config.koios.security.clone().paths_mut().into_iter().map(|path| path.clone()));
        if is_encrypted && let Err(why) = files.add(&named) {
            refuse(
                "the files of koios.security".to_owned(),
                &why,
                "give the nodes a configuration file of their own",
            );
        }
        let mut taken = Vec::new();
        let of_sets = || config.alerting.alertmanagers.iter().flat_map(|set| set.targets.paths()).collect();
        let alerting = part.alerting.iter().map(|section| (section, of_sets(), section.name.clone()));
        let of_queues = || {
            config
                .remote_write
                .clone()
                .iter_mut()
                .flat_map(|queue| queue.paths_mut())
                .map(|path| path.clone())
                .collect()
        };
        let queues = part.remote_write.iter().map(|section| (section, of_queues(), section.name.clone()));
        let jobs = part.jobs.iter().zip(&config.scrape_configs);
        let jobs = jobs.map(|(job, read)| (job, read.paths(), format!("job {}", job.name)));
        let of_tracing = config.tracing.as_ref().map(|tracing| tracing.http.files()).unwrap_or_default();
        let of_remotes = config.remote_read.iter().flat_map(|remote| remote.http.files()).collect();
        let sections =
            [(&part.remote_read, of_remotes), (&part.otlp, Vec::new()), (&part.tracing, of_tracing)]
                .into_iter();
        let sections =
            sections.filter_map(|(section, named)| section.as_ref().map(|s| (s, named, s.name.clone())));
        for (job, named, what) in jobs.chain(alerting).chain(queues).chain(sections) {
            if job.has_secret && !is_encrypted {
                refuse(what, "it contains a secret", NEEDS_SECRET);
            } else if !named.is_empty() && !is_encrypted {
                refuse(what, "it refers to files", NEEDS_SECRET);
            } else if let Err(why) = files.add(&named) {
                refuse(what, &why, "give the nodes a configuration file of their own");
            } else {
                taken.push(job);
            }
        }
        let text = part.text(true, &|job| taken.contains(&job));
        Self {
            digest: digest(&parts),
            since,
            text,
            files: files.found.into_values().collect(),
            rules: Vec::new(),
            left_out,
            parts,
            is_secret: is_encrypted,
        }
    }

    /// Adds the rule files, unless a follower could not send their alerts or they are too large.
    pub fn with_rules(mut self, rules: &[RuleText]) -> Self {
        let omitted = |why: &str, advice: &str| OmittedPart {
            what: "rule_files".into(),
            why: why.into(),
            advice: advice.into(),
        };
        match self.left_out.iter().find(|part| part.what == "alerting") {
            _ if rules.is_empty() => {}
            Some(alerting) => self.left_out.push(omitted("their alerts need `alerting`", &alerting.advice)),
            None if rules.iter().map(|r| r.text.len()).sum::<usize>() > BYTES_MAX => {
                let why = format!("they have more than {} MB", BYTES_MAX >> 20);
                self.left_out.push(omitted(&why, "give the nodes a configuration file of their own"));
            }
            None => self.rules = rules.to_vec(),
        }
        self
    }

    /// Encodes and compresses the configuration. The caller must encrypt it if `is_secret`.
    ///
    /// # Errors
    /// If it is too large.
    pub(crate) fn pack(&self) -> Result<Vec<u8>, String> {
        let text = serde_json::to_vec(self).map_err(|e| e.to_string())?;
        let packed = snap::raw::Encoder::new().compress_vec(&text).map_err(|e| e.to_string())?;
        match packed.len() {
            n if n > BYTES_MAX => {
                Err(format!("the configuration has {n} bytes after compression; the limit is {BYTES_MAX}"))
            }
            _ => Ok(packed),
        }
    }

    fn unpack(packed: &[u8]) -> Result<Self, String> {
        let size = snap::raw::decompress_len(packed).map_err(|e| e.to_string())?;
        if size > UNPACKED_MAX {
            return Err(format!("the configuration has {size} bytes; the limit is {UNPACKED_MAX}"));
        }
        let text = snap::raw::Decoder::new().decompress_vec(packed).map_err(|e| e.to_string())?;
        serde_json::from_slice(&text).map_err(|e| e.to_string())
    }
}

/// An encoded configuration that a node offers to others.
pub struct ConfigurationOffer {
    /// Changes whenever the content changes, including files and secrets, but reveals nothing about them.
    pub revision: String,
    packed: Vec<u8>,
    is_secret: bool,
}

/// The revision of an offer. Unless the caller has it, the content follows in hexadecimal, encrypted or not.
#[derive(Serialize, Deserialize)]
pub struct ConfigurationResponse {
    revision: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    sealed: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    open: Option<String>,
}

impl ConfigurationOffer {
    /// Encodes a configuration.
    ///
    /// # Errors
    /// See `ConfigurationContent::pack`.
    pub(crate) fn of(content: &ConfigurationContent, ring: &KeyRing) -> Result<Self, String> {
        let packed = content.pack()?;
        let revision = ring.proof(&[b"configuration", &packed]);
        Ok(Self { revision, packed, is_secret: content.is_secret })
    }

    /// The response to a node that has the revision `have`. `question` is unique for each request.
    pub fn answer(&self, ring: &KeyRing, question: &str, have: &str) -> Option<ConfigurationResponse> {
        let mut response =
            ConfigurationResponse { revision: self.revision.clone(), sealed: None, open: None };
        if have != self.revision {
            match sealed::seal(ring, question, &self.packed) {
                Some(sealed) => response.sealed = Some(hex(&sealed)),
                None if self.is_secret => return None,
                None => response.open = Some(hex(&self.packed)),
            }
        }
        Some(response)
    }
}

/// Reads a response. Returns its revision, and the configuration if it differs from the one that this node
/// has.
///
/// # Errors
/// If the response is invalid.
pub(crate) fn read_answer(
    ring: &KeyRing,
    question: &str,
    answer: &Json<ConfigurationResponse>,
) -> Result<(String, Option<ConfigurationContent>), String> {
    let ConfigurationResponse { revision, sealed, open } = answer.parse().map_err(|e| e.to_string())?;
    let bytes = |text: Option<String>| text.map(|t| unhex(&t).ok_or("not hexadecimal")).transpose();
    let packed = match (bytes(sealed)?, bytes(open)?) {
        (Some(sealed), _) => {
            sealed::open(ring, question, &sealed).ok_or("it is encrypted with another secret")?
        }
        (None, Some(_)) if ring.has_secret() => return Err("it is not encrypted".to_owned()),
        (None, Some(open)) => open,
        (None, None) => return Ok((revision, None)),
    };
    Ok((revision, Some(ConfigurationContent::unpack(&packed)?)))
}

#[derive(Default)]
struct Files {
    found: BTreeMap<PathBuf, CopiedFile>,
    bytes: usize,
}

impl Files {
    /// Adds all files that match, or none. A missing file is not an error, because it may be created later.
    fn add(&mut self, patterns: &[PathBuf]) -> Result<(), String> {
        let mut new = BTreeMap::new();
        let mut bytes = self.bytes;
        for path in expand_globs(patterns) {
            let Some(file) = (if self.found.contains_key(&path) { None } else { read(&path)? }) else {
                continue;
            };
            bytes += file.bytes.len();
            new.insert(path, file);
            if bytes > BYTES_MAX || self.found.len() + new.len() > FILES_MAX {
                return Err(format!(
                    "it refers to more than {FILES_MAX} files, or to more than {} MB",
                    BYTES_MAX >> 20
                ));
            }
        }
        self.found.extend(new);
        self.bytes = bytes;
        Ok(())
    }
}

fn read(path: &Path) -> Result<Option<CopiedFile>, String> {
    let Ok(found) = fs::metadata(path) else { return Ok(None) };
    if !found.is_file() {
        return Ok(None);
    }
    if found.len() > BYTES_MAX as u64 {
        return Err(format!("{} has more than {} MB", path.display(), BYTES_MAX >> 20));
    }
    let (Ok(bytes), Some(name)) = (fs::read(path), path.file_name()) else { return Ok(None) };
    let dir = path.parent().unwrap_or(Path::new("")).to_owned();
    Ok(Some(CopiedFile { dir, name: name.to_string_lossy().into_owned(), bytes }))
}

/// Bytes in JSON: as text if they are UTF-8, otherwise in hexadecimal.
mod as_text {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &[u8], s: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(bytes) {
            Ok(text) => s.serialize_str(&format!("={text}")),
            Err(_) => s.serialize_str(&super::hex(bytes)),
        }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<u8>, D::Error> {
        let text = String::deserialize(d)?;
        match text.strip_prefix('=') {
            Some(plain) => Ok(plain.as_bytes().to_vec()),
            None => super::unhex(&text).ok_or_else(|| D::Error::custom("not hexadecimal")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(response: &impl Serialize) -> Json<ConfigurationResponse> {
        koios_peer_calls::Body::decode(serde_json::to_vec(response).unwrap()).unwrap()
    }

    const TEXT: &str = "scrape_configs:\n- job_name: open\n- job_name: password\n  basic_auth: {username: u, password: hidden}\n\
                        - job_name: files\n  file_sd_configs: [{files: ['t/*.json']}]\n";

    fn config(dir: &Path) -> Config {
        fs::create_dir_all(dir.join("t")).unwrap();
        // UTF-16, as some editors save it.
        fs::write(dir.join("t/a.json"), b"\xff\xfe[\0]\0\r\0\n\0").unwrap();
        fs::write(dir.join("t/b.json"), "\u{feff}[]\r\n").unwrap();
        koios_config::parse(TEXT, &dir.join("p.yml").to_string_lossy()).unwrap()
    }

    #[test]
    fn without_a_secret_nothing_secret_travels() {
        let dir = tempfile::tempdir().unwrap();
        let (content, ring) =
            (ConfigurationContent::of(&config(dir.path()), 7, false), KeyRing::new("c", &[]));
        let left: Vec<&str> = content.left_out.iter().map(|l| l.what.as_str()).collect();
        assert_eq!(left, ["job password", "job files"]);
        assert!(content.files.is_empty() && !content.text.contains("hidden"));
        let offer = ConfigurationOffer::of(&content, &ring).unwrap();
        let answer = offer.answer(&ring, "q", "").unwrap();
        let (revision, read) = read_answer(&ring, "q", &sent(&answer)).unwrap();
        assert!(read.as_ref() == Some(&content));
        let same = offer.answer(&ring, "q", &revision).unwrap();
        assert!(read_answer(&ring, "q", &sent(&same)).unwrap().1.is_none());
        // Content that was received encrypted is not sent unencrypted.
        let sealed_only = ConfigurationContent::of(&config(dir.path()), 7, true);
        assert!(ConfigurationOffer::of(&sealed_only, &ring).unwrap().answer(&ring, "q", "").is_none());
    }

    #[test]
    fn with_a_secret_all_of_it_travels_sealed_byte_for_byte() {
        let dir = tempfile::tempdir().unwrap();
        let content = ConfigurationContent::of(&config(dir.path()), 7, true);
        let ring = KeyRing::new("c", &["0123456789abcdef".to_owned()]);
        assert!(content.left_out.is_empty() && content.text.contains("hidden"));
        assert_eq!(content.digest, ConfigurationContent::of(&config(dir.path()), 7, false).digest);
        let answer = ConfigurationOffer::of(&content, &ring).unwrap().answer(&ring, "q", "").unwrap();
        let read = read_answer(&ring, "q", &sent(&answer)).unwrap().1.unwrap();
        assert!(read == content);
        assert_eq!(read.files.iter().map(|f| f.name.as_str()).collect::<Vec<_>>(), ["a.json", "b.json"]);
        assert_eq!(read.files[0].bytes, b"\xff\xfe[\0]\0\r\0\n\0");
        assert!(read_answer(&ring, "another question", &sent(&answer)).is_err());
        let open = serde_json::json!({ "revision": "r", "open": hex(&content.pack().unwrap()) });
        assert!(read_answer(&ring, "q", &sent(&open)).is_err(), "somebody without the secret made it up");
    }

    #[test]
    fn too_many_files_stay_where_they_are() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path());
        (0..=FILES_MAX).for_each(|i| fs::write(dir.path().join(format!("t/{i}.json")), "[]").unwrap());
        let content = ConfigurationContent::of(&config, 7, true);
        assert_eq!((content.left_out.len(), content.files.len()), (1, 0));
        assert!(content.left_out[0].why.contains("more than 1000"), "{:?}", content.left_out);
        assert!(content.text.contains("password") && !content.text.contains("files"));
    }
}
