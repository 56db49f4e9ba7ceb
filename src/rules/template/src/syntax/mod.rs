//! The syntax tree of a template. `Display` gives the form in which Go quotes a node in error messages.

mod lexer;
mod literals;
mod parser;
mod pipeline;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use crate::functions::Function;

pub(crate) use parser::parse;

/// Whether a template produces plain text or a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Text,
    Html,
}

/// A parsed text. Positions are byte offsets into it.
#[derive(Debug)]
pub(crate) struct Source {
    pub name: String,
    pub text: String,
}

impl Source {
    /// Line from 1, and column in bytes from 0.
    pub(crate) fn locate(&self, at: usize) -> (usize, usize) {
        let before = &self.text[..at];
        (1 + before.matches('\n').count(), at - before.rfind('\n').map_or(0, |end| end + 1))
    }
}

pub(crate) type Definitions = HashMap<String, Definition>;

/// A whole text, or one `define` or `block` in it.
#[derive(Debug)]
pub(crate) struct Definition {
    pub name: String,
    pub source: Arc<Source>,
    pub body: Vec<Node>,
}

impl Definition {
    /// A blank definition does not replace another one of the same name.
    pub(crate) fn is_blank(&self) -> bool {
        self.body.iter().all(|node| matches!(node, Node::Text(text) if text.trim().is_empty()))
    }
}

#[derive(Debug)]
pub(crate) enum Node {
    Text(String),
    Action(Pipeline),
    /// `if`, or `with` when it sets the dot. Each `else if` is one more branch.
    Condition {
        sets_dot: bool,
        branches: Vec<Branch>,
        otherwise: Vec<Node>,
    },
    Range {
        each: Branch,
        otherwise: Vec<Node>,
    },
    Template(Invocation),
    Break,
    Continue,
}

#[derive(Debug)]
pub(crate) struct Branch {
    pub pipeline: Pipeline,
    pub body: Vec<Node>,
}

/// `{{template "name" argument}}`.
#[derive(Debug)]
pub(crate) struct Invocation {
    pub at: usize,
    pub name: String,
    pub argument: Option<Pipeline>,
}

#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    pub at: usize,
    pub variables: Vec<String>,
    /// `=` instead of `:=`.
    pub assigns: bool,
    pub commands: Vec<Command>,
}

impl Pipeline {
    /// Name of the function that gives the result, or an empty text.
    pub(crate) fn last_function(&self) -> &'static str {
        match self.commands.last().map(|command| &command.operands[0].term) {
            Some(Term::Function(function)) => function.name,
            _ => "",
        }
    }
}

#[derive(Debug)]
pub(crate) struct Command {
    pub at: usize,
    /// At least one.
    pub operands: Vec<Operand>,
}

/// A term with the fields that follow it. `.A.B` is the dot with two fields.
#[derive(Debug)]
pub(crate) struct Operand {
    pub at: usize,
    pub term: Term,
    pub fields: Vec<String>,
}

#[derive(Debug)]
pub(crate) enum Term {
    Dot,
    /// The value, and the text as written.
    Constant(Constant, String),
    Variable(String),
    Function(&'static Function),
    Pipeline(Pipeline),
}

#[derive(Debug)]
pub(crate) enum Constant {
    Nil,
    Bool(bool),
    /// Wide enough for unsigned constants, which parse but cannot be used.
    Int(i128),
    Float(f64),
    Text(Arc<str>),
}

fn write_joined(f: &mut fmt::Formatter<'_>, items: &[impl fmt::Display], separator: &str) -> fmt::Result {
    items
        .iter()
        .enumerate()
        .try_for_each(|(i, item)| write!(f, "{}{item}", if i == 0 { "" } else { separator }))
}

impl fmt::Display for Invocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let argument = self.argument.as_ref().map(|pipeline| format!(" {pipeline}")).unwrap_or_default();
        write!(f, "{{{{template {:?}{argument}}}}}", self.name)
    }
}

impl fmt::Display for Pipeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.variables.is_empty() {
            write!(f, "{} {} ", self.variables.join(", "), if self.assigns { "=" } else { ":=" })?;
        }
        write_joined(f, &self.commands, " | ")
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_joined(f, &self.operands, " ")
    }
}

impl fmt::Display for Operand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.term {
            Term::Dot => f.write_str(if self.fields.is_empty() { "." } else { "" }),
            Term::Constant(_, text) | Term::Variable(text) => f.write_str(text),
            Term::Function(function) => f.write_str(function.name),
            Term::Pipeline(pipeline) => write!(f, "({pipeline})"),
        }?;
        self.fields.iter().try_for_each(|field| write!(f, ".{field}"))
    }
}
