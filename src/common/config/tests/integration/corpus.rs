//! The configurations in `config/`: each file in `bad` results in an error with position, cause and fix. Each
//! file in `good` and each example file loads.
//!
//! The first line of a file in `bad` contains the expected first error:
//! `# expect: <line>:<column> <part of the cause> | <part of the fix>`.

use std::fs;
use std::path::{Path, PathBuf};

use koios_config::{ConfigErrors, load};

fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../config").join(name)
}

fn files(name: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder(name)).unwrap().map(|e| e.unwrap().path());
    let mut files: Vec<_> = entries.filter(|p| p.extension().is_some_and(|e| e == "yml")).collect();
    files.sort();
    files
}

/// Compares the first error with the expected one. Returns the difference.
fn check(text: &str, errors: &ConfigErrors) -> Result<(), String> {
    let first = &errors.0[0];
    let line = text.lines().next().unwrap_or_default();
    let expected = line.strip_prefix("# expect: ").ok_or("no `# expect:` line")?;
    let (location, words) = expected.split_once(' ').ok_or("no place")?;
    let (cause, fix) = words.split_once(" | ").ok_or("no ` | `")?;
    let got = format!("{}:{}", first.location.line, first.location.column);
    if got != location {
        return Err(format!("place {got}, expected {location}"));
    }
    if !first.cause.contains(cause) || !first.fix.contains(fix) || first.fix.is_empty() {
        return Err(format!("cause {:?}, fix {:?}", first.cause, first.fix));
    }
    // The frame shows the line and underlines the place.
    let shown = format!("{first:#}");
    let caret =
        shown.lines().find(|l| l.trim_start_matches([' ', '|']).starts_with('^')).ok_or("no caret")?;
    let gutter = first.location.line.to_string().len() + 3;
    let at = caret.find('^').ok_or("no caret")?;
    if at + 1 != gutter + first.location.column as usize {
        return Err(format!("caret at {at} in\n{shown}"));
    }
    Ok(())
}

#[test]
fn every_broken_file_gives_place_cause_and_fix() {
    let files = files("bad");
    assert!(files.len() >= 60, "only {} cases", files.len());
    let mut wrong = Vec::new();
    for path in &files {
        let text = fs::read_to_string(path).unwrap();
        let name = path.file_name().unwrap().to_string_lossy();
        match load(path) {
            Ok(_) => wrong.push(format!("{name}: accepted")),
            Err(errors) => {
                if let Err(why) = check(&text, &errors) {
                    wrong.push(format!("{name}: {why}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{} of {} cases:\n{}", wrong.len(), files.len(), wrong.join("\n"));
}

#[test]
fn every_good_and_every_shipped_file_loads() {
    let all: Vec<_> = files("good").into_iter().chain(files("")).collect();
    assert!(all.len() >= 6, "{all:?}");
    for path in all {
        let config = load(&path).unwrap_or_else(|e| panic!("{e}"));
        // The shown configuration is valid and has the same meaning, except for secrets.
        let shown = config.redacted_yaml();
        let again =
            koios_config::parse(&shown, &path.to_string_lossy()).unwrap_or_else(|e| panic!("{e}\n{shown}"));
        assert_eq!(again.global, config.global, "{}", path.display());
        assert_eq!(again.koios, config.koios);
        assert_eq!(again.redacted_yaml(), shown);
        for (a, b) in again.scrape_configs.iter().zip(&config.scrape_configs) {
            assert_eq!(
                (&a.job_name, a.scrape_interval_ms, &a.relabel_configs),
                (&b.job_name, b.scrape_interval_ms, &b.relabel_configs)
            );
        }
    }
}
