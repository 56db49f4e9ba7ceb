//! Content negotiation of remote write: reads the headers and decides whether the body is accepted.
//!
//! Owns the rules for `Content-Type` and `Content-Encoding` (remote write specifications 1.0 and 2.0, and what
//! Prometheus tolerates): no `proto` parameter means version 1, no encoding means snappy. An unknown value leads to
//! status 415 and never to a guess, because version 2 senders rely on that. Koios also accepts zstd, which vmagent
//! tries first.

use crate::write_response::WriteResponse;

const MEDIA: &str = "application/x-protobuf";

/// Protobuf message of the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum WriteProtocol {
    /// `prometheus.WriteRequest`, remote write 1.0.
    V1 = 0,
    /// `io.prometheus.write.v2.Request`, remote write 2.0.
    V2 = 1,
}

impl WriteProtocol {
    /// All messages, by number.
    pub const ALL: [Self; 2] = [Self::V1, Self::V2];

    /// Full name, as in the `proto` parameter and in Prometheus' flag.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::V1 => "prometheus.WriteRequest",
            Self::V2 => "io.prometheus.write.v2.Request",
        }
    }

    /// The message with this full name.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|m| m.as_str() == name)
    }
}

/// Compression of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContentEncoding {
    /// Snappy's block format.
    Snappy,
    /// Zstandard frames.
    Zstd,
}

/// The relevant headers of a request.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteHeaders<'a> {
    /// `Content-Type`.
    pub content_type: Option<&'a str>,
    /// `Content-Encoding`.
    pub content_encoding: Option<&'a str>,
    /// `X-VictoriaMetrics-Remote-Write-Version`.
    pub vm_version: Option<&'a str>,
}

/// Format of an accepted request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteFormat {
    /// Protobuf message of the body.
    pub message: WriteProtocol,
    /// Compression of the body.
    pub encoding: ContentEncoding,
    /// Whether the sender uses vmagent's own protocol, in which a 400 would mean "use snappy from now on".
    pub vmagent: bool,
}

impl WriteFormat {
    /// Reads the headers.
    ///
    /// # Errors
    /// A response with status 415 that lists the accepted formats.
    pub fn read(headers: WriteHeaders<'_>, accepted: &[WriteProtocol]) -> Result<Self, WriteResponse> {
        let message = message(headers.content_type.unwrap_or_default().trim(), accepted)?;
        let vmagent = headers.vm_version.is_some();
        let encoding = match headers.content_encoding.unwrap_or_default().trim().to_ascii_lowercase().as_str()
        {
            "" | "snappy" => ContentEncoding::Snappy,
            "zstd" => ContentEncoding::Zstd,
            other => {
                let other: String = other.chars().take(100).collect();
                return Err(WriteResponse::unsupported(format!(
                    "Content-Encoding {other:?} is not supported. Send snappy (block format) or zstd"
                )));
            }
        };
        Ok(Self { message, encoding, vmagent })
    }
}

/// The `Content-Type` that counts for a request to this path. Thanos and Mimir take any type as version 1, so their paths do.
pub fn content_type_at<'a>(path: &str, content_type: Option<&'a str>) -> Option<&'a str> {
    let is_of_others = path.ends_with("/receive") || path.ends_with("/push");
    content_type.filter(|text| !is_of_others || text.to_ascii_lowercase().contains("proto="))
}

fn message(content_type: &str, accepted: &[WriteProtocol]) -> Result<WriteProtocol, WriteResponse> {
    let unsupported = |why: &str| {
        let names: Vec<&str> = accepted.iter().map(|m| m.as_str()).collect();
        let shown: String = content_type.chars().take(200).collect();
        WriteResponse::unsupported(format!(
            "Content-Type {shown:?} is not supported: {why}. Send {MEDIA} with proto={}",
            names.join(" or ")
        ))
    };
    let mut parts = content_type.split(';').map(str::trim);
    let media = parts.next().unwrap_or_default();
    // Some senders of version 1 send no content type.
    if !media.is_empty() && !media.eq_ignore_ascii_case(MEDIA) {
        return Err(unsupported("not this media type"));
    }
    let mut message = WriteProtocol::V1;
    for parameter in parts.filter(|p| !p.is_empty()) {
        let Some((name, value)) = parameter.split_once('=') else {
            return Err(unsupported("a parameter is not of the form name=value"));
        };
        if name.trim().eq_ignore_ascii_case("proto") {
            let value = value.trim().trim_matches('"');
            message = WriteProtocol::parse(value).ok_or_else(|| unsupported("unknown message"))?;
            break;
        }
    }
    if accepted.contains(&message) {
        Ok(message)
    } else {
        Err(unsupported("this message type is disabled on this node"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_paths_of_thanos_and_mimir_take_any_type() {
        let counts = |path, text| content_type_at(path, Some(text)).is_some();
        assert!(
            !counts("/api/v1/receive", "text/plain; charset=utf-8")
                && !counts("/api/v1/push", "application/json")
        );
        assert!(
            counts("/api/v1/write", "text/plain")
                && counts("/api/v1/receive", "application/x-protobuf;proto=x")
        );
    }

    fn read(content_type: &str, content_encoding: &str) -> Result<WriteFormat, u16> {
        let headers = WriteHeaders {
            content_type: Some(content_type),
            content_encoding: Some(content_encoding),
            vm_version: None,
        };
        WriteFormat::read(headers, &WriteProtocol::ALL).map_err(|a| a.status)
    }

    #[test]
    fn what_is_taken() {
        use {ContentEncoding::*, WriteProtocol::*};
        let quoted = " Application/X-Protobuf ; charset=x; proto=\"io.prometheus.write.v2.Request\"";
        for (kind, encoding, want) in [
            ("application/x-protobuf", "snappy", (V1, Snappy)),
            ("application/x-protobuf;proto=prometheus.WriteRequest", "snappy", (V1, Snappy)),
            ("application/x-protobuf;proto=io.prometheus.write.v2.Request", "", (V2, Snappy)),
            (quoted, "Snappy", (V2, Snappy)),
            ("application/x-protobuf", "zstd", (V1, Zstd)),
            ("", "", (V1, Snappy)),
        ] {
            assert_eq!(read(kind, encoding).map(|h| (h.message, h.encoding)), Ok(want), "{kind} {encoding}");
        }
        let vmagent = WriteHeaders { vm_version: Some("1"), ..WriteHeaders::default() };
        assert!(WriteFormat::read(vmagent, &WriteProtocol::ALL).unwrap().vmagent);
    }

    #[test]
    fn what_is_not() {
        for (kind, encoding) in [
            ("application/json", "snappy"),
            ("application/x-protobuf;proto=prometheus.Other", "snappy"),
            ("application/x-protobuf;proto", "snappy"),
            ("application/x-protobuf;proto=", "snappy"),
            ("application/x-protobuf", "gzip"),
            ("application/x-protobuf", "snappy, gzip"),
        ] {
            assert_eq!(read(kind, encoding), Err(415), "{kind} {encoding}");
        }
        let v2 = WriteHeaders {
            content_type: Some("application/x-protobuf;proto=io.prometheus.write.v2.Request"),
            ..WriteHeaders::default()
        };
        let answer = WriteFormat::read(v2, &[WriteProtocol::V1]).unwrap_err();
        assert!(
            answer.status == 415 && answer.body.contains("proto=prometheus.WriteRequest"),
            "{}",
            answer.body
        );
        assert_eq!(
            WriteFormat::read(WriteHeaders::default(), &[WriteProtocol::V2]).map_err(|a| a.status),
            Err(415)
        );
    }
}
