//! One entry of the audit trail, what its texts may contain, and which entries a user wants to see. Pure.

use koios_config::{mask_address, mask_urls};
use serde::{Deserialize, Serialize};

/// Longer texts are cut, bytes: `what`, `why`, and each of the others.
const WHAT_BYTES_MAX: usize = 1000;
const WHY_BYTES_MAX: usize = 400;
const NAME_BYTES_MAX: usize = 150;

/// How an action has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum AuditResult {
    /// It was carried out.
    Done,
    /// It was admitted, and has ended with an error.
    Failed,
    /// It was not admitted.
    Refused,
    /// It runs, or its client or its node went away before the end. Also a result of a later version.
    #[default]
    #[serde(other)]
    Unfinished,
}

impl AuditResult {
    /// All results.
    pub const ALL: [Self; 4] = [Self::Done, Self::Failed, Self::Refused, Self::Unfinished];

    /// Its name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Refused => "refused",
            Self::Unfinished => "unfinished",
        }
    }
}

/// Who did what. Texts that do not apply are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditEntry {
    /// The same on all nodes. Empty until the entry is recorded.
    pub id: String,
    /// Grows with each change, which only `node` makes.
    pub revision: u64,
    /// When it was recorded, Unix milliseconds by the clock of `node`.
    pub at: i64,
    /// When it was last changed.
    pub until: i64,
    /// Number of the requests or attempts that it stands for.
    pub count: u64,
    /// The node on which it happened.
    pub node: String,
    /// The name of a principal or of a node, `signal`, or else the address.
    pub who: String,
    /// The IP address of the client.
    pub address: String,
    /// The tenant for which the request was sent.
    pub tenant: String,
    /// One of a fixed set of words, because each has its own bound.
    pub action: String,
    /// What the action was applied to.
    pub what: String,
    /// The id of a deletion or a rewrite, by which it can be taken back.
    pub change: String,
    /// Number of the series concerned, if it is known.
    pub series: Option<u64>,
    /// How it has ended.
    pub result: AuditResult,
    /// The reason of a result other than `Done`.
    pub why: String,
}

impl AuditEntry {
    /// Makes the texts safe to keep and to print, wherever they come from.
    pub(super) fn cleaned(mut self) -> Self {
        self.what = clean(&self.what, WHAT_BYTES_MAX);
        self.why = clean(&self.why, WHY_BYTES_MAX);
        for name in [&mut self.node, &mut self.who, &mut self.address, &mut self.tenant, &mut self.change] {
            *name = clean(name, NAME_BYTES_MAX);
        }
        self
    }
}

/// Whether a character can end a line, command a terminal, or change the order in which the rest of a line is shown.
fn is_unprintable(c: char) -> bool {
    c.is_control() || matches!(c, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Masks the passwords and parameters of URLs, escapes what is not printable, and cuts the text.
fn clean(text: &str, bytes_max: usize) -> String {
    let is_end = |c: char| c.is_whitespace() || c == '"';
    let mut cleaned = String::new();
    for part in text.split_inclusive(is_end) {
        let word = part.trim_end_matches(is_end);
        let masked = mask_urls(mask_address(word).as_deref().unwrap_or(word));
        for c in masked.chars().chain(part[word.len()..].chars()) {
            if is_unprintable(c) {
                cleaned.extend(c.escape_default());
            } else {
                cleaned.push(c);
            }
            if cleaned.len() > bytes_max {
                cleaned.truncate(cleaned.floor_char_boundary(bytes_max - '…'.len_utf8()));
                return cleaned + "…";
            }
        }
    }
    cleaned
}

/// Which entries a user wants to see.
#[derive(Clone, Debug)]
pub struct AuditFilter {
    /// Of this action.
    pub action: Option<String>,
    /// With this result.
    pub result: Option<AuditResult>,
    /// With all of these words, which are in lower case.
    pub words: Vec<String>,
    /// With a part in this time, Unix milliseconds.
    pub times: std::ops::RangeInclusive<i64>,
    /// Maximum number in a list.
    pub limit: usize,
}

impl AuditFilter {
    pub(super) fn matches(&self, entry: &AuditEntry) -> bool {
        let has_words = || {
            let AuditEntry { node, who, address, tenant, action, what, change, why, .. } = entry;
            let text =
                format!("{node} {who} {address} {tenant} {action} {what} {change} {why}").to_lowercase();
            self.words.iter().all(|word| text.contains(word))
        };
        self.action.as_ref().is_none_or(|action| *action == entry.action)
            && self.result.is_none_or(|result| result == entry.result)
            && entry.until >= *self.times.start()
            && entry.at <= *self.times.end()
            && (self.words.is_empty() || has_words())
    }
}

/// The result of a filter.
#[derive(Clone, Debug, Serialize)]
pub struct AuditList {
    /// Newest first.
    pub entries: Vec<AuditEntry>,
    /// Number of all entries that match.
    pub total: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_lose_secrets_and_control_characters_and_are_cut() {
        for (text, want) in [
            ("{url=\"https://ann:hunter2@a/b?key=1\"}", "{url=\"https://<secret>@a/b?key=<secret>\"}"),
            ("ann:hunter2@db ann@example.org [::1]:80", "ann:<secret>@db ann@example.org [::1]:80"),
            ("a\nb\u{1b}[2J\u{9b}\u{202e}<b>", "a\\nb\\u{1b}[2J\\u{9b}\\u{202e}<b>"),
        ] {
            assert_eq!(clean(text, 100), want);
            assert_eq!(clean(want, 100), want, "peers clean it again");
        }
        assert_eq!(clean(&"é".repeat(50), 10), "ééé…");
    }
}
