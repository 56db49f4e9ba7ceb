//! Errors in a configuration and how they are shown to the user.
//!
//! An error has its location, the cause, the fix, a related location (e.g. the first of two jobs with the same name) and a stable
//! code `E1xxx`. The alternate form `{:#}` adds the wrong line with a caret, cut to `LINE_MAX` characters. A line may have
//! a secret, so that form is only for the terminal of who checks the file or starts the node.

use std::fmt;
use std::sync::Arc;

/// Maximum length of a source line in an error message, characters.
const LINE_MAX: usize = 160;
/// Maximum number of errors reported for one file.
pub(crate) const ERRORS_MAX: usize = 200;

/// A range of text in a configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceLocation {
    /// Path of the file as the user gave it.
    pub file: Arc<str>,
    /// 1-based line; 0 when the error concerns the file as a whole.
    pub line: u32,
    /// 1-based column, in characters.
    pub column: u32,
    /// Number of underlined characters, at least 1.
    pub len: u32,
    /// The text of the line.
    pub text: String,
}

impl fmt::Display for SourceLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, line, column, .. } = self;
        if *line == 0 { f.write_str(file) } else { write!(f, "{file}:{line}:{column}") }
    }
}

/// Another place in the configuration that explains an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelatedLocation {
    /// Position in the file.
    pub location: SourceLocation,
    /// Explanation, e.g. `first defined here`.
    pub note: String,
}

/// One error in a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// Stable code, printed as `E1xxx`.
    pub number: u16,
    /// Position in the file.
    pub location: SourceLocation,
    /// What is wrong and why.
    pub cause: String,
    /// What to write instead.
    pub fix: String,
    /// Another place that matters, e.g. the first definition of a duplicate.
    pub related: Option<RelatedLocation>,
}

impl ConfigError {
    /// The code as shown to the user, `E1xxx`.
    pub fn id(&self) -> String {
        format!("E{}", self.number)
    }

    /// Location, cause and fix in one line.
    pub fn summary(&self) -> String {
        format!("{}: {} [{}]; fix: {}", self.location, self.cause, self.id(), self.fix)
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "error[{}]: {}", self.id(), self.cause)?;
        frame(f, &self.location)?;
        write!(f, "  = fix: {}", self.fix)?;
        if let Some(related) = &self.related {
            writeln!(f, "\nnote: {}", related.note)?;
            frame(f, &related.location)?;
        }
        Ok(())
    }
}

fn frame(f: &mut fmt::Formatter<'_>, location: &SourceLocation) -> fmt::Result {
    if location.line == 0 || !f.alternate() {
        return writeln!(f, " --> {location}");
    }
    let number = location.line.to_string();
    let gutter = " ".repeat(number.len());
    let column = location.column.max(1) as usize;
    // If the position is far to the right, the line is shown from 20 characters before it.
    let skip = if column > LINE_MAX - 20 { column - 20 } else { 0 };
    let shown: String = location.text.chars().skip(skip).take(LINE_MAX).collect();
    let shown = shown.replace('\t', " ");
    let at = column - 1 - skip;
    let room = shown.chars().count().saturating_sub(at).max(1);
    let carets = (location.len.max(1) as usize).min(room);
    writeln!(f, "{gutter}--> {location}")?;
    writeln!(f, "{gutter} |")?;
    writeln!(f, "{number} | {shown}")?;
    writeln!(f, "{gutter} | {}{}", " ".repeat(at), "^".repeat(carets))
}

impl std::error::Error for ConfigError {}

/// Why a generated job cannot be read. The message does not quote the job, which may have secrets.
#[derive(Debug, thiserror::Error)]
pub enum GeneratedJobError {
    /// The job has mistakes.
    #[error("{}", Vec::from_iter(.0.iter().map(|e| format!("{}; {}", e.cause, e.fix))).join(". "))]
    Invalid(#[source] ConfigErrors),
    /// There is no job.
    #[error("the job is empty")]
    Empty,
}

/// All errors in one configuration, in file order. Never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl ConfigErrors {
    /// Iterates over the errors.
    pub fn iter(&self) -> std::slice::Iter<'_, ConfigError> {
        self.0.iter()
    }

    /// One line for logs and for the reload endpoint: the first error and the number of further errors.
    pub fn summary(&self) -> String {
        match &self.0[..] {
            [] => String::new(),
            [only] => only.summary(),
            [first, more @ ..] => format!("{} (and {} more)", first.summary(), more.len()),
        }
    }
}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, error) in self.0.iter().enumerate() {
            if i > 0 {
                f.write_str("\n\n")?;
            }
            error.fmt(f)?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigErrors {}

#[cfg(test)]
mod tests {
    use super::*;

    fn location(line: u32, column: u32, len: u32, text: &str) -> SourceLocation {
        SourceLocation { file: "a.yml".into(), line, column, len, text: text.into() }
    }

    #[test]
    fn frame_points_at_the_text() {
        let e = ConfigError {
            number: 1301,
            location: location(12, 5, 8, "  - job_name: x"),
            cause: "job \"x\" is defined twice".into(),
            fix: "rename one of them".into(),
            related: Some(RelatedLocation {
                location: location(3, 5, 8, "  - job_name: x"),
                note: "first defined here".into(),
            }),
        };
        let want = "error[E1301]: job \"x\" is defined twice\n  --> a.yml:12:5\n   |\n12 |   - job_name: x\n   |     ^^^^^^^^\n  \
                    = fix: rename one of them\nnote: first defined here\n --> a.yml:3:5\n  |\n3 |   - job_name: x\n  |     ^^^^^^^^\n";
        assert_eq!(format!("{e:#}"), want);
        assert!(e.to_string().contains("a.yml:12:5") && !e.to_string().contains("job_name"));
    }

    #[test]
    fn long_lines_are_cut_around_the_place() {
        let e = ConfigError {
            number: 1001,
            location: location(1, 5000, 3, &"x".repeat(100_000)),
            cause: "c".into(),
            fix: "f".into(),
            related: None,
        };
        assert!(format!("{e:#}").lines().all(|l| l.chars().count() <= LINE_MAX + 8));
    }
}
