//! Parses pipelines: `$x := function operand.Field | function (pipeline)`.

use koios_model::format::go_quote;

use super::lexer::{Kind, Token};
use super::parser::Parser;
use super::{Command, Constant, Operand, Pipeline, Term, literals};
use crate::budget::check;
use crate::error::Result;
use crate::functions;

/// Variables are found by a linear search, which counts as one step.
const VARIABLES_MAX: usize = 1000;

fn starts_operand(token: Token<'_>) -> bool {
    matches!(
        token.kind,
        Kind::Identifier | Kind::Field | Kind::Variable | Kind::Number | Kind::Character | Kind::Quoted
    ) || matches!(token.text, "." | "nil" | "(")
}

impl Operand {
    /// Whether it can neither be called nor have fields.
    fn is_plain_value(&self) -> bool {
        matches!(self.term, Term::Dot | Term::Constant(..)) && self.fields.is_empty()
    }
}

impl Parser<'_> {
    /// Reads a pipeline and the token `end`. `context` names the place in error messages.
    pub(super) fn pipeline(&mut self, context: &str, end: &str) -> Result<Pipeline> {
        let mut pipeline = Pipeline { at: self.peek_word().at, ..Pipeline::default() };
        self.declarations(&mut pipeline, context)?;
        while starts_operand(self.peek_word()) {
            pipeline.commands.push(self.command()?);
        }
        let token = self.take_word();
        if token.text != end {
            return Err(self.unexpected(token, context));
        }
        if pipeline.commands.is_empty() {
            return Err(format!("missing value for {context}").into());
        }
        match pipeline.commands[1..].iter().position(|command| command.operands[0].is_plain_value()) {
            Some(i) => Err(format!("non executable command in pipeline stage {}", i + 2).into()),
            None => Ok(pipeline),
        }
    }

    fn declarations(&mut self, pipeline: &mut Pipeline, context: &str) -> Result<()> {
        while self.peek_word().kind == Kind::Variable {
            let start = self.position;
            let (name, operator) = (self.take_word().text, self.take_word().text);
            if !matches!(operator, ":=" | "=" | ",") {
                self.position = start;
                break;
            }
            pipeline.variables.push(name.to_owned());
            self.variables.push(name);
            check(self.variables.len(), VARIABLES_MAX, "variables")?;
            if operator != "," {
                pipeline.assigns = operator == "=";
                break;
            }
            if context != "range" || pipeline.variables.len() > 1 {
                return Err(format!("too many declarations in {context}").into());
            }
            if !matches!(self.peek_word().kind, Kind::Variable | Kind::Close) {
                return Err("range can only initialize variables".into());
            }
        }
        Ok(())
    }

    fn command(&mut self) -> Result<Command> {
        let mut command = Command { at: self.peek().at, operands: Vec::new() };
        while starts_operand(self.peek_word()) {
            command.operands.push(self.operand()?);
            if self.peek().kind != Kind::Space {
                break;
            }
        }
        let token = self.peek();
        match token.text {
            "|" => self.position += 1,
            "}}" | ")" => {}
            _ => return Err(self.unexpected(token, "operand")),
        }
        Ok(command)
    }

    fn operand(&mut self) -> Result<Operand> {
        let token = self.take_word();
        let mut operand = Operand { at: token.at, term: self.term(token)?, fields: Vec::new() };
        if token.kind == Kind::Field {
            operand.fields.push(token.text[1..].to_owned());
        }
        if self.peek().kind == Kind::Field {
            if operand.is_plain_value() {
                return Err(format!("unexpected . after term {}", go_quote(token.text)).into());
            }
            // Go reports a chain at its second element.
            operand.at = self.peek().at;
        }
        while self.peek().kind == Kind::Field {
            operand.fields.push(self.take_word().text[1..].to_owned());
        }
        Ok(operand)
    }

    fn term(&mut self, token: Token<'_>) -> Result<Term> {
        let constant = |value| Term::Constant(value, token.text.to_owned());
        Ok(match (token.kind, token.text) {
            (_, "(") => Term::Pipeline(self.nested(|parser| parser.pipeline("parenthesized pipeline", ")"))?),
            (_, "nil") => constant(Constant::Nil),
            (_, "true" | "false") => constant(Constant::Bool(token.text == "true")),
            (Kind::Number, text) => constant(literals::number(text)?),
            (Kind::Character, text) => constant(literals::character(text)?),
            (Kind::Quoted, text) => constant(Constant::Text(literals::unquote(text)?.into())),
            (Kind::Variable, name) if self.variables.contains(&name) => Term::Variable(name.to_owned()),
            (Kind::Variable, name) => return Err(format!("undefined variable {name:?}").into()),
            (Kind::Identifier, name) => Term::Function(
                functions::find(name, self.mode).ok_or_else(|| format!("function {name:?} not defined"))?,
            ),
            _ => Term::Dot,
        })
    }
}
