//! Parses YAML into a tree of nodes with their positions in the file.
//!
//! Builds the tree from parser events (granit-parser, the event layer of serde-saphyr) and handles anchors,
//! aliases, `<<` merges and duplicate keys. Scalars are kept as text, so `0x10`, `yes` and `1` are unchanged
//! in a string field. The type of a plain scalar depends on the field that reads it.
//!
//! Limits: the parser allows 255 levels of nesting; the tree has at most `NODES_MAX` nodes after aliases are
//! expanded.

use std::collections::HashMap;

use serde_saphyr::granit_parser::{Event, Marker, Parser, ScalarStyle, Span as RawSpan, Tag};

/// Maximum number of nodes in a file after aliases are expanded.
const NODES_MAX: usize = 1_000_000;
/// Maximum number of keys in a mapping. There is a limit because each key is compared with all others.
const KEYS_MAX: usize = 10_000;

/// A position in the file: line and column from 1, length in characters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct YamlSpan {
    /// 0 for the file itself, or the number of an overlay.
    pub(crate) file: u32,
    pub(crate) line: u32,
    pub(crate) column: u32,
    pub(crate) len: u32,
}

impl YamlSpan {
    /// The first character of a file.
    pub(crate) const START: Self = Self { file: 0, line: 1, column: 1, len: 1 };
}

/// One YAML value.
#[derive(Clone, Debug)]
pub(crate) struct YamlNode {
    pub(crate) span: YamlSpan,
    pub(crate) kind: YamlKind,
    /// Number of nodes in this subtree, including this one.
    weight: usize,
}

/// Type and content of a value.
#[derive(Clone, Debug)]
pub(crate) enum YamlKind {
    Null,
    Scalar { text: String, plain: bool },
    Seq(Vec<YamlNode>),
    Map(Vec<YamlEntry>),
}

/// One key with its value.
#[derive(Clone, Debug)]
pub(crate) struct YamlEntry {
    pub(crate) key: String,
    pub(crate) key_span: YamlSpan,
    pub(crate) value: YamlNode,
}

/// An error in the YAML text or in one of its values.
#[derive(Clone, Debug)]
pub(crate) struct YamlError {
    pub(crate) number: u16,
    pub(crate) span: YamlSpan,
    pub(crate) cause: String,
    pub(crate) fix: String,
    pub(crate) related: Option<(YamlSpan, String)>,
}

impl YamlError {
    pub(crate) fn new(
        number: u16,
        span: YamlSpan,
        cause: impl Into<String>,
        fix: impl Into<String>,
    ) -> Box<Self> {
        Box::new(Self { number, span, cause: cause.into(), fix: fix.into(), related: None })
    }

    /// Adds another place that explains the error.
    pub(crate) fn related(self, span: YamlSpan, note: impl Into<String>) -> Self {
        Self { related: Some((span, note.into())), ..self }
    }
}

impl From<YamlKind> for YamlNode {
    /// A node that is in no file.
    fn from(kind: YamlKind) -> Self {
        Self { span: YamlSpan::default(), kind, weight: 1 }
    }
}

impl YamlNode {
    /// A null node, also used for a missing value.
    pub(crate) fn null(span: YamlSpan) -> Self {
        Self { span, kind: YamlKind::Null, weight: 1 }
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self.kind, YamlKind::Null)
    }

    /// The entries of a mapping; none for other values.
    pub(crate) fn entries(&self) -> &[YamlEntry] {
        if let YamlKind::Map(entries) = &self.kind { entries } else { &[] }
    }

    /// The value of a key of a mapping.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        self.entries().iter().find(|e| e.key == key).map(|e| &e.value)
    }

    /// Whether it is null, an empty text or an empty list. For Prometheus such a field is not set.
    pub(crate) fn is_empty(&self) -> bool {
        match &self.kind {
            YamlKind::Null => true,
            YamlKind::Scalar { text, .. } => text.is_empty(),
            YamlKind::Seq(nodes) => nodes.is_empty(),
            YamlKind::Map(_) => false,
        }
    }

    /// The type of the value, for messages.
    pub(crate) fn describe(&self) -> &'static str {
        match &self.kind {
            YamlKind::Null => "nothing",
            YamlKind::Scalar { text, .. } if text.contains(":\u{a0}") => {
                "a single value, because a no-break space (U+00A0) follows its colon"
            }
            YamlKind::Scalar { .. } => "a single value",
            YamlKind::Seq(_) => "a list",
            YamlKind::Map(_) => "a mapping",
        }
    }
}

/// Parses one document. An empty text results in a null node.
pub(crate) fn parse(text: &str, file: u32) -> Result<YamlNode, Box<YamlError>> {
    let mut builder = Builder::default();
    for step in Parser::new_from_str(text) {
        let (event, span) = step.map_err(|e| syntax(&e.info(), *e.marker(), text, file))?;
        builder.event(event, location(&span, file))?;
    }
    Ok(builder.root.unwrap_or_else(|| YamlNode::null(YamlSpan::START)))
}

fn syntax(info: &str, mark: Marker, text: &str, file: u32) -> Box<YamlError> {
    let span = YamlSpan { file, line: mark.line() as u32, column: mark.col() as u32 + 1, len: 1 };
    let line = text.lines().nth(mark.line().saturating_sub(1)).unwrap_or("");
    let lead = line.chars().take_while(|c| c.is_whitespace()).collect::<String>();
    let fix = if info.contains("anchor") {
        "define the anchor before its first use: `key: &name value`"
    } else if line.starts_with("```") {
        "remove the lines with ```: they are Markdown, not YAML"
    } else if text.contains(":\u{a0}") || lead.contains('\u{a0}') {
        "replace the no-break spaces (U+00A0) in this file with spaces; text from web pages often has them"
    } else if lead.contains('\t') {
        "indent with spaces: YAML does not allow tabs there"
    } else if line.contains("{{") {
        "put the value in quotes: a plain value may not start with `{`"
    } else if info.contains("unclosed bracket") {
        "close the bracket: `[a, b]` and `{a: b}` end on the same or a later, more indented line"
    } else if line.trim_start().starts_with('%')
        || line.contains(": @")
        || line.contains(": `")
        || line.contains(": %")
    {
        "put the value in quotes: it starts with a character that YAML reserves"
    } else if line.matches(": ").count() > 1 {
        "put the value in quotes: a plain value may not contain `: `"
    } else if line.matches(['"', '\'']).count() % 2 == 1 {
        "close the quote"
    } else {
        "check the indentation of this line and the one before, and that brackets and quotes are closed"
    };
    YamlError::new(1001, span, format!("not valid YAML: {info}"), fix)
}

fn location(span: &RawSpan, file: u32) -> YamlSpan {
    let is_one_line = span.end.line() == span.start.line();
    let len = if is_one_line { span.end.col().saturating_sub(span.start.col()) } else { 1 };
    YamlSpan {
        file,
        line: span.start.line() as u32,
        column: span.start.col() as u32 + 1,
        len: len.max(1) as u32,
    }
}

/// A list or mapping whose end has not been read yet.
struct Open {
    span: YamlSpan,
    anchor: usize,
    items: Items,
}

enum Items {
    Seq(Vec<YamlNode>),
    Map { entries: Vec<YamlEntry>, key: Option<(String, YamlSpan)>, merges: Vec<YamlNode> },
}

#[derive(Default)]
struct Builder {
    stack: Vec<Open>,
    anchors: HashMap<usize, YamlNode>,
    root: Option<YamlNode>,
    /// Start of the current document.
    document: YamlSpan,
    total: usize,
}

impl Builder {
    fn event(&mut self, event: Event<'_>, span: YamlSpan) -> Result<(), Box<YamlError>> {
        if let Event::Scalar { tag: Some(tag), .. }
        | Event::SequenceStart { tag: Some(tag), .. }
        | Event::MappingStart { tag: Some(tag), .. } = &event
        {
            check_tag(tag, span)?;
        }
        match event {
            Event::DocumentStart { .. } => self.document = span,
            Event::Alias { anchor_id: id, .. } => {
                let cause = "this alias refers to a value that contains it";
                let cycle = || YamlError::new(1003, span, cause, "write the value out");
                let node = self.anchors.get(&id).cloned().ok_or_else(cycle)?;
                self.put(YamlNode { span, ..node }, 0)?;
            }
            Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                let forced = tag.is_some_and(|t| t.suffix() == "str");
                let plain = matches!(style, ScalarStyle::Plain { .. }) && !forced;
                let null = plain && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                let kind =
                    if null { YamlKind::Null } else { YamlKind::Scalar { text: text.into_owned(), plain } };
                self.put(YamlNode { span, kind, weight: 1 }, anchor)?;
            }
            Event::SequenceStart { anchor_id: anchor, .. } => {
                self.stack.push(Open { span, anchor, items: Items::Seq(Vec::new()) })
            }
            Event::MappingStart { anchor_id: anchor, .. } => {
                let items = Items::Map { entries: Vec::new(), key: None, merges: Vec::new() };
                self.stack.push(Open { span, anchor, items });
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => self.close()?,
            _ => {}
        }
        Ok(())
    }

    fn close(&mut self) -> Result<(), Box<YamlError>> {
        let open = self.stack.pop().expect("BUG: the YAML parser closed a collection it did not open");
        let mut span = open.span;
        let (kind, weight) = match open.items {
            Items::Seq(nodes) => {
                let weight = 1 + nodes.iter().map(|n| n.weight).sum::<usize>();
                (YamlKind::Seq(nodes), weight)
            }
            Items::Map { mut entries, merges, .. } => {
                for merge in merges {
                    merge_into(&mut entries, merge)?;
                }
                if let Some(first) = entries.first().filter(|e| e.key_span.line == span.line) {
                    span.len = first.key_span.len;
                }
                let weight = 1 + entries.iter().map(|e| e.value.weight).sum::<usize>();
                (YamlKind::Map(entries), weight)
            }
        };
        self.put(YamlNode { span, kind, weight }, open.anchor)
    }

    fn put(&mut self, node: YamlNode, anchor: usize) -> Result<(), Box<YamlError>> {
        self.total = self.total.saturating_add(node.weight);
        if self.total > NODES_MAX * 4 || node.weight > NODES_MAX {
            let cause = format!("more than {NODES_MAX} values after aliases are expanded");
            return Err(YamlError::new(
                1005,
                node.span,
                cause,
                "split the file, or use fewer nested aliases",
            ));
        }
        if anchor != 0 {
            self.anchors.insert(anchor, node.clone());
        }
        match self.stack.last_mut().map(|o| &mut o.items) {
            // Templates leave empty documents behind.
            None if node.is_null() => {}
            None if self.root.is_some() => {
                let cause = "a second YAML document starts here and would be ignored";
                let fix = "remove the `---` and merge the two documents";
                return Err(YamlError::new(1004, self.document, cause, fix));
            }
            None => self.root = Some(node),
            Some(Items::Seq(nodes)) => nodes.push(node),
            Some(Items::Map { entries, key, merges }) => match key.take() {
                None => *key = Some(key_of(node)?),
                Some((name, _)) if name == "<<" => merges.push(node),
                Some((key, key_span)) => add_entry(entries, YamlEntry { key, key_span, value: node })?,
            },
        }
        Ok(())
    }
}

fn key_of(node: YamlNode) -> Result<(String, YamlSpan), Box<YamlError>> {
    match node.kind {
        YamlKind::Scalar { text, .. } => Ok((text, node.span)),
        YamlKind::Null => Ok((String::new(), node.span)),
        YamlKind::Seq(_) | YamlKind::Map(_) => {
            let cause = format!("a key must be a single value, this is {}", node.describe());
            Err(YamlError::new(1006, node.span, cause, "if this is a template placeholder, put it in quotes"))
        }
    }
}

fn add_entry(entries: &mut Vec<YamlEntry>, entry: YamlEntry) -> Result<(), Box<YamlError>> {
    let YamlEntry { key, key_span, .. } = &entry;
    if let Some(first) = entries.iter().find(|e| e.key == *key) {
        let cause = format!("`{key}` is set twice in the same mapping");
        let error = YamlError::new(1002, *key_span, cause, "keep one of the two, or merge their contents");
        return Err(error.related(first.key_span, format!("`{key}` is first set here")).into());
    }
    if entries.len() >= KEYS_MAX {
        let cause = format!("more than {KEYS_MAX} keys in one mapping");
        return Err(YamlError::new(1005, *key_span, cause, "split the mapping"));
    }
    entries.push(entry);
    Ok(())
}

/// Adds the entries of a merged mapping. Keys of the mapping itself take precedence over merged ones, and
/// earlier merges over later ones.
fn merge_into(entries: &mut Vec<YamlEntry>, merge: YamlNode) -> Result<(), Box<YamlError>> {
    match merge.kind {
        YamlKind::Map(from) => {
            for entry in from {
                if !entries.iter().any(|e| e.key == entry.key) {
                    entries.push(entry);
                }
            }
            Ok(())
        }
        YamlKind::Seq(maps) => maps.into_iter().try_for_each(|m| merge_into(entries, m)),
        YamlKind::Null => Ok(()),
        YamlKind::Scalar { .. } => {
            let cause = "`<<` needs a mapping, this is a single value";
            Err(YamlError::new(1006, merge.span, cause, "refer to an anchored mapping: `<<: *name`"))
        }
    }
}

fn check_tag(tag: &Tag, span: YamlSpan) -> Result<(), Box<YamlError>> {
    let core = tag.handle() == "tag:yaml.org,2002:" || tag.handle() == "!!";
    if core && matches!(tag.suffix(), "str" | "int" | "float" | "bool" | "null" | "seq" | "map") {
        return Ok(());
    }
    let cause = format!("the YAML tag `{}{}` is not supported here", tag.handle(), tag.suffix());
    Err(YamlError::new(1007, span, cause, "remove the tag and write the plain value"))
}
