//! Parses the actions of a template: conditions, loops, definitions. `pipeline` parses what is inside them.

use std::mem;
use std::sync::Arc;

use super::lexer::{Kind, Token, tokenize};
use super::{Branch, Definition, Definitions, Invocation, Mode, Node, Source, literals};
use crate::budget::{DEPTH_MAX, check};
use crate::error::{Result, TemplateError};

/// Parses a text. The result has the text itself under `name`, and all templates that it defines.
pub(crate) fn parse(name: &str, text: String, mode: Mode) -> Result<Definitions> {
    let source = Arc::new(Source { name: name.to_owned(), text });
    let (tokens, lexer_error) = tokenize(&source.text);
    let mut parser = Parser {
        source: &source,
        mode,
        tokens,
        lexer_error,
        position: 0,
        latest_at: 0,
        action_at: None,
        variables: vec!["$"],
        loops: 0,
        depth: 0,
        definitions: Definitions::new(),
    };
    parser.root().map_err(|e| e.within(format!("template: {name}:{}", source.locate(parser.latest_at).0)))?;
    Ok(parser.definitions)
}

pub(super) struct Parser<'a> {
    source: &'a Arc<Source>,
    pub mode: Mode,
    tokens: Vec<Token<'a>>,
    lexer_error: Option<String>,
    /// Index of the next token.
    pub position: usize,
    /// Errors name the line of the token that was looked at last.
    latest_at: usize,
    /// Start of the action that is being read.
    action_at: Option<usize>,
    /// Variables in scope.
    pub variables: Vec<&'a str>,
    loops: usize,
    depth: usize,
    definitions: Definitions,
}

/// What ends a list of nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Terminator {
    End,
    Else,
    EndOfText,
}

impl<'a> Parser<'a> {
    pub(super) fn peek(&mut self) -> Token<'a> {
        let token = self.tokens[self.position.min(self.tokens.len() - 1)];
        self.latest_at = token.at;
        token
    }

    /// Skips white space and returns the next token without taking it.
    pub(super) fn peek_word(&mut self) -> Token<'a> {
        self.position += usize::from(self.peek().kind == Kind::Space);
        self.peek()
    }

    pub(super) fn take_word(&mut self) -> Token<'a> {
        let token = self.peek_word();
        self.position += 1;
        token
    }

    pub(super) fn unexpected(&self, token: Token<'_>, context: &str) -> TemplateError {
        let Some(error) = self.lexer_error.as_ref().filter(|_| token.kind == Kind::End) else {
            return format!("unexpected {token} in {context}").into();
        };
        let line = |at| self.source.locate(at).0;
        match self.action_at.map(line).filter(|start| *start != line(token.at)) {
            Some(start) => {
                let action = if error.ends_with(" action") { "" } else { " in action" };
                format!("{error}{action} started at {}:{start}", self.source.name).into()
            }
            None => error.as_str().into(),
        }
    }

    pub(super) fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.depth += 1;
        check(self.depth, DEPTH_MAX / 2, "levels of nesting")?;
        let result = read(self);
        self.depth -= 1;
        result
    }

    fn close(&mut self, context: &str) -> Result<()> {
        let token = self.take_word();
        if token.kind == Kind::Close { Ok(()) } else { Err(self.unexpected(token, context)) }
    }

    fn root(&mut self) -> Result<()> {
        match self.nodes()? {
            (body, Terminator::EndOfText) => self.define(self.source.name.clone(), body),
            (_, Terminator::End) => Err("unexpected {{end}}".into()),
            (_, Terminator::Else) => Err("unexpected {{else}}".into()),
        }
    }

    fn define(&mut self, name: String, body: Vec<Node>) -> Result<()> {
        let new = Definition { name: name.clone(), source: self.source.clone(), body };
        if self.definitions.get(&name).is_none_or(Definition::is_blank) {
            self.definitions.insert(name, new);
        } else if !new.is_blank() {
            return Err(format!("template: multiple definition of template {name:?}").into());
        }
        Ok(())
    }

    fn nodes(&mut self) -> Result<(Vec<Node>, Terminator)> {
        let mut nodes = Vec::new();
        loop {
            self.action_at = None;
            let token = self.take_word();
            match token.kind {
                Kind::Text => {
                    nodes.push(Node::Text(token.text.to_owned()));
                    continue;
                }
                Kind::Open => self.action_at = Some(token.at),
                Kind::End if self.lexer_error.is_none() => return Ok((nodes, Terminator::EndOfText)),
                _ => return Err(self.unexpected(token, "input")),
            }
            match self.take_word().text {
                "end" => return self.close("end").map(|()| (nodes, Terminator::End)),
                "else" => {
                    if !matches!(self.peek_word().text, "if" | "with") {
                        self.close("else")?;
                    }
                    return Ok((nodes, Terminator::Else));
                }
                "define" if self.depth == 0 => {
                    let name = self.template_name("define clause")?;
                    self.close("define clause")?;
                    self.definition(name, "define clause")?;
                }
                word => nodes.push(self.action(word)?),
            }
        }
    }

    /// The nodes up to `else` or `end`.
    fn body(&mut self) -> Result<(Vec<Node>, Terminator)> {
        match self.nested(Self::nodes)? {
            (_, Terminator::EndOfText) => Err("unexpected EOF".into()),
            body => Ok(body),
        }
    }

    fn action(&mut self, word: &str) -> Result<Node> {
        match word {
            "if" | "with" | "range" => self.control(word),
            "template" | "block" => self.invocation(word),
            "break" | "continue" => {
                let action = format!("{{{{{word}}}}}");
                self.close(&action)?;
                if self.loops == 0 {
                    return Err((action + " outside {{range}}").into());
                }
                Ok(if word == "break" { Node::Break } else { Node::Continue })
            }
            _ => {
                self.position -= 1;
                self.pipeline("command", "}}").map(Node::Action)
            }
        }
    }

    fn control(&mut self, keyword: &str) -> Result<Node> {
        let (scope, is_loop) = (self.variables.len(), keyword == "range");
        let mut branches = Vec::new();
        let otherwise = loop {
            let pipeline = self.pipeline(keyword, "}}")?;
            self.loops += usize::from(is_loop);
            let (body, terminator) = self.body()?;
            self.loops -= usize::from(is_loop);
            branches.push(Branch { pipeline, body });
            if terminator == Terminator::End {
                break Vec::new();
            }
            let next = self.peek();
            if next.kind != Kind::Keyword || next.text != keyword {
                match self.body()? {
                    (body, Terminator::End) => break body,
                    _ => return Err("expected end; found {{else}}".into()),
                }
            }
            self.position += 1;
        };
        self.variables.truncate(scope);
        if is_loop {
            return Ok(Node::Range { each: branches.remove(0), otherwise });
        }
        Ok(Node::Condition { sets_dot: keyword == "with", branches, otherwise })
    }

    fn invocation(&mut self, keyword: &str) -> Result<Node> {
        let context = &format!("{keyword} clause");
        let at = self.peek_word().at;
        let name = self.template_name(context)?;
        let argument = if keyword == "template" && self.peek_word().kind == Kind::Close {
            self.position += 1;
            None
        } else {
            Some(self.pipeline(context, "}}")?)
        };
        if keyword == "block" {
            self.definition(name.clone(), context)?;
        }
        Ok(Node::Template(Invocation { at, name, argument }))
    }

    fn template_name(&mut self, context: &str) -> Result<String> {
        let token = self.take_word();
        if token.kind == Kind::Quoted {
            Ok(literals::unquote(token.text)?)
        } else {
            Err(self.unexpected(token, context))
        }
    }

    /// The body of `define` or `block`. It sees neither the variables nor the loops around it.
    fn definition(&mut self, name: String, context: &str) -> Result<()> {
        let outside = (mem::replace(&mut self.variables, vec!["$"]), mem::take(&mut self.loops));
        let (body, terminator) = self.body()?;
        if terminator == Terminator::Else {
            return Err(format!("unexpected {{{{else}}}} in {context}").into());
        }
        (self.variables, self.loops) = outside;
        self.define(name, body)
    }
}
