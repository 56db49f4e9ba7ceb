//! Finds what may be a secret in the text of a file that has mistakes, where the tree cannot be trusted or does not exist.
//!
//! Messages quote single keys and values, never lines. A mistake can make a secret one of these, as in `{token:abc}`. So
//! the words after each key that looks like that of a secret are taken out of every message.

use std::collections::BTreeSet;

use crate::secrets::secret::url_password;
use crate::secrets::sent_values::{PARAMETER_LABEL, SENT_KEYS};

/// Keys of secrets, of which a misspelt one is recognized too.
const KEYS: [&str; 6] = ["password", "token", "secret", "credentials", "bearer_token", "client_secret"];
/// Parts of other keys of secrets.
const KEY_PARTS: [&str; 8] =
    ["password", "token", "secret", "credential", "_key", "users", "service_account", "connection_string"];
/// Ends of keys whose values only say where a secret is.
const HARMLESS_ENDS: [&str; 5] = ["_file", "_files", "_url", "_ref", "_key_id"];
/// Shorter words would be found in every message.
const WORD_BYTES_MIN: usize = 4;

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

pub(crate) fn is_secret_key(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    let is_secret = key == "key"
        || SENT_KEYS.contains(&key.as_str())
        || key.starts_with(PARAMETER_LABEL)
        || KEY_PARTS.iter().any(|part| key.contains(part))
        || crate::reader::suggest::nearest(&key, KEYS.iter().copied()).is_some();
    is_secret && !HARMLESS_ENDS.iter().any(|end| key.ends_with(end))
}

/// The text after the key with which a part of a line begins, if it is that of a secret.
fn after_secret_key(part: &str) -> Option<&str> {
    let part = part.trim_start_matches(|c: char| !is_name_char(c));
    let (key, rest) = part.split_at(part.find(|c| !is_name_char(c))?);
    (rest.starts_with([':', ' ', '=', '"', '\'']) && is_secret_key(key)).then_some(rest)
}

/// Whether a part of a line begins with `key: `.
fn has_key(part: &str) -> bool {
    let name = part.trim_start_matches([' ', '-', '"', '\'']);
    // The name of a header has dashes.
    let rest = name.trim_start_matches(|c| is_name_char(c) || c == '-');
    let rest = rest.trim_start_matches(['"', '\'']);
    rest == ":" || rest.starts_with(": ")
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c.is_whitespace() || "\"'`\\,:{}[]!&*#|>".contains(c))
        .filter(|w| w.len() >= WORD_BYTES_MIN)
}

/// The words of a file that may be secrets or parts of them, the longest first.
pub(crate) fn secret_words(text: &str) -> Vec<String> {
    let (mut found, mut keys) = (BTreeSet::new(), BTreeSet::new());
    // The indentation of a secret's key whose value may go on in the next lines.
    let mut open: Option<usize> = None;
    for line in text.lines() {
        let indent = line.len() - line.trim_start().len();
        open = open.filter(|at| indent > *at || (indent == *at && line.trim_start().starts_with('-')));
        let mut is_secret = false;
        for part in line.split([',', '{']) {
            // A key may be too short to be a word, and then the first word is its value.
            keys.extend(part.split(':').take(1).flat_map(words).next().filter(|_| has_key(part)));
            let value = after_secret_key(part);
            is_secret = value.is_some() || (is_secret && !has_key(part));
            found.extend(
                words(value.unwrap_or(part)).filter(|w| is_secret || open.is_some() || w.starts_with("$2")),
            );
        }
        found.extend(
            line.split_whitespace().filter_map(|word| Some(&word[url_password(word)?])).flat_map(words),
        );
        let queries = line.split_whitespace().filter_map(|word| word.split_once("://")?.1.split_once('?'));
        let pairs = queries.flat_map(|(_, query)| query.split('&'));
        found.extend(pairs.map(|pair| pair.split_once('=').map_or(pair, |(_, value)| value)).flat_map(words));
        let is_open = is_secret && line.trim_end().trim_end_matches(['|', '>', '-', ' ']).ends_with(':');
        open = open.or(is_open.then_some(indent));
    }
    let mut found = Vec::from_iter(found.difference(&keys).map(|word| (*word).to_owned()));
    found.sort_by_key(|word| std::cmp::Reverse(word.len()));
    found
}

/// Replaces each of these words by as many stars, where it is no part of a longer name.
pub(crate) fn hide(words: &[String], message: &str) -> String {
    let mut message = message.to_owned();
    for word in words {
        let is_whole = |at: &usize| {
            !message[..*at].ends_with(is_name_char) && !message[at + word.len()..].starts_with(is_name_char)
        };
        let offsets = Vec::from_iter(message.match_indices(word.as_str()).map(|(at, _)| at).filter(is_whole));
        offsets
            .into_iter()
            .rev()
            .for_each(|at| message.replace_range(at..at + word.len(), &"*".repeat(word.chars().count())));
    }
    message
}

/// Takes what may be a secret of the file `text` out of a message about that file.
pub fn hide_secrets(text: &str, message: &str) -> String {
    hide(&secret_words(text), message)
}

/// Whether a value has the key of a secret in it, as when a line that lacks a space continues the one before.
pub(crate) fn has_secret_key(value: &str) -> bool {
    value
        .split(' ')
        .filter_map(|word| word.split_once(':'))
        .any(|(key, rest)| !rest.is_empty() && KEYS.contains(&key))
}
