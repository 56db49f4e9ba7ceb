//! The target for the bytes of an HTTP connection, which are read before any login.

// By its path, because counters for all of `koios-http` would slow down every target.
#[allow(dead_code)]
#[path = "../../src/server/http/src/raw_urls/rewriter.rs"]
mod rewriter;

pub fn seeds() -> Vec<Vec<u8>> {
    let requests = "POST /?q=\"ü\" HTTP/1.1\r\nContent-Length: 2\r\n\r\nab\
        PUT /a HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n2;x\r\nab\r\n0\r\nA: b\r\n\r\n\
        GET /> HTTP/1.1\r\nUpgrade: websocket\r\n\r\n";
    vec![requests.into()]
}

/// The result must not depend on how the bytes arrive, and must have the same lines.
pub fn run(input: &[u8]) -> bool {
    let [whole, in_parts] = [usize::MAX, 3].map(|size| {
        let mut rewriter = rewriter::Rewriter::default();
        Vec::from_iter(input.chunks(size).flat_map(|part| rewriter.rewrite(part)))
    });
    let lines = |bytes| memchr::memchr_iter(b'\n', bytes).count();
    assert!(whole == in_parts && lines(&whole) == lines(input));
    whole != input
}
