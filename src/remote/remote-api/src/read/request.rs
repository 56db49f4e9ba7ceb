//! Remote read requests: decompression, decoding, checks, and the choice of the response type.
//!
//! Owns the limits of a request and the messages about invalid ones.

use koios_model::MatcherBudget;
use koios_model::{MatchType, Matcher};
use koios_proto::prometheus::ReadHints;

use crate::decompress::{DecompressError, decompress_snappy};
use koios_model::protobuf::{FieldIter, ProtobufError, each_uint};

/// Maximum size of a request body as sent, in bytes.
pub const BODY_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a decompressed request, in bytes.
pub const DECODED_BYTES_MAX: usize = 4 << 20;
/// Maximum number of queries in a request. A Prometheus sends one.
pub const QUERIES_MAX: usize = 64;
/// Maximum number of matchers in a query.
pub const MATCHERS_MAX: usize = 256;

/// Format of the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseType {
    /// All samples in one message.
    Samples,
    /// Chunks in a stream of frames.
    Chunks,
}

/// One query of a request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReadQuery {
    /// Time of the first sample, inclusive, milliseconds.
    pub mint: i64,
    /// Time of the last sample, inclusive, milliseconds.
    pub maxt: i64,
    /// Label matchers.
    pub matchers: Vec<Matcher>,
    /// What the client does with the samples. Its times are not used: they are those above.
    pub hints: ReadHints,
}

/// A decoded remote read request.
#[derive(Clone, Debug, PartialEq)]
pub struct ReadRequest {
    /// Each gets its own result, in this order.
    pub queries: Vec<ReadQuery>,
    /// The first accepted response type that is supported here.
    pub kind: ResponseType,
}

/// Why a request is refused. Each reason is an error of the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The body is not valid snappy, or was damaged in transit.
    #[error(transparent)]
    Unpack(#[from] DecompressError),
    /// The body is no `prometheus.ReadRequest`.
    #[error("the body is not a prometheus.ReadRequest: {0}. Ask as remote read 1.0 does")]
    Protobuf(&'static str),
    /// The request exceeds a limit.
    #[error("the request has more than {max} {what}. Send several requests")]
    TooMuch {
        /// What there is too much of.
        what: &'static str,
        /// The limit.
        max: usize,
    },
    /// An invalid matcher.
    #[error("query {query}: matcher of label {name:?}: {why}")]
    Matcher {
        /// Number of the query, from 0.
        query: usize,
        /// Label name of the matcher.
        name: String,
        /// What is wrong.
        why: String,
    },
    /// No accepted response type is supported here.
    #[error(
        "none of the accepted response types {0:?} is known. Accept SAMPLES (0) or STREAMED_XOR_CHUNKS (1)"
    )]
    Kinds(Vec<u64>),
}

impl From<ProtobufError> for ReadError {
    fn from(why: ProtobufError) -> Self {
        Self::Protobuf(why)
    }
}

impl ReadRequest {
    /// Decompresses and decodes a body.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn open(body: &[u8]) -> Result<Self, ReadError> {
        let message = decompress_snappy(body, DECODED_BYTES_MAX).map_err(|e| match e {
            DecompressError::TooLarge { max } => ReadError::TooMuch { what: "bytes", max },
            other => other.into(),
        })?;
        Self::decode(&message)
    }

    /// Decodes a decompressed message.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn decode(message: &[u8]) -> Result<Self, ReadError> {
        let (mut queries, mut kinds, mut budget) = (Vec::new(), Vec::new(), MatcherBudget::default());
        let mut fields = FieldIter::of(message);
        while let Some((number, value)) = fields.next()? {
            match number {
                1 if queries.len() == QUERIES_MAX => {
                    return Err(ReadError::TooMuch { what: "queries", max: QUERIES_MAX });
                }
                1 => queries.push(query(queries.len(), value.bytes()?, &mut budget)?),
                // Of a long list only the first few types count, and the error message names no more.
                2 => each_uint(value, |kind| kinds.extend((kinds.len() < 16).then_some(kind)))?,
                _ => {}
            }
        }
        Ok(Self { queries, kind: negotiate(&kinds).ok_or(ReadError::Kinds(kinds))? })
    }
}

/// The first supported type; samples when none is given.
fn negotiate(kinds: &[u64]) -> Option<ResponseType> {
    if kinds.is_empty() {
        return Some(ResponseType::Samples);
    }
    kinds.iter().find_map(|kind| match kind {
        0 => Some(ResponseType::Samples),
        1 => Some(ResponseType::Chunks),
        _ => None,
    })
}

fn query(index: usize, message: &[u8], budget: &mut MatcherBudget) -> Result<ReadQuery, ReadError> {
    let mut q = ReadQuery::default();
    let mut fields = FieldIter::of(message);
    while let Some((number, value)) = fields.next()? {
        match number {
            1 => q.mint = value.int()?,
            2 => q.maxt = value.int()?,
            3 => {
                if q.matchers.len() == MATCHERS_MAX {
                    return Err(ReadError::TooMuch { what: "matchers in one query", max: MATCHERS_MAX });
                }
                let (kind, name, value) = raw_matcher(value.bytes()?)?;
                let wrong = |why: String| ReadError::Matcher { query: index, name: name.to_owned(), why };
                let unknown = || wrong(format!("type {kind} is unknown; known are 0 to 3"));
                let kind = *MatchType::ALL.get(kind as usize).ok_or_else(unknown)?;
                let matcher = Matcher::new(kind, name, value).map_err(|e| wrong(e.to_string()))?;
                budget.add(&matcher).map_err(|e| wrong(e.to_string()))?;
                q.matchers.push(matcher);
            }
            4 => read_hints(value.bytes()?, &mut q)?,
            _ => {}
        }
    }
    Ok(q)
}

fn read_hints(message: &[u8], query: &mut ReadQuery) -> Result<(), ProtobufError> {
    let mut fields = FieldIter::of(message);
    while let Some((number, value)) = fields.next()? {
        match number {
            2 => query.hints.func = String::from_utf8_lossy(value.bytes()?).into_owned(),
            7 => query.hints.range_ms = value.int()?,
            _ => {}
        }
    }
    Ok(())
}

fn raw_matcher(message: &[u8]) -> Result<(u64, &str, &str), ProtobufError> {
    let text = |bytes| std::str::from_utf8(bytes).map_err(|_| "a text is not valid UTF-8");
    let (mut kind, mut name, mut value) = (0, "", "");
    let mut fields = FieldIter::of(message);
    while let Some((number, content)) = fields.next()? {
        match number {
            1 => kind = content.uint()?,
            2 => name = text(content.bytes()?)?,
            3 => value = text(content.bytes()?)?,
            _ => {}
        }
    }
    Ok((kind, name, value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_proto::prometheus as wire;
    use prost::Message;

    fn matcher(r#type: i32, name: &str, value: &str) -> wire::LabelMatcher {
        wire::LabelMatcher { r#type, name: name.into(), value: value.into() }
    }

    fn request(matchers: Vec<wire::LabelMatcher>, kinds: Vec<i32>) -> Vec<u8> {
        let hints = Some(wire::ReadHints { func: "rate".into(), by: true, ..Default::default() });
        let query = wire::Query { start_timestamp_ms: -5, end_timestamp_ms: 7, matchers, hints };
        let message = wire::ReadRequest { queries: vec![query], accepted_response_types: kinds };
        snap::raw::Encoder::new().compress_vec(&message.encode_to_vec()).unwrap()
    }

    #[test]
    fn a_question_is_read() {
        let matchers =
            vec![matcher(0, "a", "1"), matcher(1, "b", "2"), matcher(2, "c", "x.*"), matcher(3, "d", "y")];
        let read = ReadRequest::open(&request(matchers, Vec::new())).unwrap();
        let [query] = &read.queries[..] else { panic!("{read:?}") };
        assert_eq!((query.mint, query.maxt, read.kind), (-5, 7, ResponseType::Samples));
        let words: Vec<String> = query.matchers.iter().map(ToString::to_string).collect();
        assert_eq!(words, [r#"a="1""#, r#"b!="2""#, r#"c=~"x.*""#, r#"d!~"y""#]);
        let nothing = snap::raw::Encoder::new().compress_vec(b"").unwrap();
        assert_eq!(ReadRequest::open(&nothing).unwrap().queries, []);
    }

    #[test]
    fn the_first_known_form_counts() {
        for (kinds, want) in [
            (vec![], Ok(ResponseType::Samples)),
            (vec![1], Ok(ResponseType::Chunks)),
            (vec![0, 1], Ok(ResponseType::Samples)),
            (vec![1, 0], Ok(ResponseType::Chunks)),
            (vec![9, 1, 0], Ok(ResponseType::Chunks)),
            (vec![9, 8], Err(ReadError::Kinds(vec![9, 8]))),
        ] {
            assert_eq!(ReadRequest::open(&request(Vec::new(), kinds)).map(|r| r.kind), want);
        }
    }

    #[test]
    fn what_is_wrong_is_named() {
        let words = |body: &[u8]| ReadRequest::open(body).unwrap_err().to_string();
        assert!(words(b"").contains("not valid snappy"), "{}", words(b""));
        assert!(words(b"\x05hello").contains("not valid snappy"));
        assert!(words(b"\xff\xff\xff\x7f\x00").contains("more than 4194304 bytes"));
        let pack = |m: &[u8]| snap::raw::Encoder::new().compress_vec(m).unwrap();
        assert!(words(&pack(&[0x0a, 9, 1])).contains("not a prometheus.ReadRequest"));
        let bad = words(&request(vec![matcher(2, "job", "a(")], vec![]));
        assert!(bad.contains(r#"query 0: matcher of label "job""#), "{bad}");
        assert!(words(&request(vec![matcher(7, "job", "")], vec![])).contains("type 7 is unknown"));
        let many = request(vec![matcher(0, "a", "b"); MATCHERS_MAX + 1], vec![]);
        assert!(words(&many).contains("more than 256 matchers"));
        assert!(words(&pack(&[0x0a, 0].repeat(QUERIES_MAX + 1))).contains("more than 64 queries"));
    }

    proptest::proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(body in proptest::collection::vec(proptest::num::u8::ANY, 0..200)) {
            let _ = ReadRequest::decode(&body);
            let _ = ReadRequest::open(&body);
        }
    }
}
