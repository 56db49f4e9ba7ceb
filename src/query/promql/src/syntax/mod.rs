//! The PromQL language: lexer, parser, syntax tree, type check and printers, as of Prometheus 3.14.
//!
//! Every node has the byte range of its text. Input that is nested too deeply is refused, so it cannot overflow the
//! stack. Printing a tree and parsing the text gives the same tree.

mod analysis;
pub mod ast;
pub mod functions;
mod json;
mod lexer;
mod literal;
mod parser;
mod pretty;
mod print;
#[cfg(test)]
mod tests;
mod token;
mod type_check;

pub use json::expr_to_json;
pub(crate) use literal::{parse_number, quote, unquote, valid_label_name};
pub use parser::{ParseError, parse, parse_selector, parse_selectors};
pub use pretty::prettify;

/// Parses a series selector, also one that matches the empty label set.
///
/// # Errors
/// That of the text as it is.
pub fn parse_any_selector(text: &str) -> Result<Vec<koios_model::Matcher>, ParseError> {
    const ADDED: &str = "__koios_any__";
    parse_selector(text).or_else(|error| {
        let mut matchers =
            parse_selector(&text.replacen('{', &format!("{{{ADDED}!=\"\","), 1)).or(Err(error))?;
        matchers.retain(|m| m.name != ADDED);
        Ok(matchers)
    })
}
