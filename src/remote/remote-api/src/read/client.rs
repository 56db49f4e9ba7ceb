//! Remote read client: encodes requests, and decodes both response types into series of chunks.
//!
//! Owns the limits for responses of other programs (`ReadResponseLimits`) and the messages about invalid ones. Frames
//! are decoded as they arrive, so a response is never in memory both as bytes and as series. Invariants: no memory is
//! allocated for a length that a frame claims before its bytes have arrived. A frame with a wrong checksum ends the
//! response. A series that continues in the next frame becomes one series. With an account, a chunk or a histogram
//! that is invalid is left out and counted; without one it ends the response. Bytes of labels that are not UTF-8 become U+FFFD.

use std::borrow::Cow;

use bytes::{Buf, Bytes, BytesMut};
use koios_block::crc32c;
use koios_chunk::{Chunk, Encoding, SeriesChunks, encode};
use koios_model::{Labels, ReplicaSlot, SampleColumns};
use koios_proto::prometheus::ReadHints;
use prost::Message;

use super::checked_chunks::{count_damaged, each_time_once};
use super::chunked_response::SAMPLES_PER_CHUNK;
use super::request::{ReadQuery, ResponseType};
use crate::SampleAccount;
use crate::batch::PushValue;
use crate::batch_builder::read_sample;
use crate::decompress::decompress_snappy;
use crate::encode_v2::{put_bytes, put_int};
use crate::histogram;
use koios_model::protobuf::{FieldIter, FieldValue, ProtobufError, read_label, varint};

/// Maximum length of a frame, in bytes. Prometheus sends frames of 1 MiB, and longer ones only for a single long chunk.
pub const FRAME_BYTES_MAX: usize = 64 << 20;
/// Maximum length of the varint with the length of such a frame, in bytes.
const LENGTH_BYTES_MAX: usize = 5;
/// Maximum number of labels of a series.
const LABELS_MAX: usize = 10_000;

/// Limits for a response.
#[derive(Clone, Copy, Debug)]
pub struct ReadResponseLimits {
    /// Maximum number of series.
    pub series: u64,
    /// Maximum number of bytes of samples, decompressed.
    pub bytes: u64,
}

/// Why a response is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadResponseError {
    /// It does not have the expected format.
    #[error("the answer is damaged: {0}")]
    Broken(String),
    /// It exceeds a limit.
    #[error("the response has more than {max} {what}")]
    TooMuch {
        /// What there is too much of.
        what: &'static str,
        /// The limit.
        max: u64,
    },
}

impl From<ProtobufError> for ReadResponseError {
    fn from(why: ProtobufError) -> Self {
        Self::Broken(why.to_owned())
    }
}

/// Encodes a request with one query: a `prometheus.ReadRequest`, compressed with snappy. It prefers chunks and accepts
/// samples from servers that do not support chunks.
pub fn encode_request(query: &ReadQuery, wanted: ResponseType) -> Vec<u8> {
    let (mut inner, mut part) = (Vec::with_capacity(256), Vec::new());
    put_int(&mut inner, 1, query.mint as u64);
    put_int(&mut inner, 2, query.maxt as u64);
    for m in &query.matchers {
        part.clear();
        put_int(&mut part, 1, m.kind as u64);
        put_bytes(&mut part, 2, m.name.as_bytes());
        put_bytes(&mut part, 3, m.value.as_bytes());
        put_bytes(&mut inner, 3, &part);
    }
    if query.hints != ReadHints::default() {
        // Prometheus reads the times of the hints, and not those of the query.
        let hints = ReadHints { start_ms: query.mint, end_ms: query.maxt, ..query.hints.clone() };
        put_bytes(&mut inner, 4, &hints.encode_to_vec());
    }
    let mut message = Vec::with_capacity(inner.len() + 16);
    put_bytes(&mut message, 1, &inner);
    put_bytes(&mut message, 2, if wanted == ResponseType::Chunks { &[1, 0] } else { &[0] });
    snap::raw::Encoder::new().compress_vec(&message).expect("BUG: a question is shorter than 4 GiB")
}

/// Decodes a streamed response frame by frame.
#[derive(Debug)]
pub struct FrameReader {
    waiting: BytesMut,
    limits: ReadResponseLimits,
    frame_bytes_max: usize,
    bytes: u64,
    memory_bytes: u64,
    found: Vec<SeriesChunks>,
    account: Option<SampleAccount>,
}

impl FrameReader {
    /// A reader for a new response.
    pub fn new(limits: ReadResponseLimits) -> Self {
        let (waiting, bytes, memory_bytes, found) = Default::default();
        Self { waiting, limits, frame_bytes_max: FRAME_BYTES_MAX, bytes, memory_bytes, found, account: None }
    }

    /// Leaves invalid chunks out, and counts them in the account.
    #[must_use]
    pub fn with_account(self, account: Option<SampleAccount>) -> Self {
        Self { account, ..self }
    }

    /// Refuses frames that are longer than this, bytes.
    #[must_use]
    pub fn with_frame_limit(self, frame_bytes_max: usize) -> Self {
        Self { frame_bytes_max, ..self }
    }

    /// Memory that the response has taken so far, with labels and lists, bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Takes the next piece of the response and returns the number of sample bytes in it.
    ///
    /// # Errors
    /// When it is damaged or exceeds a limit.
    pub fn push(&mut self, piece: &[u8]) -> Result<u64, ReadResponseError> {
        self.waiting.extend_from_slice(piece);
        self.memory_bytes += piece.len() as u64;
        let before = self.bytes;
        while let Some(message) = self.frame()? {
            self.add_series(&message)?;
        }
        Ok(self.bytes - before)
    }

    /// Removes and returns the series that have arrived. The last one may go on in the next frame.
    pub fn take(&mut self) -> Vec<SeriesChunks> {
        std::mem::take(&mut self.found)
    }

    /// Returns the series after the whole response has arrived.
    ///
    /// # Errors
    /// When the response ended inside a frame.
    pub fn finish(self) -> Result<Vec<SeriesChunks>, ReadResponseError> {
        if self.waiting.is_empty() {
            Ok(self.found)
        } else {
            Err(ReadResponseError::Broken("it ends inside a frame".to_owned()))
        }
    }

    /// Takes the next message that has arrived completely.
    fn frame(&mut self) -> Result<Option<Bytes>, ReadResponseError> {
        let mut rest = &self.waiting[..];
        let ends = rest.iter().take(LENGTH_BYTES_MAX).any(|b| b & 0x80 == 0);
        if !ends {
            let long = rest.len() >= LENGTH_BYTES_MAX;
            return if long { Err("the length of a frame".into()) } else { Ok(None) };
        }
        let len = varint(&mut rest)? as usize;
        if len > self.frame_bytes_max {
            return Err(ReadResponseError::TooMuch {
                what: "bytes in a frame",
                max: self.frame_bytes_max as u64,
            });
        }
        let head = self.waiting.len() - rest.len();
        if rest.len() < 4 + len {
            return Ok(None);
        }
        self.waiting.advance(head);
        let sum = self.waiting.get_u32();
        let message = self.waiting.split_to(len).freeze();
        if crc32c(&message) != sum {
            return Err("the checksum of a frame is wrong".into());
        }
        Ok(Some(message))
    }

    fn add_series(&mut self, message: &Bytes) -> Result<(), ReadResponseError> {
        let mut fields = FieldIter::of(message);
        while let Some((number, value)) = fields.next()? {
            if number != 1 {
                continue;
            }
            let series = chunked(message, value.bytes()?, self.account.as_ref())?;
            self.bytes += series.chunks.iter().map(|c| c.data.len() as u64).sum::<u64>();
            let lists = size_of::<SeriesChunks>() + size_of::<Chunk>() * series.chunks.capacity();
            self.memory_bytes += (lists + series.labels.heap_bytes()) as u64;
            add(&mut self.found, series, &self.limits)?;
            if self.bytes > self.limits.bytes {
                return Err(ReadResponseError::TooMuch { what: "bytes", max: self.limits.bytes });
            }
        }
        Ok(())
    }
}

fn add(
    found: &mut Vec<SeriesChunks>,
    more: SeriesChunks,
    limits: &ReadResponseLimits,
) -> Result<(), ReadResponseError> {
    let is_full = found.len() as u64 >= limits.series;
    match found.last_mut() {
        Some(last) if last.labels == more.labels => last.chunks.extend(more.chunks),
        _ if is_full => return Err(ReadResponseError::TooMuch { what: "series", max: limits.series }),
        _ => found.push(more),
    }
    Ok(())
}

/// The samples of a series that are left out: their number, their first and last time, and the first reason.
#[derive(Default)]
struct Invalid(Option<(u64, (i64, i64), String)>);

impl Invalid {
    fn add(&mut self, samples: u64, (first, last): (i64, i64), why: String) {
        let (count, times, _) = self.0.get_or_insert((0, (first, last), why));
        (*count, *times) = (*count + samples, (times.0.min(first), times.1.max(last)));
    }

    fn report(self, labels: &Labels, account: Option<&SampleAccount>) -> Result<(), ReadResponseError> {
        let Some((samples, times, why)) = self.0 else { return Ok(()) };
        account
            .map(|account| count_damaged(account, labels, samples, times, &why))
            .ok_or(ReadResponseError::Broken(why))
    }
}

/// Decodes a `ChunkedSeries`. Its chunk data references `frame` without a copy.
fn chunked(
    frame: &Bytes,
    message: &[u8],
    account: Option<&SampleAccount>,
) -> Result<SeriesChunks, ReadResponseError> {
    let (mut labels, mut chunks, mut invalid) = (Vec::new(), Vec::new(), Invalid::default());
    let mut fields = FieldIter::of(message);
    while let Some((number, value)) = fields.next()? {
        match number {
            1 if labels.len() <= LABELS_MAX => labels.push(label(value)?),
            2 => chunks.extend(chunk(frame, value.bytes()?, &mut invalid)?),
            _ => {}
        }
    }
    let labels = named(labels)?;
    invalid.report(&labels, account)?;
    Ok(SeriesChunks { labels, slot: ReplicaSlot::FOREIGN, chunks })
}

fn named(labels: Vec<(Cow<'_, str>, Cow<'_, str>)>) -> Result<Labels, ReadResponseError> {
    if labels.len() > LABELS_MAX {
        Err(ReadResponseError::TooMuch { what: "labels in a series", max: LABELS_MAX as u64 })
    } else {
        Ok(Labels::from_pairs(labels))
    }
}

fn label(field: FieldValue<'_>) -> Result<(Cow<'_, str>, Cow<'_, str>), ProtobufError> {
    let (name, value) = read_label(field.bytes()?)?;
    Ok((String::from_utf8_lossy(name), String::from_utf8_lossy(value)))
}

fn chunk(frame: &Bytes, message: &[u8], invalid: &mut Invalid) -> Result<Option<Chunk>, ProtobufError> {
    let (mut min_time, mut max_time, mut kind, mut data) = (0, 0, 0, &[][..]);
    let mut fields = FieldIter::of(message);
    while let Some((number, value)) = fields.next()? {
        match number {
            1 => min_time = value.int()?,
            2 => max_time = value.int()?,
            3 => kind = value.uint()?,
            4 => data = value.bytes()?,
            _ => {}
        }
    }
    let encoding = u8::try_from(kind).ok().and_then(Encoding::from_u8).filter(|e| *e != Encoding::Aggregate);
    let why = match encoding {
        None => format!("chunk encoding {kind} is unknown"),
        Some(_) if min_time > max_time || data.len() < 2 => "a chunk without samples".to_owned(),
        Some(encoding) => {
            return Ok(Some(Chunk { min_time, max_time, encoding, data: frame.slice_ref(data) }));
        }
    };
    let samples = koios_chunk::sample_count(encoding.unwrap_or(Encoding::Xor), data).unwrap_or(0).max(1);
    invalid.add(samples as u64, (min_time, max_time), why);
    Ok(None)
}

/// Decodes a response of samples and encodes its series into chunks.
///
/// # Errors
/// When it is damaged or exceeds a limit.
pub fn decode_sampled(
    body: &[u8],
    limits: &ReadResponseLimits,
    account: Option<&SampleAccount>,
) -> Result<Vec<SeriesChunks>, ReadResponseError> {
    let room = usize::try_from(limits.bytes).unwrap_or(usize::MAX).min(u32::MAX as usize);
    let message = decompress_snappy(body, room).map_err(|e| ReadResponseError::Broken(e.to_string()))?;
    let mut found = Vec::new();
    let mut results = FieldIter::of(&message);
    while let Some((number, value)) = results.next()? {
        if number != 1 {
            continue;
        }
        let mut all = FieldIter::of(value.bytes()?);
        while let Some((number, value)) = all.next()? {
            if number == 1 {
                add(&mut found, sampled(value.bytes()?, message.len(), account)?, limits)?;
            }
        }
    }
    Ok(found)
}

/// Decodes a `TimeSeries`; only its labels and samples are used.
fn sampled(
    message: &[u8],
    mut parts: usize,
    account: Option<&SampleAccount>,
) -> Result<SeriesChunks, ReadResponseError> {
    let (mut labels, mut columns, mut invalid) = (Vec::new(), SampleColumns::default(), Invalid::default());
    let mut fields = FieldIter::of(message);
    while let Some((number, value)) = fields.next()? {
        match number {
            1 if labels.len() <= LABELS_MAX => labels.push(label(value)?),
            2 => {
                let (t, v, _) = read_sample(value.bytes()?)?;
                columns.push(t, v);
            }
            4 => match histogram::read(value.bytes()?, &mut parts)? {
                histogram::HistogramReadResult::Good(s) => match &s.v {
                    PushValue::Float(v) => columns.push(s.t, *v),
                    PushValue::Histogram(h) => columns.push_histogram(s.t, h.to_float().into()),
                    PushValue::FloatHistogram(h) => columns.push_histogram(s.t, h.clone()),
                },
                histogram::HistogramReadResult::Bad(t, why) => {
                    invalid.add(1, (t, t), format!("histogram at {t}: {why}"));
                }
                histogram::HistogramReadResult::Budget => return Err("more buckets than bytes".into()),
            },
            _ => {}
        }
    }
    let labels = named(labels)?;
    invalid.report(&labels, account)?;
    // A message contains all floats before the histograms, and a table may have a row twice.
    let columns = each_time_once(&labels, columns, &account.cloned().unwrap_or_default());
    let chunks = if columns.is_empty() { Vec::new() } else { encode(&columns, SAMPLES_PER_CHUNK) };
    Ok(SeriesChunks { labels, slot: ReplicaSlot::FOREIGN, chunks })
}

#[cfg(test)]
mod tests;
