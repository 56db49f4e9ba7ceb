//! `match` and `reReplaceAll`: searching with Go's regular expressions.
//!
//! `Regexp` has Go's syntax but matches whole texts only. So a search matches `(before)(pattern)rest`, with the
//! shortest `before`. Each search reads the rest of the text, and is charged for that.

use std::collections::BTreeMap;

use koios_model::Regexp;
use koios_model::cooperative::yield_now;
use koios_model::regexp::BadRegexp;
use parking_lot::Mutex;

use crate::budget::Budget;
use crate::error::Result;

/// The cache is emptied when it has this many patterns.
const CACHED_MAX: usize = 256;
/// Largest program in the cache, bytes.
const CACHED_BYTES_MAX: usize = 128 << 10;
/// Compiling takes much longer than expanding a usual template.
static CACHE: Mutex<BTreeMap<String, Search>> = Mutex::new(BTreeMap::new());

#[derive(Clone)]
struct Search {
    from_start: Regexp,
    /// Skips one character, which is there so that `^` and `\b` see what precedes the search.
    from_second: Regexp,
}

/// The outer error is that of the budget.
fn compile(budget: &mut Budget, pattern: &str) -> Result<std::result::Result<Search, BadRegexp>> {
    budget.pattern(pattern)?;
    let search = find_or_read(pattern);
    let bytes = search.as_ref().map_or(0, |search| search.from_start.program_bytes());
    // A large one is compiled for each use.
    budget.bytes(if bytes > CACHED_BYTES_MAX { 2 * bytes } else { 0 })?;
    Ok(search)
}

fn find_or_read(pattern: &str) -> std::result::Result<Search, BadRegexp> {
    if let Some(search) = CACHE.lock().get(pattern) {
        return Ok(search.clone());
    }
    yield_now();
    Regexp::new(pattern)?;
    // A valid pattern fails in parentheses if it ends within `\Q`.
    let wrap = |skip: &str| {
        Regexp::new(&format!("({skip}.*?)((?-s:{pattern})).*"))
            .or_else(|error| Regexp::new(&format!("({skip}.*?)((?-s:{pattern}\\E)).*")).map_err(|_| error))
    };
    let search = Search { from_start: wrap("")?, from_second: wrap(".")? };
    let mut cache = CACHE.lock();
    if cache.len() >= CACHED_MAX {
        cache.clear();
    }
    if search.from_start.program_bytes() <= CACHED_BYTES_MAX {
        cache.insert(pattern.to_owned(), search.clone());
    }
    Ok(search)
}

pub(super) fn is_match(budget: &mut Budget, pattern: &str, text: &str) -> Result<bool> {
    Ok(compile(budget, pattern)?.map_err(|e| e.to_string())?.from_start.is_match(text))
}

pub(super) fn replace_all(
    budget: &mut Budget,
    pattern: &str,
    replacement: &str,
    text: &str,
) -> Result<String> {
    let search = compile(budget, pattern)?.map_err(|e| format!("regexp: Compile(`{pattern}`): {e}"))?;
    let (replacement, references) = (renumber(replacement), replacement.matches('$').count());
    let mut out = String::new();
    // The end of the previous match, and where the next search begins.
    let (mut copied, mut from) = (0, 0_usize);
    while from <= text.len() {
        let regexp = if from == 0 { &search.from_start } else { &search.from_second };
        let offset = text.floor_char_boundary(from.saturating_sub(1));
        let expand = |template| regexp.expand(&text[offset..], template);
        budget.step()?;
        budget.bytes(text.len() - offset)?;
        let (Some(before), Some(found)) = (expand("$1"), expand("$2")) else { break };
        let (start, end) = (offset + before.len(), offset + before.len() + found.len());
        out.push_str(&text[copied..start]);
        // An empty match directly after another match does not count.
        if end > copied || start == 0 {
            budget.text(replacement.len() + references * found.len())?;
            out.push_str(&expand(&replacement).unwrap_or_default());
        }
        copied = end;
        from = end.max(from + text[from..].chars().next().map_or(1, char::len_utf8));
    }
    Ok(out + &text[copied..])
}

/// Adds 2 to the group numbers of a replacement, for the groups that a search puts first.
fn renumber(replacement: &str) -> String {
    let mut out = String::new();
    let mut rest = replacement;
    while let Some((before, after)) = rest.split_once('$') {
        out.extend([before, "$"]);
        let opening = if after.starts_with(['{', '$']) { &after[..1] } else { "" };
        out.push_str(opening);
        rest = &after[opening.len()..];
        let tail = rest.trim_start_matches(|c: char| c == '_' || c.is_alphanumeric());
        let name = &rest[..rest.len() - tail.len()];
        let is_reference = opening.is_empty() || (opening == "{" && tail.starts_with('}'));
        if let Some(number) = name.parse::<u16>().ok().filter(|n| is_reference && n.to_string() == name) {
            out.push_str(&(u32::from(number) + 2).to_string());
            rest = tail;
        }
    }
    out + rest
}
