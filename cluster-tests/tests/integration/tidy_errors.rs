//! The project's rule for errors: what a library offers to other crates has an error type, not `String`.

use super::tidy::report;
use super::tidy_structure::product_sources;

/// Whether a `Result` in the text has `String` as its error.
fn has_string_error(signature: &str) -> bool {
    signature.match_indices("Result<").any(|(at, _)| {
        let mut depth = 0;
        let end = signature[at..].find(|c| {
            depth += i32::from(c == '<') - i32::from(c == '>');
            c == '>' && depth == 0
        });
        end.is_some_and(|end| signature[..at + end].ends_with(", String"))
    })
}

/// Whether a line opens the methods of a struct that the text declares for its own crate only.
fn is_internal_impl(line: &str, text: &str) -> bool {
    let name = line.split(' ').find(|word| word.starts_with(char::is_uppercase)).unwrap_or_default();
    let name = name.split('<').next().unwrap_or_default();
    let declares =
        |before| [' ', '<', '('].iter().any(|after| text.contains(&format!("{before}struct {name}{after}")));
    line.starts_with("impl") && (declares(") ") || declares("\n"))
}

/// Lines of the public functions, methods of public traits and public aliases that have `String` as an error.
fn string_errors(text: &str) -> Vec<usize> {
    let lines = Vec::from_iter(text.lines());
    let mut item = "";
    let mut found = Vec::new();
    for (at, &line) in lines.iter().enumerate() {
        if line.starts_with("impl") || line.starts_with("pub trait") || line == "}" {
            item = line;
        }
        let visibility = if item.starts_with("pub trait") { "" } else { "pub " };
        let code = line.trim_start().strip_prefix(visibility).unwrap_or_default();
        if ["fn ", "async fn ", "type "].iter().any(|start| code.starts_with(start)) {
            let last = lines[at..].iter().position(|line| line.ends_with(['{', ';', '}'])).unwrap_or(0);
            if has_string_error(&lines[at..=at + last].concat()) && !is_internal_impl(item, text) {
                found.push(at + 1);
            }
        }
    }
    found
}

#[test]
fn public_functions_have_error_types() {
    let mut broken = Vec::new();
    // The node crate is the program, which only prints its errors.
    for (path, text) in product_sources().filter(|(path, _)| !path.starts_with("src/node/")) {
        broken
            .extend(string_errors(&text).iter().map(|line| format!("{path}:{line}: give the error a type")));
    }
    report(broken);
}

#[test]
fn string_errors_are_found() {
    let count = |text| string_errors(text).len();
    assert_eq!(count("pub async fn a(\n    b: u8,\n) -> Result<Vec<u8>, String> {\n}"), 1);
    assert_eq!(count("pub trait A {\n    fn b() -> Option<Result<(), String>>;\n}"), 1);
    assert_eq!(count("pub type A<T> = Result<T, String>;"), 1);
    assert_eq!(count("pub struct A(u8);\nimpl A {\n    pub fn b() -> Result<(), String> {"), 1);
    assert_eq!(count("pub(crate) struct A(u8);\nimpl A {\n    pub fn b() -> Result<(), String> {"), 0);
    assert_eq!(count("pub(crate) fn a() -> Result<(), String> {"), 0);
    assert_eq!(count("pub fn a() -> Result<Map<u8, String>, Error> {"), 0);
}
