//! Evaluates pipelines: variables, fields, and calls with Go's checks of number and types of the arguments.

use std::fmt::Display;

use crate::error::Result;
use crate::execute::Execution;
use crate::functions::{self, Function, Parameter};
use crate::syntax::{Command, Constant, Operand, Pipeline, Term};
use crate::value::{IntType, Value};

/// What a command passes to its first operand.
#[derive(Default)]
struct Arguments<'t> {
    command: Option<&'t Command>,
    /// The result of the previous command. It comes last.
    piped: Option<Value>,
}

impl<'t> Arguments<'t> {
    fn written(&self) -> &'t [Operand] {
        self.command.map_or(&[], |command| &command.operands[1..])
    }

    fn count(&self) -> usize {
        self.written().len() + usize::from(self.piped.is_some())
    }
}

impl<'t> Execution<'t> {
    pub(crate) fn pipeline(&mut self, pipeline: &'t Pipeline, dot: &Value) -> Result<Value> {
        self.at = (pipeline.at, pipeline);
        let mut piped = None;
        for command in &pipeline.commands {
            piped =
                Some(self.operand(&command.operands[0], Arguments { command: Some(command), piped }, dot)?);
        }
        let value = piped.unwrap_or(Value::Nil);
        for name in &pipeline.variables {
            if pipeline.assigns {
                *self.variable(name)? = value.clone();
            } else {
                self.variables.push((name, value.clone()));
            }
        }
        Ok(value)
    }

    pub(crate) fn variable(&mut self, name: &str) -> Result<&mut Value> {
        let found = self.variables.iter_mut().rfind(|(known, _)| *known == name);
        found.map(|(_, value)| value).ok_or_else(|| format!("undefined variable: {name}").into())
    }

    fn operand(&mut self, operand: &'t Operand, arguments: Arguments<'t>, dot: &Value) -> Result<Value> {
        self.at = (operand.at, operand);
        self.budget.step()?;
        let Some((last, path)) = operand.fields.split_last() else {
            return self.term(operand, arguments, dot);
        };
        let mut value = self.term(operand, Arguments::default(), dot)?;
        for name in path {
            self.budget.step()?;
            value = self.field(operand, value, name, Arguments::default(), dot)?;
        }
        self.field(operand, value, last, arguments, dot)
    }

    fn term(&mut self, operand: &'t Operand, arguments: Arguments<'t>, dot: &Value) -> Result<Value> {
        match &operand.term {
            Term::Function(function) => {
                let location = arguments.command.map_or(self.at, |command| (command.at, command));
                self.call(function, None, arguments, location, dot)
            }
            _ if arguments.count() > 0 => {
                Err(format!("can't give argument to non-function {operand}").into())
            }
            Term::Dot => Ok(dot.clone()),
            Term::Variable(name) => self.variable(name).cloned(),
            Term::Pipeline(pipeline) => self.nested(|this| this.pipeline(pipeline, dot)),
            Term::Constant(Constant::Nil, _) if arguments.command.is_some() => {
                Err("nil is not a command".into())
            }
            Term::Constant(constant, written) => Ok(match constant {
                Constant::Nil => Value::Nil,
                Constant::Bool(value) => Value::Bool(*value),
                Constant::Int(value) => {
                    i64::try_from(*value).map_err(|_| format!("{written} overflows int"))?.into()
                }
                Constant::Float(value) => Value::Float(*value),
                Constant::Text(text) => Value::Text(text.clone()),
            }),
        }
    }

    fn field(
        &mut self,
        operand: &'t Operand,
        receiver: Value,
        name: &str,
        arguments: Arguments<'t>,
        dot: &Value,
    ) -> Result<Value> {
        if let Some(method) = functions::find_method(&receiver, name) {
            return self.call(method, Some(receiver), arguments, (operand.at, operand), dot);
        }
        match receiver.field(name) {
            Some(value) if arguments.count() == 0 => Ok(value),
            Some(_) if receiver.is_map() => Err(format!("{name} is not a method but has arguments").into()),
            Some(_) => Err(format!("{name} has arguments but cannot be invoked as function").into()),
            None if matches!(receiver, Value::Nil) => Ok(Value::Nil),
            None => Err(format!("can't evaluate field {name} in type {}", receiver.type_name()).into()),
        }
    }

    /// Calls a function, or a method of `receiver`. An error of the function itself is reported at `location`.
    fn call(
        &mut self,
        function: &Function,
        receiver: Option<Value>,
        arguments: Arguments<'t>,
        location: (usize, &'t dyn Display),
        dot: &Value,
    ) -> Result<Value> {
        let written = arguments.written();
        function.check_count(arguments.count(), written.len())?;
        let mut values = Vec::from_iter(receiver);
        for (i, operand) in written.iter().enumerate() {
            let value = self.operand(operand, Arguments::default(), dot)?;
            if function.stops_at == Some(value.is_true()) {
                return Ok(value);
            }
            values.push(match &operand.term {
                Term::Constant(_, text) => convert_constant(value, text, function.parameter(i)),
                _ => check_type(value, function.parameter(i)),
            }?);
        }
        if let Some(value) = arguments.piped {
            values.push(check_type(value, function.parameter(written.len()))?);
        }
        self.budget.bytes(values.iter().map(|value| value.text().len()).sum())?;
        let result = (function.call)(self, &values).map_err(|e| {
            self.at = location;
            e.within(format!("error calling {}", function.name))
        })?;
        self.budget.text(result.text().len())?;
        Ok(result)
    }
}

/// A constant takes the type of the parameter if its value fits.
fn convert_constant(value: Value, written: &str, parameter: Parameter) -> Result<Value> {
    let kind = if parameter == Parameter::Duration { IntType::Duration } else { IntType::Int };
    let problem = match (parameter, &value) {
        (Parameter::Any, _) | (Parameter::Text, Value::Text(_)) => return Ok(value),
        (_, Value::Nil) => format!("cannot assign nil to {}", parameter.type_name()),
        (Parameter::Text, _) => format!("expected string; found {written}"),
        (Parameter::Int | Parameter::Duration, _) => match value {
            Value::Int(_, number) => return Ok(Value::Int(kind, number)),
            Value::Float(number) if number as i64 as f64 == number => {
                return Ok(Value::Int(kind, number as i64));
            }
            _ => format!("expected integer; found {written}"),
        },
        _ => format!("can't handle {written} for arg of type {}", parameter.type_name()),
    };
    Err(problem.into())
}

fn check_type(value: Value, parameter: Parameter) -> Result<Value> {
    let (expected, got) = (parameter.type_name(), value.type_name());
    match (parameter, &value) {
        (Parameter::Any, _) | (Parameter::Samples, Value::Nil) | (Parameter::Time, Value::Time(_)) => {
            Ok(value)
        }
        (_, Value::Nil) => Err(format!("invalid value; expected {expected}").into()),
        _ if expected == got => Ok(value),
        _ => Err(format!("wrong type for value; expected {expected}; got {got}").into()),
    }
}
