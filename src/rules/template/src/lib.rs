//! Templates of alerts and consoles: Go's `text/template` with the functions of Prometheus.
//!
//! `syntax` parses a text once. `execute` runs its actions, `evaluate` their pipelines. `html` escapes values for
//! consoles. There is no clock and no storage here: the caller passes the time and answers queries.
//!
//! Invariants: results and error texts are those of Prometheus. Every expansion ends within the limits of `budget`.

mod budget;
mod error;
mod evaluate;
mod execute;
mod functions;
mod html;
mod printf;
mod syntax;
mod value;

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_model::{FloatHistogram, Labels};

pub use error::TemplateError;
pub use functions::function_names;

use syntax::{Definitions, Mode};
use value::{ListType, MapType, Value};

/// Prometheus puts these declarations before the text, so columns in error messages include them.
const ALERT_VARIABLES: &str = "{{$labels := .Labels}}{{$externalLabels := .ExternalLabels}}\
    {{$externalURL := .ExternalURL}}{{$value := .Value}}";
const CONSOLE_VARIABLES: &str = "{{$rawParams := .RawParams }}{{$params := .Params}}{{$path := .Path}}\
    {{$externalLabels := .ExternalLabels}}";
const ALERT_TYPE: &str = "struct { Labels map[string]string; ExternalLabels map[string]string; ExternalURL string; Value interface {} }";
const CONSOLE_TYPE: &str = "struct { RawParams url.Values; Params map[string]string; Path string; ExternalLabels map[string]string }";

/// The value of a sample.
#[derive(Clone, Debug)]
pub enum SampleValue {
    /// A float.
    Float(f64),
    /// A native histogram.
    Histogram(Arc<FloatHistogram>),
}

/// One element of the result of `query`.
#[derive(Clone, Debug)]
pub struct Sample {
    /// `.Labels`.
    pub labels: Labels,
    /// `.Value`.
    pub value: SampleValue,
}

/// What the template of an alert's label or annotation can read.
pub struct AlertData<'a> {
    /// `$labels`.
    pub labels: &'a Labels,
    /// `$value`.
    pub value: SampleValue,
    /// `$externalLabels`.
    pub external_labels: &'a Labels,
    /// `$externalURL`.
    pub external_url: &'a str,
}

/// What a console can read.
pub struct ConsoleData<'a> {
    /// `$path`: the part of the URL after `/consoles/`.
    pub path: &'a str,
    /// Parameters of the URL, for `$params` and `$rawParams`.
    pub params: &'a [(String, String)],
    /// `$externalLabels`.
    pub external_labels: &'a Labels,
}

/// What the functions need.
pub struct Environment<'a> {
    /// The result of `now`, milliseconds.
    pub time_ms: i64,
    /// For `externalURL` and `pathPrefix`.
    pub external_url: &'a str,
    /// Evaluates an instant query at `time_ms`.
    pub query: &'a dyn Fn(&str) -> Result<Vec<Sample>, TemplateError>,
}

/// A parsed template. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Template(Arc<Content>);

#[derive(Debug)]
enum Content {
    Plain(String),
    Actions { name: String, definitions: Definitions },
}

impl Template {
    /// Parses a label or annotation of an alerting rule. Prometheus names it `__alert_NAME`.
    ///
    /// # Errors
    /// The first syntax error.
    pub fn parse_alert(name: &str, text: &str) -> Result<Self, TemplateError> {
        if !text.contains("{{") {
            return Ok(Self(Arc::new(Content::Plain(text.to_owned()))));
        }
        let definitions = syntax::parse(name, format!("{ALERT_VARIABLES}{text}"), Mode::Text)
            .map_err(|e| e.during("parsing template", name))?;
        Ok(Self(Arc::new(Content::Actions { name: name.to_owned(), definitions })))
    }

    /// Parses a console with the libraries, given as file name and text. Later definitions replace earlier ones.
    ///
    /// # Errors
    /// The first syntax error.
    pub fn parse_console(
        name: &str,
        text: &str,
        libraries: &[(String, String)],
    ) -> Result<Self, TemplateError> {
        let mut definitions = syntax::parse(name, format!("{CONSOLE_VARIABLES}{text}"), Mode::Html)
            .map_err(|e| e.during("parsing template", name))?;
        for (file, text) in libraries {
            let mut more = syntax::parse(file, text.clone(), Mode::Html)
                .map_err(|e| e.during("parsing template files for", name))?;
            more.retain(|name, definition| !definition.is_blank() || !definitions.contains_key(name));
            definitions.extend(more);
        }
        Ok(Self(Arc::new(Content::Actions { name: name.to_owned(), definitions })))
    }

    /// Expands the template for one alert.
    ///
    /// # Errors
    /// The first action that fails or reaches a limit.
    pub fn expand_alert(&self, data: &AlertData, env: &Environment) -> Result<String, TemplateError> {
        self.expand(Mode::Text, env, || {
            let fields = [
                ("Labels", Value::Labels(data.labels.clone())),
                ("ExternalLabels", Value::Labels(data.external_labels.clone())),
                ("ExternalURL", data.external_url.into()),
                ("Value", data.value.clone().into()),
            ];
            Value::Struct(ALERT_TYPE, fields.into())
        })
    }

    /// Expands a console. Each value is escaped for its place in the page.
    ///
    /// # Errors
    /// The first action that fails or reaches a limit.
    pub fn expand_console(&self, data: &ConsoleData, env: &Environment) -> Result<String, TemplateError> {
        self.expand(Mode::Html, env, || {
            let mut params = BTreeMap::<String, Vec<Value>>::new();
            for (name, value) in data.params {
                params.entry(name.clone()).or_default().push(value.as_str().into());
            }
            let all =
                params.iter().map(|(n, v)| (n.clone(), Value::List(ListType::Strings, v.as_slice().into())));
            let first = params.iter().map(|(name, values)| (name.clone(), values[0].clone()));
            let fields = [
                ("RawParams", Value::map(MapType::UrlValues, all)),
                ("Params", Value::map(MapType::Strings, first)),
                ("Path", data.path.into()),
                ("ExternalLabels", Value::Labels(data.external_labels.clone())),
            ];
            Value::Struct(CONSOLE_TYPE, fields.into())
        })
    }

    fn expand(
        &self,
        mode: Mode,
        env: &Environment,
        dot: impl FnOnce() -> Value,
    ) -> Result<String, TemplateError> {
        match &*self.0 {
            Content::Plain(text) => Ok(text.clone()),
            Content::Actions { name, definitions } => execute::execute(definitions, name, dot(), mode, env)
                .map_err(|e| e.during("executing template", name)),
        }
    }
}
