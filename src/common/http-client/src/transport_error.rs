//! What the errors of the HTTP and TLS libraries mean. Most have no public type, so their texts tell them apart.

/// Whether a server of HTTP/2 says that it has not begun the request.
pub(crate) fn is_not_begun(error: &(dyn std::error::Error + 'static)) -> bool {
    const NOT_BEGUN: [&str; 2] = ["connection error received: not a result of an error", "refused stream"];
    let why = innermost(error);
    NOT_BEGUN.iter().any(|text| why.contains(text))
}

/// Whether the server has closed the connection.
pub(crate) fn is_closed_connection(error: &reqwest::Error) -> bool {
    // The texts of hyper, of rustls and of the operating system.
    const CLOSED: [&str; 4] = [
        "connection closed before message completed",
        "peer closed connection without sending tls close_notify",
        "connection reset by peer",
        "broken pipe",
    ];
    let why = innermost(error).to_ascii_lowercase();
    CLOSED.iter().any(|text| why.contains(text))
}

/// Whether the connection ended too early. For a body without a length, that is a TLS connection without `close_notify`.
pub(crate) fn is_unexpected_end(error: &reqwest::Error) -> bool {
    let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    causes
        .filter_map(|cause| cause.downcast_ref::<std::io::Error>())
        .any(|e| e.kind() == std::io::ErrorKind::UnexpectedEof)
}

fn innermost(mut at: &(dyn std::error::Error + 'static)) -> String {
    while let Some(inner) = at.source() {
        at = inner;
    }
    at.to_string()
}

/// What texts of the TLS and HTTP libraries mean for users.
const EXPLAINED: [(&str, &str); 11] = [
    (
        "received corrupt message of type InvalidContentType",
        "server gave an HTTP response to an HTTPS client: the target speaks plain HTTP, so set `scheme: http`",
    ),
    (
        "invalid HTTP version parsed",
        "invalid HTTP version: the server does not speak HTTP/1. Check the port, and whether the target needs `scheme: https`",
    ),
    ("received fatal alert: ProtocolVersion", "the server supports no TLS version from 1.2 to 1.3"),
    ("received fatal alert: HandshakeFailure", "the server supports none of the offered TLS ciphers"),
    (
        "received fatal alert: CertificateRequired",
        "the server requires a client certificate: set `cert_file` and `key_file`",
    ),
    ("UnknownIssuer", "certificate signed by unknown authority: set `ca_file`"),
    ("certificate not valid for name", "the certificate is for another name: set `server_name`"),
    ("CaUsedAsEndEntity", "certificate signed by unknown authority: set `ca_file` to it or to its issuer"),
    (
        "BadSignature",
        "the certificate is not signed by the key in `ca_file`, or an RSA key has fewer than 2048 bits",
    ),
    (
        "UnsupportedCertVersion",
        "the certificate has no subject alternative name (X.509 version 1): issue a new one",
    ),
    (
        "UnsupportedSignatureAlgorithm",
        "the certificate is signed with an unsupported algorithm such as SHA-1: issue a new one",
    ),
];

/// The innermost cause of a transport error, without the URL.
pub fn reason(error: &reqwest::Error) -> String {
    let text = innermost(error);
    if let Some((_, meaning)) = EXPLAINED.iter().find(|(part, _)| text.contains(part)) {
        return (*meaning).to_owned();
    }
    // Like Go: without the error number, and in lower case.
    let text = text.split(" (os error").next().unwrap_or(&text).trim();
    let mut chars = text.chars();
    match chars.next() {
        Some(first) => format!("{}{}", first.to_lowercase(), chars.as_str()),
        None => "unknown transport error".to_owned(),
    }
}
