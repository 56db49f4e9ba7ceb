//! The values that a template works with. Each has the name of its Go type, which error messages show.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use koios_model::{FloatHistogram, Labels};

use crate::functions::Time;
use crate::{Sample, SampleValue};

pub(crate) const SAMPLE_TYPE: &str = "*template.sample";

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    Nil,
    Bool(bool),
    Int(IntType, i64),
    Float(f64),
    Text(Arc<str>),
    /// Text that a console does not escape.
    Html(Arc<str>),
    Labels(Labels),
    Map(MapType, Rc<BTreeMap<String, Value>>),
    List(ListType, Rc<[Value]>),
    Struct(&'static str, Rc<[(&'static str, Value)]>),
    Histogram(Arc<FloatHistogram>),
    Time(Time),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IntType {
    Int,
    Int64,
    Byte,
    /// Nanoseconds.
    Duration,
    Month,
    Weekday,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MapType {
    Strings,
    UrlValues,
    /// The result of `args`. It is the only value that can contain its own kind, up to this depth.
    Arguments {
        depth: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListType {
    Strings,
    Floats,
    Samples,
}

impl Value {
    pub(crate) fn map(kind: MapType, entries: impl Iterator<Item = (String, Value)>) -> Self {
        Self::Map(kind, Rc::new(entries.collect()))
    }

    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Self::Nil => "<nil>",
            Self::Bool(_) => "bool",
            Self::Int(IntType::Int, _) => "int",
            Self::Int(IntType::Int64, _) => "int64",
            Self::Int(IntType::Byte, _) => "uint8",
            Self::Int(IntType::Duration, _) => "time.Duration",
            Self::Int(IntType::Month, _) => "time.Month",
            Self::Int(IntType::Weekday, _) => "time.Weekday",
            Self::Float(_) => "float64",
            Self::Text(_) => "string",
            Self::Html(_) => "template.HTML",
            Self::Labels(_) | Self::Map(MapType::Strings, _) => "map[string]string",
            Self::Map(MapType::UrlValues, _) => "url.Values",
            Self::Map(MapType::Arguments { .. }, _) => "map[string]interface {}",
            Self::List(ListType::Strings, _) => "[]string",
            Self::List(ListType::Floats, _) => "[]float64",
            Self::List(ListType::Samples, _) => "template.queryResult",
            Self::Struct(name, _) => name,
            Self::Histogram(_) => "*histogram.FloatHistogram",
            Self::Time(_) => "*time.Time",
        }
    }

    pub(crate) fn is_true(&self) -> bool {
        match self {
            Self::Nil => false,
            Self::Bool(value) => *value,
            Self::Int(_, value) => *value != 0,
            Self::Float(value) => *value != 0.0,
            _ => self.length() != Some(0),
        }
    }

    pub(crate) fn length(&self) -> Option<usize> {
        match self {
            Self::Text(text) | Self::Html(text) => Some(text.len()),
            Self::Labels(labels) => Some(labels.len()),
            Self::Map(_, entries) => Some(entries.len()),
            Self::List(_, items) => Some(items.len()),
            _ => None,
        }
    }

    /// Empty for other types.
    pub(crate) fn text(&self) -> &str {
        if let Self::Text(text) | Self::Html(text) = self { text } else { "" }
    }

    /// Zero for other types.
    pub(crate) fn int(&self) -> i64 {
        if let Self::Int(_, value) = self { *value } else { 0 }
    }

    /// Empty for other types.
    pub(crate) fn items(&self) -> &[Value] {
        if let Self::List(_, items) = self { items } else { &[] }
    }

    /// The entries of a map in the order of their keys, or the fields of a struct.
    pub(crate) fn entries(&self) -> Box<dyn Iterator<Item = (&str, Value)> + '_> {
        match self {
            Self::Labels(labels) => Box::new(labels.iter().map(|(name, value)| (name, value.into()))),
            Self::Map(_, entries) => {
                Box::new(entries.iter().map(|(key, value)| (key.as_str(), value.clone())))
            }
            Self::Struct(_, fields) => Box::new(fields.iter().map(|(name, value)| (*name, value.clone()))),
            _ => Box::new(std::iter::empty()),
        }
    }

    pub(crate) fn is_map(&self) -> bool {
        matches!(self, Self::Labels(_) | Self::Map(..))
    }

    /// A field of a struct or an entry of a map. A missing key gives the zero value (`missingkey=zero`).
    pub(crate) fn field(&self, name: &str) -> Option<Value> {
        match self {
            Self::Labels(labels) => Some(labels.value(name).into()),
            Self::Map(kind, entries) => Some(entries.get(name).cloned().unwrap_or_else(|| match kind {
                MapType::Strings => "".into(),
                MapType::UrlValues => Self::List(ListType::Strings, Rc::default()),
                MapType::Arguments { .. } => Self::Nil,
            })),
            Self::Struct(_, fields) => {
                fields.iter().find(|(field, _)| *field == name).map(|(_, value)| value.clone())
            }
            Self::Histogram(histogram) => histogram_field(histogram, name),
            _ => None,
        }
    }
}

fn histogram_field(histogram: &FloatHistogram, name: &str) -> Option<Value> {
    let floats =
        |values: &[f64]| Value::List(ListType::Floats, values.iter().copied().map(Value::Float).collect());
    Some(match name {
        "Count" => Value::Float(histogram.count),
        "Sum" => Value::Float(histogram.sum),
        "Schema" => i64::from(histogram.schema).into(),
        "ZeroCount" => Value::Float(histogram.zero_count),
        "ZeroThreshold" => Value::Float(histogram.zero_threshold),
        "PositiveBuckets" => floats(&histogram.positive.counts),
        "NegativeBuckets" => floats(&histogram.negative.counts),
        "CustomValues" => floats(&histogram.custom_values),
        "UsesCustomBuckets" => Value::Bool(histogram.uses_custom_buckets()),
        "String" => histogram.to_string().into(),
        _ => return None,
    })
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.into())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::Text(text.into())
    }
}

impl From<i64> for Value {
    fn from(value: i64) -> Self {
        Self::Int(IntType::Int, value)
    }
}

impl From<SampleValue> for Value {
    fn from(value: SampleValue) -> Self {
        match value {
            SampleValue::Float(value) => Self::Float(value),
            SampleValue::Histogram(histogram) => Self::Histogram(histogram),
        }
    }
}

impl From<Sample> for Value {
    fn from(sample: Sample) -> Self {
        Self::Struct(
            SAMPLE_TYPE,
            [("Labels", Self::Labels(sample.labels)), ("Value", sample.value.into())].into(),
        )
    }
}
