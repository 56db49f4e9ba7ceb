//! Encodes a batch as `io.prometheus.write.v2.Request`, for another node or another receiver.
//!
//! The counterpart of `decode_v2`. Decoding returns the same series and samples (a property test checks that); if a
//! series has both floats and histograms, floats come first. Metadata is left out. Allocates the output and a symbol
//! table.

use hashbrown::HashMap;
use koios_chunk::IntHistogram;
use koios_chunk::varint::{put_uvarint, zigzag};
use koios_model::histogram::{BucketSpan, Buckets, CUSTOM_SCHEMA, FloatHistogram};
use koios_model::{Exemplar, Labels};

use crate::batch::{PushBatch, PushSample, PushValue};

/// Symbols, each once; number 0 is the empty one.
struct SymbolTable<'a> {
    texts: Vec<&'a str>,
    numbers: HashMap<&'a str, u64>,
    /// The names and values of the last label set, with their numbers. The next set has most of them in the same place.
    last: Vec<(&'a str, u64)>,
}

impl<'a> SymbolTable<'a> {
    /// The number of the text at position `at` of a label set.
    fn number(&mut self, at: usize, text: &'a str) -> u64 {
        if at == self.last.len() {
            self.last.push(("", 0));
        }
        if self.last[at].0 != text {
            let (texts, next) = (&mut self.texts, self.numbers.len() as u64);
            let number = self.numbers.entry(text).or_insert_with(|| {
                texts.push(text);
                next
            });
            self.last[at] = (text, *number);
        }
        self.last[at].1
    }
}

/// Encodes the samples whose numbers are in `wanted`, with the exemplars of their series, and the exemplars of the
/// series at the positions in `bare`, which have no samples. Both lists are ascending. Returns the bytes, and for each
/// sample in decoding order its number in the batch.
pub fn encode(batch: &PushBatch, wanted: &[u32], bare: &[u32]) -> (Vec<u8>, Vec<u32>) {
    let mut symbols = SymbolTable { texts: vec![""], numbers: HashMap::from([("", 0)]), last: Vec::new() };
    let (mut body, mut series, mut part) = (Vec::new(), Vec::new(), Vec::new());
    let (mut numbers, mut rest, mut bare) =
        (Vec::with_capacity(wanted.len()), wanted, bare.iter().peekable());
    let mut exemplars = batch.exemplars.iter().peekable();
    for (at, s) in batch.series.iter().enumerate() {
        let (own, others) = rest.split_at(rest.iter().take_while(|n| **n < s.samples.end).count());
        rest = others;
        let is_bare = bare.next_if(|b| **b as usize == at).is_some();
        let here = std::iter::from_fn(|| exemplars.next_if(|e| e.series as usize <= at));
        let here: Vec<_> = here.filter(|e| e.series as usize == at).collect();
        if own.is_empty() && !is_bare {
            continue;
        }
        series.clear();
        labels(&mut symbols, 1, s.labels(), &mut series, &mut part);
        for float in [true, false] {
            for &n in own.iter().filter(|n| batch.samples[**n as usize].v.is_float() == float) {
                put_sample(&batch.samples[n as usize], &mut series, &mut part);
                numbers.push(n);
            }
        }
        here.iter().for_each(|e| put_exemplar(&mut symbols, &e.exemplar, &mut series, &mut part));
        put_bytes(&mut body, 5, &series);
    }
    let mut out = Vec::with_capacity(body.len() + symbols.texts.iter().map(|t| t.len() + 4).sum::<usize>());
    symbols.texts.iter().for_each(|t| put_bytes(&mut out, 4, t.as_bytes()));
    out.extend_from_slice(&body);
    (out, numbers)
}

fn labels<'a>(
    symbols: &mut SymbolTable<'a>,
    field: u64,
    l: &'a Labels,
    out: &mut Vec<u8>,
    part: &mut Vec<u8>,
) {
    part.clear();
    for (at, (name, value)) in l.iter().enumerate() {
        put_uvarint(part, symbols.number(2 * at, name));
        put_uvarint(part, symbols.number(2 * at + 1, value));
    }
    put_bytes(out, field, part);
}

fn put_sample(s: &PushSample, out: &mut Vec<u8>, part: &mut Vec<u8>) {
    part.clear();
    let (field, time, start) = match &s.v {
        PushValue::Float(v) => {
            put_double(part, 1, *v);
            (2, 2, 3)
        }
        PushValue::Histogram(h) => {
            put_int_histogram(part, h);
            (3, 15, 17)
        }
        PushValue::FloatHistogram(h) => {
            put_float_histogram(part, h);
            (3, 15, 17)
        }
    };
    put_int(part, time, s.t as u64);
    if s.start != 0 {
        put_int(part, start, s.start as u64);
    }
    put_bytes(out, field, part);
}

fn put_exemplar<'a>(symbols: &mut SymbolTable<'a>, e: &'a Exemplar, out: &mut Vec<u8>, part: &mut Vec<u8>) {
    let mut message = Vec::new();
    labels(symbols, 1, &e.labels, &mut message, part);
    put_double(&mut message, 2, e.v);
    put_int(&mut message, 3, e.t as u64);
    put_bytes(out, 4, &message);
}

/// Appends the fields of a histogram with integer counts, but for its timestamps. Both versions have the same.
pub fn put_int_histogram(out: &mut Vec<u8>, h: &IntHistogram) {
    put_int(out, 1, h.count);
    put_double(out, 3, h.sum);
    put_int(out, 4, zigzag(i64::from(h.schema)));
    put_double(out, 5, h.zero_threshold);
    put_int(out, 6, h.zero_count);
    for (field, spans, deltas) in [(8, &h.negative_spans, &h.negative), (11, &h.positive_spans, &h.positive)]
    {
        put_spans(out, field, spans);
        put_with(out, field + 1, |out| deltas.iter().for_each(|d| put_uvarint(out, zigzag(*d))));
    }
    put_int(out, 14, h.reset_hint as u64);
    put_custom(out, h.schema, &h.custom_values);
}

/// As `put_int_histogram`, for float counts.
pub fn put_float_histogram(out: &mut Vec<u8>, h: &FloatHistogram) {
    // These two fields select between integer and float, so they are written even when they are 0.
    put_double(out, 2, h.count);
    put_double(out, 3, h.sum);
    put_int(out, 4, zigzag(i64::from(h.schema)));
    put_double(out, 5, h.zero_threshold);
    put_double(out, 7, h.zero_count);
    for (field, Buckets { spans, counts }) in [(8, &h.negative), (11, &h.positive)] {
        put_spans(out, field, spans);
        put_doubles(out, field + 2, counts);
    }
    put_int(out, 14, h.reset_hint as u64);
    put_custom(out, h.schema, &h.custom_values);
}

fn put_custom(out: &mut Vec<u8>, schema: i32, bounds: &[f64]) {
    if schema == CUSTOM_SCHEMA {
        put_doubles(out, 16, bounds);
    }
}

fn put_spans(out: &mut Vec<u8>, field: u64, spans: &[BucketSpan]) {
    for s in spans {
        put_with(out, field, |out| {
            put_int(out, 1, zigzag(i64::from(s.offset)));
            put_int(out, 2, u64::from(s.length));
        });
    }
}

/// `put_bytes` with what `content` appends.
fn put_with(out: &mut Vec<u8>, field: u64, content: impl FnOnce(&mut Vec<u8>)) {
    put_uvarint(out, field << 3 | 2);
    let start = out.len();
    content(out);
    // The length is known only now, and moves before the content.
    let length = out.len() - start;
    put_uvarint(out, length as u64);
    out[start..].rotate_left(length);
}

/// Appends a protobuf field with a varint.
#[inline]
pub fn put_int(out: &mut Vec<u8>, field: u64, v: u64) {
    put_uvarint(out, field << 3);
    put_uvarint(out, v);
}

/// Appends a protobuf field with a float.
#[inline]
pub fn put_double(out: &mut Vec<u8>, field: u64, v: f64) {
    put_uvarint(out, field << 3 | 1);
    out.extend_from_slice(&v.to_bits().to_le_bytes());
}

/// Appends a protobuf field with a text or a message.
#[inline]
pub fn put_bytes(out: &mut Vec<u8>, field: u64, bytes: &[u8]) {
    put_uvarint(out, field << 3 | 2);
    put_uvarint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn put_doubles(out: &mut Vec<u8>, field: u64, values: &[f64]) {
    if values.is_empty() {
        return;
    }
    put_with(out, field, |out| out.extend(values.iter().flat_map(|v| v.to_le_bytes())));
}
