//! Reads typed values from the YAML tree. Errors are collected, so one run reports all of them.
//! `Ctx` is the file with its errors and secrets. `Section` is the mapping that is being read. A getter
//! returns `None` if the field is missing, null or invalid; it has then already reported an invalid value.
//! Invariant: `Section::read` reports every field that no getter has read.

use std::cell::{OnceCell, RefCell};
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_model::duration::{BadDuration, parse_duration};
use koios_model::size::{BadSize, parse_size};

use super::scalars::{boolean, whole_number};
use super::{overlay, suggest};
use crate::cluster_part::Marks;
use crate::error::{ConfigError, ConfigErrors, ERRORS_MAX, RelatedLocation, SourceLocation};
use crate::reader::yaml::{self, YamlEntry, YamlError, YamlKind, YamlNode, YamlSpan};
use crate::secrets::secret::Secret;
use crate::secrets::secret_marks::{mark_secrets, mark_unchecked};
use crate::secrets::secret_text;

/// One file while it is being read.
#[derive(Default)]
pub(crate) struct Ctx<'a> {
    pub(crate) file: Arc<str>,
    pub(crate) dir: PathBuf,
    text: &'a str,
    lines: Vec<&'a str>,
    /// The files that are merged into this one. Only their names and texts are used.
    pub(crate) overlays: Vec<Ctx<'a>>,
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
    pub(crate) fn new(file: &str, text: &'a str) -> Self {
        let dir = Path::new(file).parent().unwrap_or(Path::new("")).to_owned();
        Self { file: file.into(), dir, text, lines: text.lines().collect(), ..Self::default() }
    }

    /// The tree of the file with its overlays. Invalid YAML is reported, and counts as an empty file.
    pub(crate) fn parse(&self) -> YamlNode {
        let mut root = YamlNode::null(YamlSpan::START);
        for (number, file) in (0..).zip(self.files()) {
            if let Err(error) =
                yaml::parse(file.text, number).and_then(|tree| overlay::apply(&mut root, tree))
            {
                self.report(*error);
            }
        }
        root
    }

    fn files(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.overlays)
    }

    /// Reports an error.
    pub(crate) fn error(
        &self,
        number: u16,
        span: YamlSpan,
        cause: impl Into<String>,
        fix: impl Into<String>,
    ) {
        self.report(*YamlError::new(number, span, cause, fix));
    }

    /// Reports an error, which may name another place that explains it.
    pub(crate) fn report(&self, error: YamlError) {
        let related = |(span, note): (_, String)| RelatedLocation {
            location: self.location(span),
            note: self.hide(&note),
        };
        let error = ConfigError {
            number: error.number,
            location: self.location(error.span),
            cause: self.hide(&error.cause),
            fix: self.hide(&error.fix),
            related: error.related.map(related),
        };
        let mut errors = self.errors.borrow_mut();
        // An error in an anchored value is found at each alias, but reported only once.
        if errors.len() < ERRORS_MAX && !errors.contains(&error) {
            errors.push(error);
        }
    }

    fn hide(&self, message: &str) -> String {
        let words = || self.files().flat_map(|file| secret_text::secret_words(file.text)).collect();
        secret_text::hide(self.secret_words.get_or_init(words), message)
    }

    fn location(&self, span: YamlSpan) -> SourceLocation {
        let YamlSpan { file, line, column, len } = span;
        let source = self.files().nth(file as usize).unwrap_or(self);
        let text = source.lines.get((line as usize).wrapping_sub(1)).copied().unwrap_or("");
        SourceLocation { file: source.file.clone(), line, column, len, text: self.hide(text) }
    }

    /// Returns the positions of secrets and paths, or all errors in file order. In the source lines of the errors,
    /// stars replace the characters of secrets one by one, so the carets stay in the right place.
    pub(crate) fn finish(self) -> Result<Marks, ConfigErrors> {
        let names = Vec::from_iter(self.files().map(|file| file.file.clone()));
        let number = |at: &SourceLocation| names.iter().position(|name| *name == at.file).unwrap_or(0) as u32;
        let mut errors = self.errors.into_inner();
        let secrets = self.secrets.into_inner();
        errors.sort_by_key(|e| (number(&e.location), e.location.line, e.location.column));
        let hidden = [secrets.as_slice(), &self.urls.into_inner()].concat();
        for error in &mut errors {
            star_out(number(&error.location), &mut error.location, &hidden);
            if let Some(related) = &mut error.related {
                star_out(number(&related.location), &mut related.location, &hidden);
            }
        }
        let marks = Marks { secrets, paths: self.paths.into_inner() };
        if errors.is_empty() { Ok(marks) } else { Err(ConfigErrors(errors)) }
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

    /// Records the position of a URL with a password or a query.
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

fn star_out(file: u32, location: &mut SourceLocation, secrets: &[YamlSpan]) {
    for secret in secrets.iter().filter(|s| (s.file, s.line) == (file, location.line) && location.line > 0) {
        let from = secret.column as usize - 1;
        let stars = from..from + secret.len as usize;
        location.text = location
            .text
            .chars()
            .enumerate()
            .map(|(i, c)| if stars.contains(&i) { '*' } else { c })
            .collect();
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
    known: Vec<&'static str>,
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
        Self { ctx, span: node.span, name, entries, known: Vec::new() }
    }

    /// Reads the mapping with `read`, and reports every other field as unknown.
    pub(crate) fn read<T>(mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        let value = read(&mut self);
        for entry in self.entries.iter().filter(|e| !self.known.contains(&e.key.as_str())) {
            let at =
                if self.name.is_empty() { "at the top level".into() } else { format!("in `{}`", self.name) };
            let fix = suggest::for_field(&entry.key, &self.known);
            self.ctx.error(1101, entry.key_span, format!("unknown field `{}` {at}", entry.key), fix);
        }
        value
    }

    fn entry(&self, name: &str) -> Option<&'a YamlEntry> {
        self.entries.iter().find(|e| e.key == name)
    }

    /// The entry of a field that is present and not null.
    pub(crate) fn field(&mut self, name: &'static str) -> Option<&'a YamlEntry> {
        self.known.push(name);
        self.entry(name).filter(|e| !e.value.is_null())
    }

    /// Whether a field is present, null included.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.entry(name).is_some()
    }

    /// Marks a field as known without reading it.
    pub(crate) fn allow(&mut self, name: &'static str) {
        self.known.push(name);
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
        self.entry(name).map_or(self.span, |e| e.key_span)
    }

    /// Position of the value, or of the section if the field is missing.
    pub(crate) fn value_span(&self, name: &str) -> YamlSpan {
        self.entry(name).map_or(self.span, |e| e.value.span)
    }

    /// Reads a single value as text, with its position.
    pub(crate) fn text(&mut self, name: &'static str) -> Option<SpannedText> {
        let entry = self.field(name)?;
        scalar(self.ctx, &entry.value, &format!("`{name}`"))
    }

    /// Reads a single value as text. A field that is written without a value is an empty text, as in Prometheus.
    pub(crate) fn text_or_empty(&mut self, name: &'static str) -> Option<SpannedText> {
        self.known.push(name);
        scalar(self.ctx, self.raw(name)?, &format!("`{name}`"))
    }

    /// Reads a single value as text.
    pub(crate) fn string(&mut self, name: &'static str) -> Option<String> {
        self.text(name).map(|t| t.text)
    }

    /// Reads a single value as text. An empty text counts as missing.
    pub(crate) fn non_empty(&mut self, name: &'static str) -> Option<String> {
        self.string(name).filter(|text| !text.is_empty())
    }

    /// Reads a secret. Its position is recorded, so the shown configuration masks it. An empty text counts as missing.
    pub(crate) fn secret(&mut self, name: &'static str) -> Option<Secret> {
        let text = self.text(name)?;
        self.ctx.mark_secret(text.span);
        (!text.text.is_empty()).then(|| Secret::new(text.text))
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
        let report = |(cause, fix)| self.ctx.error(number, text.span, format!("`{name}`: {cause}"), fix);
        parse(&text.text).map_err(report).ok()
    }

    /// Reads a boolean: `true`, `false` and the other spellings of YAML 1.1 that Prometheus accepts.
    pub(crate) fn boolean(&mut self, name: &'static str) -> Option<bool> {
        self.parsed(name, 1203, |text| {
            let fix = || "write `true` or `false`".into();
            boolean(text).ok_or_else(|| (format!("{text:?} is neither true nor false"), fix()))
        })
    }

    /// Reads a boolean that is false by default.
    pub(crate) fn flag(&mut self, name: &'static str) -> bool {
        self.boolean(name).unwrap_or(false)
    }

    /// Reads a boolean of Prometheus. If the field is written without a value, it is false, whatever the default.
    pub(crate) fn boolean_or(&mut self, name: &'static str, default: bool) -> bool {
        let is_null = self.raw(name).is_some_and(YamlNode::is_null);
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
    pub(crate) fn integer_in(&mut self, name: &'static str, range: RangeInclusive<u64>) -> Option<u64> {
        self.integer(name).and_then(|value| self.within(name, value, range))
    }

    /// Reads a number and checks its range.
    pub(crate) fn float_in(&mut self, name: &'static str, range: RangeInclusive<f64>) -> Option<f64> {
        self.float(name).and_then(|value| self.within(name, value, range))
    }

    fn within<T: PartialOrd + Display>(&self, name: &str, value: T, range: RangeInclusive<T>) -> Option<T> {
        if range.contains(&value) {
            return Some(value);
        }
        let fix = format!("write a number from {} to {}", range.start(), range.end());
        self.invalid(1202, name, format!("`{name}`: {value} is out of range"), fix);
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

    /// Reads a duration for which 0 stands for the default, as in Prometheus. Returns milliseconds.
    pub(crate) fn nonzero_duration(&mut self, name: &'static str) -> Option<i64> {
        self.duration(name).filter(|ms| *ms > 0)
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

    /// As `texts`, without the positions.
    pub(crate) fn strings(&mut self, name: &'static str) -> Vec<String> {
        self.texts(name).into_iter().map(|t| t.text).collect()
    }

    /// As `pairs`, without the positions.
    pub(crate) fn string_pairs(&mut self, name: &'static str) -> Vec<(String, String)> {
        self.pairs(name).into_iter().map(|(key, value)| (key.text, value.text)).collect()
    }

    /// Reads a mapping with any keys and single values.
    pub(crate) fn pairs(&mut self, name: &'static str) -> Vec<(SpannedText, SpannedText)> {
        let entries = self.entries_of(name);
        let read = |e: &YamlEntry| {
            let value = scalar(self.ctx, &e.value, &format!("`{}` in `{name}`", e.key))?;
            Some((SpannedText { text: e.key.clone(), span: e.key_span }, value))
        };
        entries.iter().filter_map(read).collect()
    }

    /// The entries of a nested mapping that allows any key.
    pub(crate) fn entries_of(&mut self, name: &'static str) -> &'a [YamlEntry] {
        self.section(name).map_or(&[], |section| section.entries)
    }

    /// Opens a nested mapping, if it is present and not null.
    pub(crate) fn section(&mut self, name: &'static str) -> Option<Section<'a>> {
        let entry = self.field(name)?;
        Some(Section { span: entry.key_span, ..Section::open(self.ctx, &entry.value, name) })
    }

    /// Reads a nested mapping, if it is present and not null.
    pub(crate) fn nested<T>(&mut self, name: &'static str, read: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.section(name).map(|section| section.read(read))
    }

    /// Reads each mapping of a list.
    pub(crate) fn each<T>(&mut self, name: &'static str, mut read: impl FnMut(&mut Self) -> T) -> Vec<T> {
        self.sections(name).into_iter().map(|section| section.read(&mut read)).collect()
    }

    /// Opens a list of mappings. Empty entries are reported.
    pub(crate) fn sections(&mut self, name: &'static str) -> Vec<Section<'a>> {
        let ctx = self.ctx;
        let prefix = if self.name.is_empty() { String::new() } else { format!("{}.", self.name) };
        let items = self.list(name, "start each entry with `- `");
        let mut out = Vec::new();
        for (i, node) in items.iter().enumerate() {
            if node.is_null() {
                let fix = "remove the empty `-`, or indent its fields below it";
                ctx.error(1104, node.span, format!("entry {} of `{name}` is empty", i + 1), fix);
                continue;
            }
            out.push(Section::open(ctx, node, format!("{prefix}{name}[{i}]")));
        }
        out
    }

    fn list(&mut self, name: &'static str, fix: &str) -> &'a [YamlNode] {
        let Some(entry) = self.field(name) else { return &[] };
        items(self.ctx, &entry.value, &format!("`{name}` must be a list"), fix)
    }

    /// The YAML node of a key.
    pub(crate) fn raw(&self, key: &str) -> Option<&'a YamlNode> {
        self.entry(key).map(|e| &e.value)
    }

    /// Reports an error if both fields are set.
    pub(crate) fn exclusive(&self, a: &str, b: &str) {
        let location = |name| self.entry(name).filter(|e| !e.value.is_empty());
        if let (Some(first), Some(second)) = (location(a), location(b)) {
            let cause = format!("`{a}` and `{b}` cannot be used together");
            let error = YamlError::new(1303, second.key_span, cause, "keep one of the two");
            self.ctx.report(error.related(first.key_span, format!("`{a}` is set here")));
        }
    }

    /// Reports an error at the value of a field.
    pub(crate) fn invalid(&self, number: u16, name: &str, cause: impl Into<String>, fix: impl Into<String>) {
        self.ctx.error(number, self.value_span(name), cause, fix);
    }

    /// Reports a missing field.
    pub(crate) fn missing(&self, name: &str, fix: impl Into<String>) {
        let state = if self.has(name) { "is empty" } else { "is missing" };
        self.ctx.error(1103, self.key_span(name), format!("`{name}` {state} in `{}`", self.name), fix);
    }
}

/// Reads a single value with its position. A list or a mapping is reported.
pub(crate) fn scalar(ctx: &Ctx<'_>, node: &YamlNode, what: &str) -> Option<SpannedText> {
    match &node.kind {
        YamlKind::Scalar { text, .. } => Some(SpannedText { text: text.clone(), span: node.span }),
        YamlKind::Null => Some(SpannedText { text: String::new(), span: node.span }),
        YamlKind::Seq(_) | YamlKind::Map(_) => {
            let cause = format!("{what} must be a single value, this is {}", node.describe());
            let fix = "write one value; put it in quotes if it contains `{`, `[` or `: `";
            ctx.error(1102, node.span, cause, fix);
            None
        }
    }
}

/// The items of a list. Null counts as an empty list. For any other value, the message begins with `demand`.
pub(crate) fn items<'a>(ctx: &Ctx<'_>, node: &'a YamlNode, demand: &str, fix: &str) -> &'a [YamlNode] {
    if let YamlKind::Seq(nodes) = &node.kind {
        return nodes;
    }
    if !node.is_null() {
        ctx.error(1102, node.span, format!("{demand}, this is {}", node.describe()), fix);
    }
    &[]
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
    let fix = suggest::for_choice(&text.text, &words);
    ctx.error(1204, text.span, format!("`{name}`: {:?} is not known", text.text), fix);
    None
}

/// Reads a duration in milliseconds. The error is (cause, fix).
fn read_duration(text: &str) -> Result<i64, (String, String)> {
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

/// Reads a list of secrets.
pub(crate) fn secret_list(ctx: &Ctx<'_>, node: &YamlNode) -> Vec<Secret> {
    let nodes = items(ctx, node, "a list is needed here", "write `[a, b]`");
    let texts = nodes.iter().filter_map(|n| scalar(ctx, n, "an entry"));
    texts.inspect(|text| ctx.mark_secret(text.span)).map(|text| Secret::new(text.text)).collect()
}
