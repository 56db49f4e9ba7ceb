//! The bodies of requests, in both protocol versions (prometheus.io, "Remote-Write 1.0" and "Remote-Write 2.0").
//!
//! An entry has one sample, as those of Prometheus have. Only in a backlog, the samples of one series and one kind share an entry.
//! The labels of a series are copied for version 1.0. For
//! version 2.0, a label that the previous series has in the same place is not looked up. Nothing is allocated for a sample.

use std::sync::Arc;

use bytes::Bytes;
use hashbrown::HashMap;
use koios_chunk::varint::{get_uvarint, put_uvarint};
use koios_model::metadata::MetricMetadata;
use koios_model::{Exemplar, Labels};
use koios_remote_api::encode_v2::{put_bytes, put_double, put_int};

use crate::queue::selection::Selection;
use crate::queue::series_table::{Series, SeriesTable};
use crate::records::Sample;

/// Everything that the samples of a step refer to.
#[derive(Clone, Copy)]
pub(super) struct StepData<'a> {
    pub selection: &'a Selection,
    pub table: &'a SeriesTable,
    pub is_backlog: bool,
}

impl<'a> StepData<'a> {
    /// The exemplars that go with these samples of one series.
    pub fn exemplars(&self, samples: &[Sample]) -> &'a [Exemplar] {
        let carrier = samples.last().filter(|sample| sample.has_exemplars);
        carrier.and_then(|sample| self.selection.exemplars.get(&sample.series)).map_or(&[], Vec::as_slice)
    }

    /// The labels of the series of the first sample, as the receiver gets them.
    pub fn describe(&self, samples: &[Sample]) -> String {
        let pairs = fields(&self.series(samples).labels).filter_map(|label| {
            let mut texts = fields(label).map(String::from_utf8_lossy);
            texts.next().zip(texts.next())
        });
        Labels::from_pairs(Vec::from_iter(pairs)).to_string()
    }

    fn series(&self, samples: &[Sample]) -> &'a Series {
        &self.table.series[samples[0].series as usize]
    }
}

/// The fields `labels` of a series or an exemplar of version 1.0.
pub(crate) fn encode_labels(labels: &Labels) -> Box<[u8]> {
    let (mut out, mut label) = (Vec::new(), Vec::new());
    for (name, value) in labels {
        label.clear();
        put_bytes(&mut label, 1, name.as_bytes());
        put_bytes(&mut label, 2, value.as_bytes());
        put_bytes(&mut out, 1, &label);
    }
    out.as_slice().into()
}

/// The contents of the fields that `encode_labels` has written, or of those in one label.
fn fields(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        bytes.split_off_first()?;
        let length = get_uvarint(&mut bytes)? as usize;
        bytes.split_off(..length)
    })
}

fn entries(samples: &[Sample], is_backlog: bool) -> impl Iterator<Item = &[Sample]> {
    samples.chunk_by(move |a, b| {
        is_backlog && a.series == b.series && a.histogram.is_some() == b.histogram.is_some()
    })
}

fn put_samples(out: &mut Vec<u8>, part: &mut Vec<u8>, samples: &[Sample], is_v2: bool) {
    for sample in samples {
        part.clear();
        let (field, time, start) = match &sample.histogram {
            None => {
                put_double(part, 1, sample.v);
                (2, 2, 3)
            }
            Some(histogram) => {
                part.extend_from_slice(&histogram.fields);
                (if is_v2 { 3 } else { 4 }, 15, 17)
            }
        };
        put_int(part, time, sample.t as u64);
        if is_v2 && sample.start != 0 {
            put_int(part, start, sample.start as u64);
        }
        put_bytes(out, field, part);
    }
}

fn compress(message: &[u8]) -> Bytes {
    // Only a message of more than 3 GiB fails. The receiver refuses the empty body, which counts its samples as failed.
    snap::raw::Encoder::new().compress_vec(message).unwrap_or_default().into()
}

/// A `prometheus.WriteRequest`.
pub(super) fn v1(samples: &[Sample], step: StepData<'_>) -> Bytes {
    let size: usize = entries(samples, step.is_backlog)
        .map(|entry| step.series(entry).labels.len() + 20 * entry.len() + 4)
        .sum();
    let (mut out, mut rest, mut part) = (Vec::with_capacity(size), Vec::new(), Vec::new());
    for entry in entries(samples, step.is_backlog) {
        rest.clear();
        put_samples(&mut rest, &mut part, entry, false);
        for exemplar in step.exemplars(entry) {
            let mut message = encode_labels(&exemplar.labels).into_vec();
            put_double(&mut message, 2, exemplar.v);
            put_int(&mut message, 3, exemplar.t as u64);
            put_bytes(&mut rest, 3, &message);
        }
        let labels = &step.series(entry).labels;
        out.push(1 << 3 | 2);
        put_uvarint(&mut out, (labels.len() + rest.len()) as u64);
        out.extend_from_slice(labels);
        out.extend_from_slice(&rest);
    }
    compress(&out)
}

/// A `prometheus.WriteRequest` with only the metadata of these families.
pub(super) fn v1_metadata(families: &[(String, MetricMetadata)]) -> Bytes {
    let (mut out, mut entry) = (Vec::new(), Vec::new());
    for (family, metadata) in families {
        entry.clear();
        put_int(&mut entry, 1, metadata.kind as u64);
        for (field, text) in [(2, family), (4, &metadata.help), (5, &metadata.unit)] {
            put_bytes(&mut entry, field, text.as_bytes());
        }
        put_bytes(&mut out, 3, &entry);
    }
    compress(&out)
}

/// The symbols of one request of version 2.0.
#[derive(Default)]
struct Symbols<'a> {
    /// The fields `symbols`.
    encoded: Vec<u8>,
    by_text: HashMap<&'a [u8], u64>,
    /// The numbers of name and value, by the bytes of a label.
    by_label: HashMap<&'a [u8], [u64; 2]>,
    /// The labels of the previous series.
    previous: Vec<(&'a [u8], [u64; 2])>,
}

impl<'a> Symbols<'a> {
    fn number(&mut self, text: &'a [u8]) -> u64 {
        let next = self.by_text.len() as u64;
        *self.by_text.entry(text).or_insert_with(|| {
            put_bytes(&mut self.encoded, 4, text);
            next
        })
    }

    fn of_label(&mut self, label: &'a [u8]) -> [u64; 2] {
        if let Some(numbers) = self.by_label.get(label) {
            return *numbers;
        }
        let mut texts = fields(label);
        let numbers = [(); 2].map(|()| self.number(texts.next().unwrap_or_default()));
        self.by_label.insert(label, numbers);
        numbers
    }

    fn put_labels(&mut self, out: &mut Vec<u8>, labels: &'a [u8]) {
        for (at, label) in fields(labels).enumerate() {
            if at == self.previous.len() {
                self.previous.push((&[], [0; 2]));
            }
            if self.previous[at].0 != label {
                self.previous[at] = (label, self.of_label(label));
            }
            self.previous[at].1.into_iter().for_each(|number| put_uvarint(out, number));
        }
    }

    fn exemplar(&mut self, exemplar: &'a Exemplar) -> Vec<u8> {
        let (mut message, mut numbers) = (Vec::new(), Vec::new());
        for text in exemplar.labels.iter().flat_map(|(name, value)| [name, value]) {
            put_uvarint(&mut numbers, self.number(text.as_bytes()));
        }
        put_bytes(&mut message, 1, &numbers);
        put_double(&mut message, 2, exemplar.v);
        put_int(&mut message, 3, exemplar.t as u64);
        message
    }
}

/// An `io.prometheus.write.v2.Request`.
pub(super) fn v2(samples: &[Sample], step: StepData<'_>) -> Bytes {
    let mut symbols = Symbols::default();
    symbols.number(b"");
    let (mut body, mut series, mut part) = (Vec::with_capacity(64 * samples.len()), Vec::new(), Vec::new());
    let (mut previous, mut metadata) = (None, Vec::new());
    for entry in entries(samples, step.is_backlog) {
        let stored = step.series(entry);
        series.clear();
        part.clear();
        symbols.put_labels(&mut part, &stored.labels);
        put_bytes(&mut series, 1, &part);
        put_samples(&mut series, &mut part, entry, true);
        step.exemplars(entry)
            .iter()
            .for_each(|exemplar| put_bytes(&mut series, 4, &symbols.exemplar(exemplar)));
        let current = stored.metadata.as_ref().map(Arc::as_ptr);
        if std::mem::replace(&mut previous, current) != current {
            metadata.clear();
            if let Some(MetricMetadata { kind, help, unit }) = stored.metadata.as_deref() {
                put_int(&mut metadata, 1, *kind as u64);
                put_int(&mut metadata, 3, symbols.number(help.as_bytes()));
                put_int(&mut metadata, 4, symbols.number(unit.as_bytes()));
            }
        }
        put_bytes(&mut series, 5, &metadata);
        put_bytes(&mut body, 5, &series);
    }
    symbols.encoded.extend_from_slice(&body);
    compress(&symbols.encoded)
}
