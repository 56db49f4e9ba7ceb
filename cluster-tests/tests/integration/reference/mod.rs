//! Generates the tables of the pages in `docs/reference`, and fails where a page differs from them.
//!
//! `docs/internals/generated-pages.md` says where each table comes from. To write the pages again:
//!
//! ```text
//! KOIOS_WRITE_REFERENCE=1 cargo test --workspace --test integration reference::
//! ```

mod command_line;
mod configuration;
mod http_api;
mod metrics;
mod page;
mod schema;
mod schema_and_reader;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Path of a file or directory of the repository.
fn in_repository(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name)
}

/// The texts in double quotes that consist of these characters only.
fn literals(source: &str, is_allowed: impl Fn(char) -> bool) -> BTreeSet<String> {
    let code = source.lines().filter(|line| !line.trim_start().starts_with("//"));
    let after_quotes = code.flat_map(|line| line.match_indices('"').map(|(at, _)| &line[at + 1..]));
    let quoted = after_quotes.filter_map(|rest| Some(rest.split_once('"')?.0));
    quoted.filter(|text| !text.is_empty() && text.chars().all(&is_allowed)).map(str::to_owned).collect()
}

#[test]
fn literals_are_found_in_code_only() {
    let source = "// \"a\"\nf('\"', \"b\", \"c d\", e);\n";
    assert_eq!(Vec::from_iter(literals(source, char::is_alphabetic)), ["b"]);
}
