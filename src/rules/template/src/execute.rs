//! Runs the actions of a template: output, conditions, loops and calls of other templates.

use std::fmt::Display;
use std::mem;

use crate::Environment;
use crate::budget::{Budget, DEPTH_MAX};
use crate::error::{Result, TemplateError};
use crate::html::HtmlContext;
use crate::printf;
use crate::syntax::{Branch, Definition, Definitions, Invocation, Mode, Node};
use crate::value::Value;

/// The state of one expansion. After an error, `current` and `at` stay where it happened.
pub(crate) struct Execution<'t> {
    pub env: &'t Environment<'t>,
    pub budget: Budget,
    /// Position and text of the node that is being evaluated.
    pub at: (usize, &'t dyn Display),
    /// Innermost last.
    pub variables: Vec<(&'t str, Value)>,
    definitions: &'t Definitions,
    current: &'t Definition,
    depth: usize,
    output: String,
    html: Option<HtmlContext>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    Next,
    Break,
    Continue,
}

pub(crate) fn execute(
    definitions: &Definitions,
    name: &str,
    dot: Value,
    mode: Mode,
    env: &Environment,
) -> Result<String> {
    let mut execution = Execution {
        env,
        budget: Budget::new(mode),
        at: (0, &""),
        variables: Vec::new(),
        definitions,
        current: &definitions[name],
        depth: 0,
        output: String::new(),
        html: (mode == Mode::Html).then(HtmlContext::default),
    };
    execution.run_template(name, dot).map_err(|e| execution.located(e))?;
    Ok(execution.output)
}

impl<'t> Execution<'t> {
    fn located(&self, error: TemplateError) -> TemplateError {
        let Definition { name, source, .. } = self.current;
        let (line, column) = source.locate(self.at.0);
        error.within(format!(
            "template: {}:{line}:{column}: executing {name:?} at <{}>",
            source.name, self.at.1
        ))
    }

    pub(crate) fn nested<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.depth == DEPTH_MAX {
            return Err(TemplateError::limit(format!("exceeded maximum template depth ({DEPTH_MAX})")));
        }
        self.budget.step()?;
        self.depth += 1;
        let result = run(self);
        self.depth -= 1;
        result
    }

    /// The output of another template, for `tmpl`.
    pub(crate) fn capture(&mut self, name: &str, dot: Value) -> Result<String> {
        if !self.definitions.contains_key(name) {
            return Err(format!("html/template: {name:?} is undefined").into());
        }
        let outside = (mem::take(&mut self.output), self.html.replace(HtmlContext::default()), self.current);
        let result = self.run_template(name, dot).map_err(|e| if e.is_limit() { e } else { self.located(e) });
        let captured = mem::take(&mut self.output);
        (self.output, self.html, self.current) = outside;
        result.map(|()| captured)
    }

    fn run_template(&mut self, name: &str, dot: Value) -> Result<()> {
        let definition =
            self.definitions.get(name).ok_or_else(|| format!("template {name:?} not defined"))?;
        self.nested(|this| {
            let variables = mem::replace(&mut this.variables, vec![("$", dot.clone())]);
            let outside = (variables, this.current, this.at);
            this.current = definition;
            this.at = (0, &definition.name);
            this.run(&definition.body, &dot)?;
            (this.variables, this.current, this.at) = outside;
            Ok(())
        })
    }

    fn run(&mut self, nodes: &'t [Node], dot: &Value) -> Result<Flow> {
        for node in nodes {
            let mut flow = Flow::Next;
            match node {
                Node::Text(text) => {
                    let edited = self.html.as_mut().map(|html| html.advance(text));
                    self.write(edited.as_ref().unwrap_or(text))?;
                }
                Node::Action(pipeline) => {
                    let value = self.pipeline(pipeline, dot)?;
                    if pipeline.variables.is_empty() {
                        self.print(&value, pipeline.last_function())?;
                    }
                }
                Node::Condition { sets_dot, branches, otherwise } => {
                    flow = self.scoped(|this| this.condition(*sets_dot, branches, otherwise, dot))?;
                }
                Node::Range { each, otherwise } => {
                    flow = self.scoped(|this| this.range(each, otherwise, dot))?
                }
                Node::Template(invocation) => self.invoke(invocation, dot)?,
                Node::Break => flow = Flow::Break,
                Node::Continue => flow = Flow::Continue,
            }
            if flow != Flow::Next {
                return Ok(flow);
            }
        }
        Ok(Flow::Next)
    }

    /// Runs a block, and forgets the variables that it declares.
    fn scoped(&mut self, run: impl FnOnce(&mut Self) -> Result<Flow>) -> Result<Flow> {
        let scope = self.variables.len();
        let flow = self.nested(run)?;
        self.variables.truncate(scope);
        Ok(flow)
    }

    fn write(&mut self, text: &str) -> Result<()> {
        self.budget.output(self.output.len() + text.len())?;
        self.budget.bytes(text.len())?;
        self.output.push_str(text);
        Ok(())
    }

    fn print(&mut self, value: &Value, last_function: &str) -> Result<()> {
        let text = printf::action_text(value);
        self.budget.text(text.len())?;
        match self.html.as_mut().map(|html| html.escape(value, &text, last_function)) {
            Some(escaped) => self.write(&escaped),
            None => self.write(&text),
        }
    }

    fn condition(
        &mut self,
        sets_dot: bool,
        branches: &'t [Branch],
        otherwise: &'t [Node],
        dot: &Value,
    ) -> Result<Flow> {
        for branch in branches {
            let value = self.pipeline(&branch.pipeline, dot)?;
            if value.is_true() {
                return self.run(&branch.body, if sets_dot { &value } else { dot });
            }
        }
        self.run(otherwise, dot)
    }

    fn range(&mut self, each: &'t Branch, otherwise: &'t [Node], dot: &Value) -> Result<Flow> {
        let collection = self.pipeline(&each.pipeline, dot)?;
        let names = &each.pipeline.variables;
        let mut elements = elements(&collection, names.len())?.peekable();
        if elements.peek().is_none() {
            return self.run(otherwise, dot);
        }
        for (key, element) in elements {
            for (name, value) in names.iter().rev().zip([&element, &key]) {
                *self.variable(name)? = value.clone();
            }
            if self.scoped(|this| this.run(&each.body, &element))? == Flow::Break {
                break;
            }
        }
        Ok(Flow::Next)
    }

    fn invoke(&mut self, invocation: &'t Invocation, dot: &Value) -> Result<()> {
        let argument =
            invocation.argument.as_ref().map(|pipeline| self.pipeline(pipeline, dot)).transpose()?;
        self.at = (invocation.at, invocation);
        self.run_template(&invocation.name, argument.unwrap_or(Value::Nil))
    }
}

/// Keys and elements for a `range` with that many variables.
fn elements(collection: &Value, variables: usize) -> Result<Box<dyn Iterator<Item = (Value, Value)> + '_>> {
    Ok(match collection {
        Value::List(_, items) => Box::new((0_i64..).map(Value::from).zip(items.iter().cloned())),
        Value::Int(_, count) if variables > 1 => {
            return Err(format!("can't use {count} to iterate over more than one variable").into());
        }
        Value::Int(kind, count) => Box::new((0..*count).map(|i| (Value::Nil, Value::Int(*kind, i)))),
        Value::Labels(_) | Value::Map(..) | Value::Nil => {
            Box::new(collection.entries().map(|(key, value)| (key.into(), value)))
        }
        other => return Err(format!("range can't iterate over {:.1000}", printf::action_text(other)).into()),
    })
}
