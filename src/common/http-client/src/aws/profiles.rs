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
        let text = read_file(&path)?;
        let found = entries(&text, |section| section.trim_start_matches("profile ").trim() == name);
        settings.extend(found.map(|(key, value)| (key.to_ascii_lowercase(), value.to_owned())));
    }
    Ok(settings)
}

/// The keys and values of the selected sections of such a file, in order, without comments and quotes.
pub fn entries(text: &str, selects: impl Fn(&str) -> bool) -> impl Iterator<Item = (&str, &str)> {
    let mut is_selected = false;
    text.lines().filter_map(move |line| {
        let marks = [" #", " ;", "\t#", "\t;"];
        let line = marks.iter().fold(line, |line, mark| line.split(mark).next().unwrap_or(line)).trim();
        if let Some(header) = line.strip_prefix('[') {
            is_selected = selects(header.split(']').next().unwrap_or(header).trim());
            return None;
        }
        let (key, value) = line.split_once('=').filter(|_| is_selected)?;
        Some((key.trim(), value.trim().trim_matches('"')))
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn entries_come_from_the_selected_section() {
        let text = "[a]# first\r\nkey = \"x\"\t; note\r\ntoken=t==\n[b]\nkey=y\n";
        assert_eq!(
            Vec::from_iter(super::entries(text, |name| name == "a")),
            [("key", "x"), ("token", "t==")]
        );
    }
}
