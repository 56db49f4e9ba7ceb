//! The fields of an `ExportMetricsServiceRequest`, as a table for the code that walks a body before it is decoded.
//!
//! It must have every field that `opentelemetry-proto` decodes into a list or a message. A test compares the two.

use opentelemetry_proto::tonic::common::v1 as common;
use opentelemetry_proto::tonic::metrics::v1 as metrics;

use Kind::{Bool, Bytes, Double, Fixed, Id, Int, Message, SignedFixed, Temporality, Text, Uint, Zigzag};

/// The type of a field.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Message(&'static [Field]),
    /// `AnyValue`, which contains itself.
    AnyValue,
    Text,
    Bytes,
    /// The id of a trace or span, with its length in bytes. JSON has it in hexadecimal digits.
    Id(usize),
    Bool,
    Int,
    Uint,
    Zigzag,
    Temporality,
    Fixed,
    SignedFixed,
    Double,
}

pub(super) struct Field {
    pub number: u64,
    /// As in the `.proto` file.
    pub name: &'static str,
    pub kind: Kind,
    /// Size of one item in memory, if the field is a list.
    pub item_bytes: Option<usize>,
}

impl Kind {
    /// The fields, if this is a message.
    pub fn fields(self) -> Option<&'static [Field]> {
        match self {
            Self::Message(fields) => Some(fields),
            Self::AnyValue => Some(ANY_VALUE),
            _ => None,
        }
    }
}

/// No message has more fields.
pub(super) const FIELDS_MAX: usize = 14;

const fn one(number: u64, name: &'static str, kind: Kind) -> Field {
    Field { number, name, kind, item_bytes: None }
}

const fn list<T>(number: u64, name: &'static str, kind: Kind) -> Field {
    Field { number, name, kind, item_bytes: Some(size_of::<T>()) }
}

const fn attributes(number: u64, name: &'static str) -> Field {
    list::<common::KeyValue>(number, name, Message(KEY_VALUE))
}

const fn exemplars(number: u64) -> Field {
    list::<metrics::Exemplar>(number, "exemplars", Message(EXEMPLAR))
}

const START: Field = one(2, "start_time_unix_nano", Fixed);
const TIME: Field = one(3, "time_unix_nano", Fixed);
const COUNT: Field = one(4, "count", Fixed);
const SUM: Field = one(5, "sum", Double);
const TEMPORALITY: Field = one(2, "aggregation_temporality", Temporality);
const SCHEMA_URL: Field = one(3, "schema_url", Text);
const NUMBER_POINTS: Field = list::<metrics::NumberDataPoint>(1, "data_points", Message(NUMBER_POINT));

pub(super) const REQUEST: &[Field] = &[list::<metrics::ResourceMetrics>(
    1,
    "resource_metrics",
    Message(&[
        one(1, "resource", Message(RESOURCE)),
        list::<metrics::ScopeMetrics>(2, "scope_metrics", Message(SCOPE_METRICS)),
        SCHEMA_URL,
    ]),
)];

const RESOURCE: &[Field] = &[
    attributes(1, "attributes"),
    one(2, "dropped_attributes_count", Uint),
    list::<common::EntityRef>(3, "entity_refs", Message(ENTITY)),
];

const ENTITY: &[Field] = &[
    one(1, "schema_url", Text),
    one(2, "type", Text),
    list::<String>(3, "id_keys", Text),
    list::<String>(4, "description_keys", Text),
];

const SCOPE_METRICS: &[Field] =
    &[one(1, "scope", Message(SCOPE)), list::<metrics::Metric>(2, "metrics", Message(METRIC)), SCHEMA_URL];

const SCOPE: &[Field] = &[
    one(1, "name", Text),
    one(2, "version", Text),
    attributes(3, "attributes"),
    one(4, "dropped_attributes_count", Uint),
];

const METRIC: &[Field] = &[
    one(1, "name", Text),
    one(2, "description", Text),
    one(3, "unit", Text),
    one(5, "gauge", Message(&[NUMBER_POINTS])),
    one(7, "sum", Message(&[NUMBER_POINTS, TEMPORALITY, one(3, "is_monotonic", Bool)])),
    one(9, "histogram", Message(HISTOGRAM)),
    one(10, "exponential_histogram", Message(EXPONENTIAL)),
    one(
        11,
        "summary",
        Message(&[list::<metrics::SummaryDataPoint>(1, "data_points", Message(SUMMARY_POINT))]),
    ),
    attributes(12, "metadata"),
];

const HISTOGRAM: &[Field] =
    &[list::<metrics::HistogramDataPoint>(1, "data_points", Message(HISTOGRAM_POINT)), TEMPORALITY];

const EXPONENTIAL: &[Field] = &[
    list::<metrics::ExponentialHistogramDataPoint>(1, "data_points", Message(EXPONENTIAL_POINT)),
    TEMPORALITY,
];

const NUMBER_POINT: &[Field] = &[
    attributes(7, "attributes"),
    START,
    TIME,
    one(4, "as_double", Double),
    one(6, "as_int", SignedFixed),
    exemplars(5),
    one(8, "flags", Uint),
];

const HISTOGRAM_POINT: &[Field] = &[
    attributes(9, "attributes"),
    START,
    TIME,
    COUNT,
    SUM,
    list::<u64>(6, "bucket_counts", Fixed),
    list::<f64>(7, "explicit_bounds", Double),
    exemplars(8),
    one(10, "flags", Uint),
    one(11, "min", Double),
    one(12, "max", Double),
];

const EXPONENTIAL_POINT: &[Field] = &[
    attributes(1, "attributes"),
    START,
    TIME,
    COUNT,
    SUM,
    one(6, "scale", Zigzag),
    one(7, "zero_count", Fixed),
    one(8, "positive", Message(BUCKETS)),
    one(9, "negative", Message(BUCKETS)),
    one(10, "flags", Uint),
    exemplars(11),
    one(12, "min", Double),
    one(13, "max", Double),
    one(14, "zero_threshold", Double),
];

const BUCKETS: &[Field] = &[one(1, "offset", Zigzag), list::<u64>(2, "bucket_counts", Uint)];

const SUMMARY_POINT: &[Field] = &[
    attributes(7, "attributes"),
    START,
    TIME,
    COUNT,
    SUM,
    list::<[f64; 2]>(6, "quantile_values", Message(&[one(1, "quantile", Double), one(2, "value", Double)])),
    one(8, "flags", Uint),
];

const EXEMPLAR: &[Field] = &[
    attributes(7, "filtered_attributes"),
    one(2, "time_unix_nano", Fixed),
    one(3, "as_double", Double),
    one(6, "as_int", SignedFixed),
    one(4, "span_id", Id(8)),
    one(5, "trace_id", Id(16)),
];

const KEY_VALUE: &[Field] = &[one(1, "key", Text), one(2, "value", Kind::AnyValue)];

const ANY_VALUE: &[Field] = &[
    one(1, "string_value", Text),
    one(2, "bool_value", Bool),
    one(3, "int_value", Int),
    one(4, "double_value", Double),
    one(5, "array_value", Message(&[list::<common::AnyValue>(1, "values", Kind::AnyValue)])),
    one(6, "kvlist_value", Message(&[attributes(1, "values")])),
    one(7, "bytes_value", Bytes),
];
