//! Label matchers: `=`, `!=`, `=~` and `!~`.
//!
//! A missing label has the empty value, so `a=""` and `a!="x"` match series without the label `a`.

use std::fmt;

use crate::regexp::{BadRegexp, Regexp, SPECIAL};

/// Operator of a matcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MatchType {
    /// `=`
    Equal,
    /// `!=`
    NotEqual,
    /// `=~`
    Regex,
    /// `!~`
    NotRegex,
}

impl MatchType {
    /// By their numbers, which are the same in remote read, in the StoreAPI and between nodes.
    pub const ALL: [Self; 4] = [Self::Equal, Self::NotEqual, Self::Regex, Self::NotRegex];

    /// The operator as PromQL writes it.
    pub fn as_str(self) -> &'static str {
        match self {
            MatchType::Equal => "=",
            MatchType::NotEqual => "!=",
            MatchType::Regex => "=~",
            MatchType::NotRegex => "!~",
        }
    }
}

/// A condition on one label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Matcher {
    /// The operator.
    pub kind: MatchType,
    /// The label name.
    pub name: String,
    /// The value or pattern as written.
    pub value: String,
    regexp: Option<Regexp>,
}

impl Matcher {
    /// Creates a matcher.
    ///
    /// # Errors
    /// `BadRegexp` when `kind` is a regex operator and `value` does not compile.
    pub fn new(
        kind: MatchType,
        name: impl Into<String>,
        value: impl Into<String>,
    ) -> Result<Self, BadRegexp> {
        let value = value.into();
        let regexp = match kind {
            MatchType::Regex | MatchType::NotRegex => Some(Regexp::new(&value)?),
            MatchType::Equal | MatchType::NotEqual => None,
        };
        Ok(Self { kind, name: name.into(), value, regexp })
    }

    /// Creates the matcher `name="value"`.
    pub fn equal(name: impl Into<String>, value: impl Into<String>) -> Self {
        Self { kind: MatchType::Equal, name: name.into(), value: value.into(), regexp: None }
    }

    /// Creates the matcher for any of these values, of which there must be at least one.
    ///
    /// # Errors
    /// `BadRegexp` when they are too long for one pattern.
    pub fn one_of(name: &str, values: &[&str]) -> Result<Self, BadRegexp> {
        if let [value] = values {
            return Ok(Self::equal(name, *value));
        }
        let mut pattern = String::new();
        for value in values {
            for c in value.chars() {
                pattern.extend(SPECIAL.contains(&c).then_some('\\'));
                pattern.push(c);
            }
            pattern.push('|');
        }
        pattern.pop();
        Self::new(MatchType::Regex, name, pattern)
    }

    /// All values that the matcher admits, sorted, if it lists them. The empty one stands for a missing label.
    pub fn values(&self) -> Option<&[String]> {
        match self.kind {
            MatchType::Equal => Some(std::slice::from_ref(&self.value)),
            MatchType::Regex => self.regexp()?.literal_set(),
            MatchType::NotEqual | MatchType::NotRegex => None,
        }
    }

    /// The same, if each matching series has the label.
    pub fn named_values(&self) -> Option<&[String]> {
        self.values().filter(|values| values.first().is_none_or(|first| !first.is_empty()))
    }

    /// Whether a label with this value (empty when missing) satisfies the matcher.
    pub fn matches(&self, value: &str) -> bool {
        match (self.kind, &self.regexp) {
            (MatchType::Equal, _) => value == self.value,
            (MatchType::NotEqual, _) => value != self.value,
            (MatchType::Regex, Some(re)) => re.is_match(value),
            (MatchType::NotRegex, Some(re)) => !re.is_match(value),
            (_, None) => unreachable!("BUG: regex matcher without a compiled pattern"),
        }
    }

    /// Whether it has a pattern that may take long to compile and to match.
    pub fn needs_automaton(&self) -> bool {
        self.regexp().is_some_and(Regexp::needs_automaton)
    }

    /// Compiles the patterns of matchers. Call it before a lock is taken under which they are used.
    pub fn compile_all(matchers: &[Self]) {
        for regexp in matchers.iter().filter_map(Self::regexp) {
            crate::cooperative::yield_now();
            regexp.compile();
        }
    }

    /// Whether series without the label satisfy the matcher.
    pub fn matches_empty(&self) -> bool {
        self.matches("")
    }

    /// Estimated memory, with that of the compiled pattern, bytes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.name.len() + self.value.len() + self.regexp().map_or(0, Regexp::memory_bytes)
    }

    /// The compiled pattern of a regex matcher.
    pub fn regexp(&self) -> Option<&Regexp> {
        self.regexp.as_ref()
    }
}

impl fmt::Display for Matcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if crate::labels::is_legacy_label_name(&self.name) {
            f.write_str(&self.name)?;
        } else {
            f.write_str(&crate::format::go_quote(&self.name))?;
        }
        write!(f, "{}{}", self.kind.as_str(), crate::format::go_quote(&self.value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_label_is_the_empty_value() {
        let m = |k, v: &str| Matcher::new(k, "a", v).unwrap();
        assert!(m(MatchType::Equal, "").matches_empty());
        assert!(m(MatchType::NotEqual, "x").matches_empty());
        assert!(m(MatchType::Regex, "x|").matches_empty());
        assert!(!m(MatchType::NotRegex, ".*").matches_empty());
        assert_eq!(m(MatchType::Regex, "x\"y").to_string(), "a=~\"x\\\"y\"");
    }

    #[test]
    fn one_of_names_exactly_its_values() {
        let values = ["$^", "(?i)a", "a.*", "a{2}", "b|c", "d\\Q", "e\n", "é+[x]"];
        for count in 1..=values.len() {
            assert_eq!(
                Matcher::one_of("a", &values[..count]).unwrap().named_values().unwrap(),
                &values[..count]
            );
        }
        assert_eq!(Matcher::one_of("a", &["b", ""]).unwrap().named_values(), None);
    }

    #[test]
    fn an_operator_repeats_one_character_of_a_text() {
        for pattern in ["aé+", "aé*", "aé{2}", "aé(?i)+", "aé\\Q\\E+", "aéé?"] {
            let matcher = Matcher::new(MatchType::Regex, "a", pattern).unwrap();
            assert_eq!(
                ["aéé", "aéaé", "éé"].map(|value| matcher.matches(value)),
                [true, false, false],
                "{pattern}"
            );
        }
    }
}
