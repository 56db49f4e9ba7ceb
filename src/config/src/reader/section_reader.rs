//! Reads typed values from the YAML tree. Errors are collected, so one run reports all of them.
//! `Ctx` is the file with its errors and secrets. `Section` is the mapping that is being read. A getter
//! returns `None` if the field is missing, null or invalid; it has then already reported an invalid value.
//! Invariant: `finish` reports every field that no getter has read.

use std::cell::{OnceCell, RefCell};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_model::duration::{BadDuration, parse_duration};
use koios_model::size::{BadSize, parse_size};

use super::suggest;
use crate::error::{ConfigError, ERRORS_MAX, RelatedLocation, SourceLocation};
use crate::reader::yaml::{YamlEntry, YamlError, YamlKind, YamlNode, YamlSpan};
use crate::secrets::secret::Secret;
use crate::secrets::secret_marks::{mark_secrets, mark_unchecked};
use crate::secrets::secret_text;

/// One file while it is being read.
pub(crate) struct Ctx<'a> {
    pub(crate) file: Arc<str>,
    pub(crate) dir: PathBuf,
    pub(crate) env: &'a dyn Fn(&str) -> Option<String>,
    text: &'a str,
    lines: Vec<&'a str>,
    /// Found at the first error.
    secret_words: OnceCell<Vec<String>>,
    errors: RefCell<Vec<ConfigError>>,
    secrets: RefCell<Vec<YamlSpan>>,
    /// URLs with passwords. Error messages show stars instead of them.
    urls: RefCell<Vec<YamlSpan>>,
    /// Resolved paths with their positions in the file.
    paths: RefCell<Vec<(YamlSpan, PathBuf)>>,
}

impl<'a> Ctx<'a> {
    /// Starts reading the text of the file `file`. Relative paths are resolved against its directory.
    pub(crate) fn new(file: &str, text: &'a str, env: &'a dyn Fn(&str) -> Option<String>) -> Self {
        let dir = Path::new(file).parent().unwrap_or(Path::new("")).to_owned();
        let lines = text.lines().collect();
        let (errors, secrets) = (RefCell::default(), RefCell::default());
        let (urls, paths) = (RefCell::default(), RefCell::default());
        Self {
            file: file.into(),
            dir,
            env,
            text,
            lines,
            secret_words: OnceCell::new(),
            errors,
            secrets,
            urls,
            paths,
        }
    }

    /// Reports an error.
    pub(crate) fn error(
        &self,
        number: u16,
        span: YamlSpan,
        cause: impl Into<String>,
        fix: impl Into<String>,
    ) {
        self.push(number, span, cause.into(), fix.into(), None);
    }

    /// Reports an error together with another place that explains it.
    pub(crate) fn error_related(
        &self,
        number: u16,
        span: YamlSpan,
        (cause, fix): (String, String),
        (other, note): (YamlSpan, String),
    ) {
        self.push(number, span, cause, fix, Some(RelatedLocation { place: self.place(other), note }));
    }

    /// Reports an error of the YAML parser.
    pub(crate) fn fault(&self, fault: YamlError) {
        let related = fault.related.map(|(span, note)| RelatedLocation { place: self.place(span), note });
        self.push(fault.number, fault.span, fault.cause, fault.fix, related);
    }

    fn push(
        &self,
        number: u16,
        span: YamlSpan,
        cause: String,
        fix: String,
        related: Option<RelatedLocation>,
    ) {
        let mut errors = self.errors.borrow_mut();
        let related = related.map(|other| RelatedLocation { note: self.hide(&other.note), ..other });
        let error = ConfigError {
            number,
            place: self.place(span),
            cause: self.hide(&cause),
            fix: self.hide(&fix),
            related,
        };
        // An error in an anchored value is found at each alias, but reported only once.
        if errors.len() < ERRORS_MAX && !errors.contains(&error) {
            errors.push(error);
        }
    }

    fn hide(&self, message: &str) -> String {
        secret_text::hide(self.secret_words.get_or_init(|| secret_text::secret_words(self.text)), message)
    }

    fn place(&self, span: YamlSpan) -> SourceLocation {
        let text = self.lines.get((span.line as usize).wrapping_sub(1)).copied().unwrap_or("");
        let YamlSpan { line, column, len } = span;
        SourceLocation { file: self.file.clone(), line, column, len, text: self.hide(text) }
    }

    /// Returns all errors in file order, and the positions of secrets. In the source lines of the errors,
    /// stars replace the characters of secrets one by one, so the carets stay in the right place.
    pub(crate) fn finish(self) -> (Vec<ConfigError>, Vec<YamlSpan>) {
        let mut errors = self.errors.into_inner();
        let secrets = self.secrets.into_inner();
        errors.sort_by_key(|e| (e.place.line, e.place.column));
        let hidden = [secrets.as_slice(), &self.urls.into_inner()].concat();
        for error in &mut errors {
            star_out(&mut error.place, &hidden);
            if let Some(related) = &mut error.related {
                star_out(&mut related.place, &hidden);
            }
        }
        (errors, secrets)
    }

    /// Runs `read` and returns its errors instead of reporting them. It marks no secrets, so call `mark_secrets` first.
    pub(crate) fn apart<T>(&self, read: impl FnOnce() -> T) -> (T, Vec<ConfigError>) {
        let (errors, secrets) = (self.errors.take(), self.secrets.borrow().len());
        let value = read();
        self.secrets.borrow_mut().truncate(secrets);
        (value, self.errors.replace(errors))
    }

    /// Positions of the secrets found so far.
    pub(crate) fn secrets(&self) -> Vec<YamlSpan> {
        self.secrets.borrow().clone()
    }

    /// Records the position of a URL with a password.
    pub(crate) fn mark_url_secret(&self, span: YamlSpan) {
        self.urls.borrow_mut().push(span);
    }

    /// Records the position of a value that must not be shown.
    pub(crate) fn mark_secret(&self, span: YamlSpan) {
        self.secrets.borrow_mut().push(span);
    }

    /// Resolves a path. Relative paths start at the directory of the file.
    pub(crate) fn resolve(&self, path: &SpannedText) -> PathBuf {
        if path.text.is_empty() {
            return PathBuf::new();
        }
        let resolved = self.dir.join(&path.text);
        self.paths.borrow_mut().push((path.span, resolved.clone()));
        resolved
    }

    /// Positions of all paths, and the resolved paths.
    pub(crate) fn paths(&self) -> Vec<(YamlSpan, PathBuf)> {
        self.paths.borrow().clone()
    }
}

fn star_out(place: &mut SourceLocation, secrets: &[YamlSpan]) {
    for secret in secrets.iter().filter(|s| s.line == place.line && place.line > 0) {
        let from = secret.column as usize - 1;
        let stars = from..from + secret.len as usize;
        place.text =
            place.text.chars().enumerate().map(|(i, c)| if stars.contains(&i) { '*' } else { c }).collect();
    }
}

/// A text with its position in the file.
#[derive(Clone, Debug)]
pub(crate) struct SpannedText {
    pub(crate) text: String,
    pub(crate) span: YamlSpan,
}

/// One mapping being read.
pub(crate) struct Section<'a> {
    pub(crate) ctx: &'a Ctx<'a>,
    pub(crate) span: YamlSpan,
    /// Name for messages, e.g. `scrape_configs[0]`.
    pub(crate) name: String,
    pub(crate) entries: &'a [YamlEntry],
    asked: Vec<&'static str>,
}

impl<'a> Section<'a> {
    /// Opens a mapping. Null counts as an empty mapping. Any other value is reported and read as an empty
    /// mapping.
    pub(crate) fn open(ctx: &'a Ctx<'a>, node: &'a YamlNode, name: impl Into<String>) -> Self {
        let name = name.into();
        let entries: &[YamlEntry] = match &node.kind {
            YamlKind::Map(entries) => entries,
            YamlKind::Null => &[],
            _ => {
                let what = if name.is_empty() { "the file".to_owned() } else { format!("`{name}`") };
                let cause = format!("{what} must be a mapping, this is {}", node.describe());
                ctx.error(1102, node.span, cause, "write `key: value` lines, indented below the name");
                &[]
            }
        };
        Self { ctx, span: node.span, name, entries, asked: Vec::new() }
    }

    /// The entry of a field that is present and not null.
    pub(crate) fn field(&mut self, name: &'static str) -> Option<&'a YamlEntry> {
        self.asked.push(name);
        self.entries.iter().find(|e| e.key == name && !matches!(e.value.kind, YamlKind::Null))
    }

    /// Whether a field is present, null included.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.entries.iter().any(|e| e.key == name)
    }

    /// Every key with its position, for mappings that allow any key.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (&'a str, YamlSpan)> + use<'a> {
        self.entries.iter().map(|e| (e.key.as_str(), e.key_span))
    }

    /// Marks a field as known without reading it.
    pub(crate) fn allow(&mut self, name: &'static str) {
        self.asked.push(name);
    }

    /// Accepts a field without checking it, and masks all in it that is not known to be harmless. Returns whether it has
    /// content.
    pub(crate) fn skip(&mut self, name: &'static str) -> bool {
        let Some(entry) = self.field(name) else { return false };
        mark_unchecked(self.ctx, &entry.value);
        !entry.value.is_empty()
    }

    /// Masks the secrets in a field by the names that Prometheus has for them. Returns whether it has content.
    pub(crate) fn mark_secrets(&mut self, name: &'static str) -> bool {
        let Some(entry) = self.field(name) else { return false };
        mark_secrets(self.ctx, &entry.value, false);
        !entry.value.is_empty()
    }

    /// Position of the key, or of the section if the field is missing.
    pub(crate) fn key_span(&self, name: &str) -> YamlSpan {
        self.entries.iter().find(|e| e.key == name).map_or(self.span, |e| e.key_span)
    }

    /// Position of the value, or of the section if the field is missing.
    pub(crate) fn value_span(&self, name: &str) -> YamlSpan {
        self.entries.iter().find(|e| e.key == name).map_or(self.span, |e| e.value.span)
    }

    /// Reads a single value as text, with its position.
    pub(crate) fn text(&mut self, name: &'static str) -> Option<SpannedText> {
        let entry = self.field(name)?;
        scalar(self.ctx, &entry.value, &format!("`{name}`"))
    }

    /// Reads a single value as text. A field that is written without a value is an empty text, as in Prometheus.
    pub(crate) fn text_or_empty(&mut self, name: &'static str) -> Option<SpannedText> {
        self.asked.push(name);
        scalar(self.ctx, self.raw(name)?, &format!("`{name}`"))
    }

    /// Reads a single value as text.
    pub(crate) fn string(&mut self, name: &'static str) -> Option<String> {
        self.text(name).map(|t| t.text)
    }

    /// Reads a secret. Its position is recorded, so the shown configuration masks it.
    pub(crate) fn secret(&mut self, name: &'static str) -> Option<Secret> {
        let entry = self.field(name)?;
        let text = scalar(self.ctx, &entry.value, &format!("`{name}`"))?;
        self.ctx.mark_secret(text.span);
        Some(Secret::new(text.text))
    }

    /// Reads a path. Relative paths start at the directory of the file.
    pub(crate) fn path(&mut self, name: &'static str) -> Option<PathBuf> {
        self.text(name).filter(|p| !p.text.is_empty()).map(|p| self.ctx.resolve(&p))
    }

    /// Reads a value with the function `parse`, which returns (cause, fix) as its error.
    pub(crate) fn parsed<T>(
        &mut self,
        name: &'static str,
        number: u16,
        parse: impl FnOnce(&str) -> Result<T, (String, String)>,
    ) -> Option<T> {
        let text = self.text(name)?;
        self.parse_value(name, number, &text, parse)
    }

    /// Parses the value of a field that was read before. `parse` returns (cause, fix) as its error.
    pub(crate) fn parse_value<T>(
        &self,
        name: &str,
        number: u16,
        text: &SpannedText,
        parse: impl FnOnce(&str) -> Result<T, (String, String)>,
    ) -> Option<T> {
        match parse(&text.text) {
            Ok(value) => Some(value),
            Err((cause, fix)) => {
                self.ctx.error(number, text.span, format!("`{name}`: {cause}"), fix);
                None
            }
        }
    }

    /// Reads a boolean: `true`, `false` and the other spellings of YAML 1.1 that Prometheus accepts.
    pub(crate) fn boolean(&mut self, name: &'static str) -> Option<bool> {
        self.parsed(name, 1203, |text| match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "y" => Ok(true),
            "false" | "no" | "off" | "n" => Ok(false),
            _ => Err((format!("{text:?} is neither true nor false"), "write `true` or `false`".into())),
        })
    }

    /// Reads a boolean of Prometheus. If the field is written without a value, it is false, whatever the default.
    pub(crate) fn boolean_or(&mut self, name: &'static str, default: bool) -> bool {
        let is_null = self.raw(name).is_some_and(|n| matches!(n.kind, YamlKind::Null));
        self.boolean(name).unwrap_or(default && !is_null)
    }

    /// Reads a whole number, 0 or larger.
    pub(crate) fn integer(&mut self, name: &'static str) -> Option<u64> {
        self.parsed(name, 1202, |text| {
            let fix = || "write a whole number, 0 or larger, without unit".to_owned();
            whole_number(text).ok_or_else(|| (format!("{text:?} is not a whole number"), fix()))
        })
    }

    /// Reads a whole number for which Prometheus takes negative values to mean "off". These become 0.
    pub(crate) fn integer_or_off(&mut self, name: &'static str) -> Option<u64> {
        let is_negative = self.string(name)?.strip_prefix('-').and_then(whole_number).is_some();
        if is_negative { Some(0) } else { self.integer(name) }
    }

    /// Reads a whole number and checks its range.
    pub(crate) fn integer_in(
        &mut self,
        name: &'static str,
        range: std::ops::RangeInclusive<u64>,
    ) -> Option<u64> {
        let value = self.integer(name)?;
        if range.contains(&value) {
            return Some(value);
        }
        let (low, high) = (range.start(), range.end());
        let cause = format!("`{name}`: {value} is out of range");
        self.ctx.error(1202, self.value_span(name), cause, format!("write a number from {low} to {high}"));
        None
    }

    /// Reads a number.
    pub(crate) fn float(&mut self, name: &'static str) -> Option<f64> {
        self.parsed(name, 1202, |text| {
            text.parse()
                .map_err(|_| (format!("{text:?} is not a number"), "write a number, e.g. `0.5`".into()))
        })
    }

    /// Reads a duration. Returns milliseconds.
    pub(crate) fn duration(&mut self, name: &'static str) -> Option<i64> {
        self.parsed(name, 1201, read_duration)
    }

    /// Reads a size. Returns bytes.
    pub(crate) fn size(&mut self, name: &'static str) -> Option<u64> {
        self.parsed(name, 1205, |text| {
            parse_size(text).map_err(|e| {
                let fix = match e {
                    BadSize::NoUnit(_) => {
                        format!("add a unit: `{text}B`, `{text}KB`, `{text}MB` or `{text}GB`")
                    }
                    _ => "write a number and a unit, e.g. `512KB`, `10MB`, `4GiB`".to_owned(),
                };
                (e.to_string(), fix)
            })
        })
    }

    /// Reads one of the names in `choices`. An empty text counts as missing.
    pub(crate) fn one_of<T: Copy>(&mut self, name: &'static str, choices: &[(&'static str, T)]) -> Option<T> {
        let text = self.text(name).filter(|t| !t.text.is_empty())?;
        one_of(self.ctx, name, &text, choices)
    }

    /// Reads a list of single values. A single value instead of a list is an error, as in Prometheus.
    pub(crate) fn texts(&mut self, name: &'static str) -> Vec<SpannedText> {
        let ctx = self.ctx;
        let items = self.list(name, "write a list: `[a, b]` or one `- value` per line");
        items.iter().filter_map(|n| scalar(ctx, n, &format!("an entry of `{name}`"))).collect()
    }

    /// Reads a mapping with any keys and single values.
    pub(crate) fn pairs(&mut self, name: &'static str) -> Vec<(SpannedText, SpannedText)> {
        let Some(entry) = self.field(name) else { return Vec::new() };
        let map = Section::open(self.ctx, &entry.value, name);
        let read = |e: &YamlEntry| {
            let value = scalar(self.ctx, &e.value, &format!("`{}` in `{name}`", e.key))?;
            Some((SpannedText { text: e.key.clone(), span: e.key_span }, value))
        };
        map.entries.iter().filter_map(read).collect()
    }

    /// Opens a nested mapping, if it is present and not null.
    pub(crate) fn section(&mut self, name: &'static str) -> Option<Section<'a>> {
        let entry = self.field(name)?;
        let mut section = Section::open(self.ctx, &entry.value, name);
        section.span = entry.key_span;
        Some(section)
    }

    /// Opens a list of mappings. Empty entries are reported.
    pub(crate) fn sections(&mut self, name: &'static str) -> Vec<Section<'a>> {
        let ctx = self.ctx;
        let prefix = if self.name.is_empty() { String::new() } else { format!("{}.", self.name) };
        let items = self.list(name, "start each entry with `- `");
        let mut out = Vec::new();
        for (i, node) in items.iter().enumerate() {
            if matches!(node.kind, YamlKind::Null) {
                ctx.error(
                    1104,
                    node.span,
                    format!("entry {} of `{name}` is empty", i + 1),
                    "remove the empty `-`, or indent its fields below it",
                );
                continue;
            }
            out.push(Section::open(ctx, node, format!("{prefix}{name}[{i}]")));
        }
        out
    }

    fn list(&mut self, name: &'static str, fix: &str) -> &'a [YamlNode] {
        match self.field(name).map(|e| &e.value) {
            None => &[],
            Some(YamlNode { kind: YamlKind::Seq(nodes), .. }) => nodes,
            Some(other) => {
                self.ctx.error(
                    1102,
                    other.span,
                    format!("`{name}` must be a list, this is {}", other.describe()),
                    fix,
                );
                &[]
            }
        }
    }

    /// The YAML node of a key.
    pub(crate) fn raw(&self, key: &str) -> Option<&'a YamlNode> {
        self.entries.iter().find(|e| e.key == key).map(|e| &e.value)
    }

    /// Reports an error if both fields are set.
    pub(crate) fn exclusive(&self, a: &str, b: &str) {
        let place = |n: &str| self.entries.iter().find(|e| e.key == n && !e.value.is_empty());
        if let (Some(first), Some(second)) = (place(a), place(b)) {
            let cause = format!("`{a}` and `{b}` cannot be used together");
            let note = format!("`{a}` is set here");
            self.ctx.error_related(
                1303,
                second.key_span,
                (cause, "keep one of the two".into()),
                (first.key_span, note),
            );
        }
    }

    /// Reports a missing field.
    pub(crate) fn missing(&self, name: &str, fix: impl Into<String>) {
        let place = if self.has(name) { self.key_span(name) } else { self.span };
        let state = if self.has(name) { "is empty" } else { "is missing" };
        self.ctx.error(1103, place, format!("`{name}` {state} in `{}`", self.name), fix);
    }

    /// Finishes reading the section. Reports every field that was not read as unknown.
    pub(crate) fn finish(self) {
        for entry in self.entries.iter().filter(|e| !self.asked.contains(&e.key.as_str())) {
            let at =
                if self.name.is_empty() { "at the top level".into() } else { format!("in `{}`", self.name) };
            let fix = match (
                suggest::renamed(&entry.key, &self.asked)
                    .or_else(|| suggest::nearest(&entry.key, self.asked.iter().copied())),
                suggest::section_of(&entry.key),
            ) {
                (_, Some(home)) => format!("move it to {home}"),
                (Some(near), None) => format!("did you mean `{near}`?"),
                (None, None) => format!("remove it; known here: {}", listed(&self.asked)),
            };
            self.ctx.error(1101, entry.key_span, format!("unknown field `{}` {at}", entry.key), fix);
        }
    }
}

/// A whole number as YAML may have it. Helm writes large ones as `1e+06`.
fn whole_number(text: &str) -> Option<u64> {
    let text = text.replace('_', "");
    let float = || text.parse::<f64>().ok().filter(|v| v.fract() == 0.0 && (0.0..1e19).contains(v));
    let hex = || u64::from_str_radix(text.strip_prefix("0x")?, 16).ok();
    text.parse().ok().or_else(hex).or_else(|| float().map(|v| v as u64))
}

/// Reads a single value with its position. A list or a mapping is reported.
pub(crate) fn scalar(ctx: &Ctx<'_>, node: &YamlNode, what: &str) -> Option<SpannedText> {
    match &node.kind {
        YamlKind::Scalar { text, .. } => Some(SpannedText { text: text.clone(), span: node.span }),
        YamlKind::Null => Some(SpannedText { text: String::new(), span: node.span }),
        YamlKind::Seq(_) | YamlKind::Map(_) => {
            let cause = format!("{what} must be a single value, this is {}", node.describe());
            ctx.error(
                1102,
                node.span,
                cause,
                "write one value; put it in quotes if it contains `{`, `[` or `: `",
            );
            None
        }
    }
}

/// Finds a name in `choices`. Reports an unknown name.
pub(crate) fn one_of<T: Copy>(
    ctx: &Ctx<'_>,
    name: &str,
    text: &SpannedText,
    choices: &[(&'static str, T)],
) -> Option<T> {
    if let Some((_, value)) = choices.iter().find(|(word, _)| *word == text.text) {
        return Some(*value);
    }
    let words: Vec<&str> = choices.iter().map(|(w, _)| *w).collect();
    let near = words.iter().copied().find(|w| w.eq_ignore_ascii_case(&text.text));
    let fix = match near.or_else(|| suggest::nearest(&text.text, words.iter().copied())) {
        Some(near) => format!("did you mean `{near}`? Known: {}", listed(&words)),
        None => format!("use one of {}", listed(&words)),
    };
    ctx.error(1204, text.span, format!("`{name}`: {:?} is not known", text.text), fix);
    None
}

/// Reads a duration in milliseconds. The error is (cause, fix).
pub(crate) fn read_duration(text: &str) -> Result<i64, (String, String)> {
    parse_duration(text).map_err(|e| {
        let number = text.trim().parse::<f64>().is_ok();
        let fix = match e {
            BadDuration::Invalid(_) if number => {
                format!("add a unit: `{0}s`, `{0}m`, `{0}h` or `{0}ms`", text.trim())
            }
            BadDuration::OutOfRange => "write at most `292y`".to_owned(),
            _ => {
                "write numbers with units, largest first and without spaces, e.g. `15s`, `1m30s`, `2h`, `15d`"
                    .to_owned()
            }
        };
        (e.to_string(), fix)
    })
}

fn listed(words: &[&str]) -> String {
    let quoted: Vec<String> = words.iter().map(|w| format!("`{w}`")).collect();
    quoted.join(", ")
}

/// Reads a list of secrets.
pub(crate) fn secret_list(ctx: &Ctx<'_>, node: &YamlNode) -> Vec<Secret> {
    let nodes = match &node.kind {
        YamlKind::Seq(nodes) => nodes.as_slice(),
        YamlKind::Null => &[],
        _ => {
            ctx.error(
                1102,
                node.span,
                format!("a list is needed here, this is {}", node.describe()),
                "write `[a, b]`",
            );
            &[]
        }
    };
    let mut out = Vec::new();
    for text in nodes.iter().filter_map(|n| scalar(ctx, n, "an entry")) {
        ctx.mark_secret(text.span);
        out.push(Secret::new(text.text));
    }
    out
}
