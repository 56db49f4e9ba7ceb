//! Profiles in `~/.aws/config` and `~/.aws/credentials`.

use std::collections::HashMap;
use std::path::Path;

use crate::Result;
use crate::credentials::{env, in_home, read_file};

/// The settings of one profile. Empty if neither file has it.
pub(super) fn read(name: &str) -> Result<HashMap<String, String>> {
    let mut settings = HashMap::new();
    for (variable, default) in
        [("AWS_CONFIG_FILE", ".aws/config"), ("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")]
    {
        let path = env(variable).unwrap_or_else(|| in_home(default));
        if !Path::new(&path).exists() {
            continue;
        }
        let mut is_selected = false;
        for line in read_file(&path)?.lines() {
            let line =
                [" #", " ;"].iter().fold(line, |line, mark| line.split(mark).next().unwrap_or(line)).trim();
            if let Some(section) = line.strip_prefix('[') {
                is_selected =
                    section.trim_end_matches(']').trim().trim_start_matches("profile ").trim() == name;
            } else if let Some((key, value)) = line.split_once('=').filter(|_| is_selected) {
                settings.insert(key.trim().to_ascii_lowercase(), value.trim().trim_matches('"').to_owned());
            }
        }
    }
    Ok(settings)
}
