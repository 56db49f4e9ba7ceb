//! File name patterns of `rule_files`, `scrape_config_files` and `file_sd_configs`. `*`, `?` and `[a-z]` are
//! expanded in every path element. A pattern matches at most `FILES_MAX` files.

use std::fs;
use std::path::{Path, PathBuf};

use globset::{Glob, GlobMatcher};

/// Maximum number of files per pattern.
const FILES_MAX: usize = 10_000;

/// Lists the files that match the patterns, sorted within each pattern. A path without wildcards is returned
/// as it is, even if there is no such file.
pub fn expand_globs(patterns: &[PathBuf]) -> Vec<PathBuf> {
    patterns.iter().flat_map(|pattern| expand(pattern)).collect()
}

/// Whether the last element of a path matches that of a pattern.
pub fn matches_file_name(pattern: &Path, path: &Path) -> bool {
    let wanted = pattern.file_name().unwrap_or_default();
    let name = path.file_name().unwrap_or_default();
    matcher(&wanted.to_string_lossy()).map_or(wanted == name, |matcher| matcher.is_match(name))
}

fn expand(pattern: &Path) -> Vec<PathBuf> {
    let matchers = Vec::from_iter(pattern.iter().map(|name| (name, matcher(&name.to_string_lossy()))));
    if matchers.iter().all(|(_, matcher)| matcher.is_none()) {
        return vec![pattern.to_owned()];
    }
    let mut found = vec![PathBuf::new()];
    for (at, (name, matcher)) in matchers.iter().enumerate() {
        // A directory whose own name has such characters, like that of the configuration file, means itself.
        let is_last = at + 1 == matchers.len();
        let step = |dir: &PathBuf| match matcher.as_ref().filter(|_| is_last || !dir.join(name).is_dir()) {
            Some(matcher) => matching_entries(dir, matcher),
            None => vec![dir.join(name)],
        };
        found = found.iter().flat_map(step).take(FILES_MAX).collect();
    }
    found.retain(|path| path.symlink_metadata().is_ok());
    found.sort();
    found
}

fn matching_entries(dir: &Path, matcher: &GlobMatcher) -> Vec<PathBuf> {
    let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|e| matcher.is_match(e.file_name())).map(|e| e.path()).take(FILES_MAX).collect()
}

/// Compiles an element of a path. `None` if it is a plain name or not a valid pattern.
fn matcher(name: &str) -> Option<GlobMatcher> {
    if !name.contains(['*', '?', '[']) {
        return None;
    }
    // Prometheus uses Go's filepath.Match, which has no `{a,b}`: braces are ordinary characters.
    let escaped = name.replace('{', "[{]").replace('}', "[}]");
    Glob::new(&escaped).ok().map(|g| g.compile_matcher())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_in_directories() {
        let root = tempfile::tempdir().unwrap();
        for file in ["db/a.yml", "eu/a.yml", "eu/b.txt", "mail/a.yml", "[x]/a.yml", "top.yml"] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, "")).unwrap();
        }
        for (pattern, want) in [
            ("*/*.yml", "[x]/a.yml db/a.yml eu/a.yml mail/a.yml"),
            ("??/*.yml", "db/a.yml eu/a.yml"),
            ("[a-e]*/b.txt", "eu/b.txt"),
            ("[x]/*", "[x]/a.yml"),
            ("*/none.yml", ""),
            ("none.yml", "none.yml"),
        ] {
            let found = expand_globs(&[root.path().join(pattern)]);
            let found =
                Vec::from_iter(found.iter().map(|p| p.strip_prefix(root.path()).unwrap().to_str().unwrap()));
            assert_eq!(found.join(" "), want, "{pattern}");
        }
    }

    #[test]
    fn globs() {
        for (pattern, name, want) in [
            ("*.yml", "a.yml", true),
            ("a?c*", "abcd", true),
            ("*.yml", "a.yaml", false),
            ("a*b*c", "aXbYc", true),
            ("*", ".hidden", true),
            ("node-[0-9].yml", "node-7.yml", true),
            ("{a,b}*", "a.yml", false),
            ("{a,b}*", "{a,b}.yml", true),
        ] {
            assert_eq!(matcher(pattern).unwrap().is_match(name), want, "{pattern} {name}");
        }
    }
}
