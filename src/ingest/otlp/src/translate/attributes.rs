//! The labels of attributes, resources, scopes and exemplars. Values that are not text get the text that the Collector gives them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use koios_model::format::float_json;
use koios_model::protobuf::FieldIter;
use koios_model::{Exemplar, Labels};
use opentelemetry_proto::tonic::common::v1::AnyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::metrics::v1 as otlp;
use prost::Message;

use super::names::label_name;
use super::output::{Fault, quoted};
use crate::decode::parts::{self, invalid};
use crate::response::OtlpError;
use crate::settings::Translation;

const SERVICE_NAME: &str = "service.name";
const SERVICE_NAMESPACE: &str = "service.namespace";
const SERVICE_INSTANCE: &str = "service.instance.id";
/// The resource attributes that `job` and `instance` are made of.
pub(super) const IDENTIFYING: [&str; 3] = [SERVICE_NAME, SERVICE_NAMESPACE, SERVICE_INSTANCE];

/// Labels by name. Those with empty values are not stored.
pub(super) type Pairs<'a> = BTreeMap<Cow<'a, str>, Cow<'a, str>>;

/// An attribute of a resource or a data point.
pub(super) struct Attribute<'a> {
    pub key: &'a str,
    pub value: Cow<'a, str>,
}

impl<'a> Attribute<'a> {
    /// Reads a `KeyValue`. A value that is text stays in the message.
    #[inline]
    pub fn read(message: &'a [u8]) -> Result<Self, OtlpError> {
        let (mut key, mut value, mut fields) = ("", &message[..0], FieldIter::of(message));
        while let Some((number, field)) = fields.next().map_err(invalid)? {
            match number {
                1 => key = parts::text(field)?,
                2 => value = field.bytes().map_err(invalid)?,
                _ => {}
            }
        }
        let mut kinds = FieldIter::of(value);
        let value = match kinds.next() {
            Ok(Some((1, field))) if kinds.rest().is_empty() => parts::text(field)?.into(),
            _ => text(Some(&AnyValue::decode(value).map_err(invalid)?)).into_owned().into(),
        };
        Ok(Self { key, value })
    }
}

fn to_labels(pairs: &Pairs<'_>) -> Labels {
    Labels::from_sorted(
        pairs.iter().map(|(name, value)| (&**name, &**value)).filter(|pair| !pair.1.is_empty()),
    )
}

fn text(value: Option<&AnyValue>) -> Cow<'_, str> {
    match value.and_then(|value| value.value.as_ref()) {
        None | Some(Value::StringValueStrindex(_)) => "".into(),
        Some(Value::StringValue(text)) => text.into(),
        Some(Value::BoolValue(value)) => value.to_string().into(),
        Some(Value::IntValue(value)) => value.to_string().into(),
        Some(Value::DoubleValue(value)) => match float_json(*value).as_str() {
            "+Inf" => "Infinity".into(),
            "-Inf" => "-Infinity".into(),
            number => number.replace("e-0", "e-").into(),
        },
        Some(Value::BytesValue(bytes)) => BASE64_STANDARD.encode(bytes).into(),
        Some(Value::ArrayValue(_) | Value::KvlistValue(_)) => {
            let mut json = String::new();
            push_json(&mut json, value).map_or("".into(), |()| json.into())
        }
    }
}

/// `None` for a number that JSON does not have.
fn push_json(out: &mut String, value: Option<&AnyValue>) -> Option<()> {
    let quote = |text: &str| {
        serde_json::Value::from(text)
            .to_string()
            .replace('\u{2028}', "\\u2028")
            .replace('\u{2029}', "\\u2029")
    };
    match value.and_then(|value| value.value.as_ref()) {
        None | Some(Value::StringValueStrindex(_)) => out.push_str("null"),
        Some(Value::DoubleValue(number)) if !number.is_finite() => return None,
        Some(Value::BoolValue(_) | Value::IntValue(_) | Value::DoubleValue(_)) => out.push_str(&text(value)),
        Some(Value::StringValue(_) | Value::BytesValue(_)) => out.push_str(&quote(&text(value))),
        Some(Value::ArrayValue(list)) => {
            out.push('[');
            for (at, item) in list.values.iter().enumerate() {
                out.push_str(if at == 0 { "" } else { "," });
                push_json(out, Some(item))?;
            }
            out.push(']');
        }
        Some(Value::KvlistValue(list)) => {
            out.push('{');
            let sorted = BTreeMap::from_iter(list.values.iter().map(|item| (&item.key, item.value.as_ref())));
            for (at, (key, item)) in sorted.into_iter().enumerate() {
                out.extend([if at == 0 { "" } else { "," }, &quote(key), ":"]);
                push_json(out, item)?;
            }
            out.push('}');
        }
    }
    Some(())
}

pub(super) fn name_of<'a>(key: &'a str, how: &Translation) -> Result<Cow<'a, str>, Fault> {
    label_name(key, how)
        .ok_or_else(|| Fault::Point(format!("the attribute {} gives no label name", quoted(key))))
}

/// `job` and `instance` of a resource, as far as it has them.
pub(super) fn identity<'a>(resource: &[Attribute<'a>]) -> Pairs<'a> {
    let get = |key: &str| resource.iter().find(|a| a.key == key).map(|a| a.value.clone());
    let job = get(SERVICE_NAME).map(|name| match get(SERVICE_NAMESPACE) {
        Some(namespace) => format!("{namespace}/{name}").into(),
        None => name,
    });
    let labels = [("job", job), ("instance", get(SERVICE_INSTANCE))].into_iter();
    labels.filter_map(|(name, value)| Some((name.into(), value.filter(|value| !value.is_empty())?))).collect()
}

/// The attributes of a resource that all its series get.
pub(super) fn promoted<'a>(resource: &[Attribute<'a>], how: &Translation) -> Result<Pairs<'a>, Fault> {
    let promoted = resource.iter().filter(|attribute| how.promotes(attribute.key));
    promoted.map(|attribute| Ok((name_of(attribute.key, how)?, attribute.value.clone()))).collect()
}

/// The `otel_scope_*` labels, if they are wanted.
pub(super) fn scope_labels<'a>(
    metrics: &'a otlp::ScopeMetrics,
    how: &Translation,
) -> Result<Pairs<'a>, Fault> {
    let mut pairs = Pairs::new();
    let scope =
        metrics.scope.as_ref().filter(|scope| how.config.promote_scope_metadata && !scope.name.is_empty());
    let Some(scope) = scope else { return Ok(pairs) };
    for attribute in &scope.attributes {
        let name = name_of(&format!("otel_scope_{}", attribute.key), how)?.into_owned();
        pairs.insert(name.into(), text(attribute.value.as_ref()));
    }
    pairs.retain(|_, value| !value.is_empty());
    pairs.insert("otel_scope_name".into(), scope.name.as_str().into());
    pairs.insert("otel_scope_version".into(), scope.version.as_str().into());
    pairs.insert("otel_scope_schema_url".into(), metrics.schema_url.as_str().into());
    Ok(pairs)
}

/// `None` if it has no value. Its attributes are kept only if all of them fit. One without a time gets `t`.
pub(super) fn exemplar(sent: &otlp::Exemplar, t: i64) -> Option<Exemplar> {
    let v = match sent.value? {
        otlp::exemplar::Value::AsDouble(v) => v,
        otlp::exemplar::Value::AsInt(v) => v as f64,
    };
    let t = if sent.time_unix_nano == 0 { t } else { (sent.time_unix_nano / 1_000_000) as i64 };
    let mut ids = Pairs::new();
    for (name, id, length) in [("trace_id", &sent.trace_id, 16), ("span_id", &sent.span_id, 8)] {
        if id.len() == length && id.iter().any(|byte| *byte != 0) {
            ids.insert(name.into(), koios_model::format::hex(id).into());
        }
    }
    let named = sent.filtered_attributes.iter().filter(|a| !a.key.is_empty());
    let mut all = Pairs::from_iter(named.map(|a| (a.key.as_str().into(), text(a.value.as_ref()))));
    all.extend(ids.clone());
    let whole = Exemplar { labels: to_labels(&all), t, v };
    Some(if whole.is_short() { whole } else { Exemplar { labels: to_labels(&ids), t, v } })
}
