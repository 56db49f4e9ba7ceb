//! All parts of a configuration in which nodes may differ by mistake, for the page `/config`.
//!
//! The digest in gossip has fewer parts, because it decides which node follows which.

use std::collections::BTreeMap;

use koios_cluster::KeyRing;
use koios_config::Config;
use koios_peer_calls::api_calls::SECRETS_OF;
use koios_rules::RuleText;
use xxhash_rust::xxh64::xxh64;

use crate::node_settings::SettingStates;

/// Hexadecimal digits of a digest. So few tell two secrets apart, and are no proof of a guess.
const SECRET_DIGITS: usize = 4;
/// A longer value of a setting is shown as a digest, bytes.
const SHOWN_MAX: usize = 200;

fn digest(text: &str) -> String {
    format!("version {:08x}", xxh64(text.as_bytes(), 0) as u32)
}

/// The parts of the files.
pub(crate) fn of_files(config: &Config, rules: &[RuleText], ring: &KeyRing) -> BTreeMap<String, String> {
    let shared = config.cluster_part();
    let texts = shared.shown().chain(shared.shown_sections()).map(|(name, text)| (name, digest(text)));
    let mut parts = BTreeMap::from_iter(texts);
    for (name, lines) in shared.secret_lines() {
        let proof = ring.proof(&[b"secrets of the configuration", lines.join("\n").as_bytes()]);
        parts.insert(format!("{SECRETS_OF} {name}"), proof[..SECRET_DIGITS].to_owned());
    }
    // Machines may keep the same file in different directories.
    for RuleText { file, text, .. } in rules {
        let of_name =
            parts.entry(format!("rule file {}", file.rsplit('/').next().unwrap_or(file))).or_default();
        *of_name = digest(&format!("{of_name}{text}"));
    }
    parts
}

/// The settings of the cluster, as the node has them.
pub(crate) fn of_settings(states: &SettingStates) -> impl Iterator<Item = (String, String)> {
    states.values().map(|(name, value)| {
        let text = value.to_string();
        (name.clone(), if text.len() > SHOWN_MAX { digest(&text) } else { text })
    })
}
