//! The project's rules for tests: none passes without running, and the data stays small. See `docs/internals/testing.md`.

use std::path::Path;

use super::tidy::{report, sources};

const DATA_BYTES_MAX: u64 = 8_000_000;

/// Texts that may appear only below these paths, with what to do instead.
const RESERVED: [(&str, &[&str], &str); 5] = [
    ("\"CI\"", &[], "a test behaves the same everywhere"),
    ("KOIOS_SHARED", &["cluster-tests/testing/"], "use koios_testing::shared"),
    ("/../shared", &[], "use koios_testing::shared"),
    ("is_installed(", &["cluster-tests/testing/", "cluster-tests/benches/"], "use koios_testing::require"),
    ("\"--version\").output().is_", &[], "use koios_testing::require"),
];

/// Tests that check something before they return early.
const RETURN_AFTER_A_CHECK: [&str; 2] =
    ["fn promises_hold_under_faults(", "fn twenty_groups_in_parallel_stay_within_one_budget("];

fn other_sources() -> impl Iterator<Item = (String, String)> {
    sources().into_iter().filter(|(path, _)| !path.ends_with("/tidy_tests.rs"))
}

#[test]
fn an_ignored_test_says_what_it_needs() {
    let mut broken = Vec::new();
    for (path, text) in other_sources() {
        for (number, line) in text.lines().map(str::trim_start).enumerate() {
            let ignores =
                line.starts_with("#[ignore") || (line.starts_with("#[cfg_attr") && line.contains(" ignore"));
            // A macro passes its reason on.
            if ignores && !line.contains("ignore = \"needs ") && !line.contains("ignore = $") {
                broken.push(format!("{path}:{}: write #[ignore = \"needs ...\"]", number + 1));
            }
        }
    }
    report(broken);
}

#[test]
fn only_one_crate_looks_for_data_and_programs() {
    let mut broken = Vec::new();
    for (path, text) in other_sources() {
        for (number, line) in text.lines().enumerate() {
            for (reserved, allowed, advice) in RESERVED {
                if line.contains(reserved) && !allowed.iter().any(|a| path.starts_with(a)) {
                    broken.push(format!("{path}:{}: {reserved} is not allowed here: {advice}", number + 1));
                }
            }
        }
    }
    report(broken);
}

/// Numbers of the lines where a test returns from one of its own statements. The code must be formatted.
fn early_returns(text: &str) -> Vec<usize> {
    let mut found = Vec::new();
    // Indentation of the test that the line is in.
    let mut test: Option<usize> = None;
    for (number, line) in text.lines().enumerate() {
        let code = line.trim_start();
        let indent = line.len() - code.len();
        if code.starts_with("#[") && (code.contains("test]") || code.contains("::test(")) {
            test = Some(indent);
        }
        let Some(own) = test else { continue };
        if (indent == own && code == "}") || RETURN_AFTER_A_CHECK.iter().any(|name| code.starts_with(name)) {
            test = None;
        } else if (indent == own + 8 && code == "return;")
            || (indent == own + 4 && code.ends_with("{ return };"))
        {
            found.push(number + 1);
        }
    }
    found
}

#[test]
fn no_test_returns_early() {
    let mut broken = Vec::new();
    for (path, text) in other_sources() {
        let lines = early_returns(&text).into_iter();
        broken.extend(lines.map(|line| format!("{path}:{line}: the test can pass without having run")));
    }
    report(broken);
}

#[test]
fn early_returns_are_found_in_tests_only() {
    let body = "fn f() {\n    if a {\n        return;\n    }\n    let Some(b) = c else { return };\n}\n";
    assert_eq!(early_returns(&format!("#[tokio::test]\n{body}{body}")), [4, 6]);
}

fn bytes_below(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| bytes_below(&entry.unwrap().path())).sum(),
        Err(_) => path.metadata().unwrap().len(),
    }
}

#[test]
fn the_data_is_small_and_described() {
    let bytes = bytes_below(&koios_testing::data(""));
    assert!(bytes <= DATA_BYTES_MAX, "{bytes} bytes, at most {DATA_BYTES_MAX}");
    let page = std::fs::read_to_string(koios_testing::data("README.md")).unwrap();
    for entry in std::fs::read_dir(koios_testing::data("")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let is_described = page.contains(&format!("| `{name}"));
        assert!(is_described || name == "README.md" || name.starts_with('.'), "README.md lacks {name}");
    }
}
