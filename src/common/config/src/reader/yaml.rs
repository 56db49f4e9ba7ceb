//! Parses YAML into a tree of nodes with their positions in the file.
//!
//! Builds the tree from parser events and handles anchors,
//! aliases, `<<` merges and duplicate keys. Scalars are kept as text, so `0x10`, `yes` and `1` are unchanged
//! in a string field. The type of a plain scalar depends on the field that reads it.
//!
//! Limits: `DEPTH_MAX` levels of nesting, and `COPIED_BYTES_MAX` for the copies that anchors and aliases make.

use std::collections::{HashMap, HashSet};

use granit_parser::{Event, Marker, Parser, ScalarStyle, Span as RawSpan, StrInput, Tag};

use super::yaml_input::YamlInput;

/// Enough for 10,000 tenants that share an anchor with 100 limits. A value counts with its memory.
pub(crate) const COPIED_BYTES_MAX: usize = 256 << 20;
/// As in the parser, which does not see aliases. Trees are read recursively.
const DEPTH_MAX: usize = 255;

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
        Self { span: YamlSpan::default(), kind }
    }
}

impl YamlNode {
    /// A null node, also used for a missing value.
    pub(crate) fn null(span: YamlSpan) -> Self {
        Self { span, kind: YamlKind::Null }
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

    /// The memory of this subtree in bytes, and its depth.
    fn size(&self) -> (usize, usize) {
        let add = |(bytes, depth): (usize, usize), (key, node): (&str, &Self)| {
            let (of_node, below) = node.size();
            (bytes + key.len() + of_node, depth.max(below + 1))
        };
        let own = (size_of::<YamlEntry>(), 0);
        match &self.kind {
            YamlKind::Null => own,
            YamlKind::Scalar { text, .. } => (own.0 + text.len(), 0),
            YamlKind::Seq(nodes) => nodes.iter().map(|node| ("", node)).fold(own, add),
            YamlKind::Map(entries) => entries.iter().map(|e| (e.key.as_str(), &e.value)).fold(own, add),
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

/// The documents of a text that are not empty. Templates leave empty ones behind.
#[derive(Default)]
pub(crate) struct Documents {
    /// With the start of each document.
    pub(crate) roots: Vec<(YamlSpan, YamlNode)>,
    /// The first tag that Prometheus would leave out without a word, such as `!vault`.
    unknown_tag: Option<Box<YamlError>>,
}

impl Documents {
    /// The one document, or a null node.
    pub(crate) fn only(mut self) -> Result<YamlNode, Box<YamlError>> {
        if let Some((start, _)) = self.roots.get(1) {
            let cause = "a second YAML document starts here and would be ignored";
            return Err(YamlError::new(1004, *start, cause, "remove the `---` and merge the two documents"));
        }
        Ok(self.roots.pop().map_or(YamlNode::null(YamlSpan::START), |(_, root)| root))
    }
}

/// Parses a configuration: one document, without unknown tags. An empty text results in a null node.
pub(crate) fn parse(text: &str, file: u32) -> Result<YamlNode, Box<YamlError>> {
    let mut documents = parse_documents(text, file, COPIED_BYTES_MAX)?;
    documents.unknown_tag.take().map_or_else(|| documents.only(), Err)
}

pub(crate) fn parse_documents(
    text: &str,
    file: u32,
    copied_bytes_max: usize,
) -> Result<Documents, Box<YamlError>> {
    let mut builder = Builder { copied_bytes_max, ..Builder::default() };
    for step in Parser::new(YamlInput(StrInput::new(text))) {
        let (event, span) = step.map_err(|e| syntax(&e.info(), *e.marker(), text, file))?;
        builder.event(event, location(&span, file))?;
    }
    Ok(builder.documents)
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
    documents: Documents,
    /// Start of the current document.
    document: YamlSpan,
    copied_bytes: usize,
    copied_bytes_max: usize,
}

impl Builder {
    fn event(&mut self, event: Event<'_>, span: YamlSpan) -> Result<(), Box<YamlError>> {
        if let Event::Scalar { tag: Some(tag), .. }
        | Event::SequenceStart { tag: Some(tag), .. }
        | Event::MappingStart { tag: Some(tag), .. } = &event
            && let Err(error) = check_tag(tag, span)
        {
            // Without the tag, the value would be its base64.
            if tag.suffix() == "binary" {
                return Err(error);
            }
            self.documents.unknown_tag.get_or_insert(error);
        }
        match event {
            Event::DocumentStart { .. } => self.document = span,
            Event::Alias { anchor_id: id, .. } => {
                let cause = "this alias refers to a value that contains it";
                let cycle = || YamlError::new(1003, span, cause, "write the value out");
                self.count_copy(self.anchors.get(&id).ok_or_else(cycle)?.size(), span)?;
                self.put(YamlNode { span, kind: self.anchors[&id].kind.clone() }, 0)?;
            }
            Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                let forced = tag.is_some_and(|t| t.suffix() == "str");
                let plain = matches!(style, ScalarStyle::Plain { .. }) && !forced;
                let null = plain && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                let kind =
                    if null { YamlKind::Null } else { YamlKind::Scalar { text: text.into_owned(), plain } };
                self.put(YamlNode { span, kind }, anchor)?;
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
        let kind = match open.items {
            Items::Seq(nodes) => YamlKind::Seq(nodes),
            Items::Map { mut entries, merges, .. } => {
                check_keys(&entries)?;
                if !merges.is_empty() {
                    let mut keys = entries.iter().map(|e| e.key.clone()).collect();
                    merges.into_iter().try_for_each(|merge| merge_into(&mut entries, &mut keys, merge))?;
                }
                if let Some(first) = entries.first().filter(|e| e.key_span.line == span.line) {
                    span.len = first.key_span.len;
                }
                YamlKind::Map(entries)
            }
        };
        self.put(YamlNode { span, kind }, open.anchor)
    }

    fn count_copy(&mut self, (bytes, depth): (usize, usize), span: YamlSpan) -> Result<(), Box<YamlError>> {
        self.copied_bytes += bytes;
        if self.copied_bytes <= self.copied_bytes_max && self.stack.len() + depth <= DEPTH_MAX {
            return Ok(());
        }
        let megabytes = self.copied_bytes_max >> 20;
        let cause = format!("the aliases expand to more than {megabytes} MB or {DEPTH_MAX} levels");
        Err(YamlError::new(1005, span, cause, "split the file, or use fewer nested aliases"))
    }

    fn put(&mut self, node: YamlNode, anchor: usize) -> Result<(), Box<YamlError>> {
        if anchor != 0 {
            self.count_copy(node.size(), node.span)?;
            self.anchors.insert(anchor, node.clone());
        }
        match self.stack.last_mut().map(|o| &mut o.items) {
            None if node.is_null() => {}
            None => self.documents.roots.push((self.document, node)),
            Some(Items::Seq(nodes)) => nodes.push(node),
            Some(Items::Map { entries, key, merges }) => match key.take() {
                None => *key = Some(key_of(node)?),
                Some((name, _)) if name == "<<" => merges.push(node),
                Some((key, key_span)) => entries.push(YamlEntry { key, key_span, value: node }),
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

fn check_keys(entries: &[YamlEntry]) -> Result<(), Box<YamlError>> {
    let mut seen = HashMap::with_capacity(entries.len());
    for YamlEntry { key, key_span, .. } in entries {
        if let Some(first) = seen.insert(key, *key_span) {
            let cause = format!("`{key}` is set twice in the same mapping");
            let error =
                YamlError::new(1002, *key_span, cause, "keep one of the two, or merge their contents");
            return Err(error.related(first, format!("`{key}` is first set here")).into());
        }
    }
    Ok(())
}

/// Adds the entries of a merged mapping. Keys of the mapping itself take precedence over merged ones, and
/// earlier merges over later ones.
fn merge_into(
    entries: &mut Vec<YamlEntry>,
    keys: &mut HashSet<String>,
    merge: YamlNode,
) -> Result<(), Box<YamlError>> {
    match merge.kind {
        YamlKind::Map(from) => {
            entries.extend(from.into_iter().filter(|entry| keys.insert(entry.key.clone())));
            Ok(())
        }
        YamlKind::Seq(maps) => maps.into_iter().try_for_each(|m| merge_into(entries, keys, m)),
        YamlKind::Null => Ok(()),
        YamlKind::Scalar { .. } => {
            let cause = "`<<` needs a mapping, this is a single value";
            Err(YamlError::new(1006, merge.span, cause, "refer to an anchored mapping: `<<: *name`"))
        }
    }
}

fn check_tag(tag: &Tag, span: YamlSpan) -> Result<(), Box<YamlError>> {
    let core = tag.handle() == "tag:yaml.org,2002:" || tag.handle() == "!!";
    // yq writes `!!merge`.
    let known = ["str", "int", "float", "bool", "null", "seq", "map", "merge", "timestamp"];
    if core && known.contains(&tag.suffix()) {
        return Ok(());
    }
    let cause = format!("the YAML tag `{}{}` is not supported here", tag.handle(), tag.suffix());
    Err(YamlError::new(1007, span, cause, "remove the tag and write the plain value"))
}
