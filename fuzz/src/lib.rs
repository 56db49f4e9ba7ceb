//! Fuzz targets for the parsers that read bytes from outside. No input may make one panic, overflow or hang.
//!
//! The test in `seeded` gives all targets one minute of seeded changes to their seeds. `fuzz/run` uses libFuzzer.

mod http_request;
mod messages;
mod otlp;
mod replication;
#[cfg(test)]
mod seeded;
mod storage;
mod texts;
mod transfer;

/// A parser, and what is done with its result.
pub struct FuzzTarget {
    /// Its name for `fuzz/run`.
    pub name: &'static str,
    /// Valid inputs.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Returns whether the input was accepted.
    pub run: fn(&[u8]) -> bool,
}

/// All targets.
pub static TARGETS: &[FuzzTarget] = &[
    FuzzTarget { name: "http_request", seeds: http_request::seeds, run: http_request::run },
    FuzzTarget { name: "gossip", seeds: messages::gossip_seeds, run: messages::gossip },
    FuzzTarget { name: "protobuf", seeds: messages::protobuf_seeds, run: messages::protobuf },
    FuzzTarget { name: "remote_write", seeds: messages::write_seeds, run: messages::remote_write },
    FuzzTarget { name: "otlp", seeds: otlp::seeds, run: otlp::run },
    FuzzTarget { name: "replication", seeds: replication::seeds, run: replication::run },
    FuzzTarget { name: "forwarded_write", seeds: messages::forwarded_seeds, run: messages::forwarded_write },
    FuzzTarget { name: "query_response", seeds: texts::query_response_seeds, run: texts::query_response },
    FuzzTarget { name: "remote_read", seeds: messages::read_seeds, run: messages::remote_read },
    FuzzTarget { name: "exposition", seeds: texts::exposition_seeds, run: texts::exposition },
    FuzzTarget { name: "promql", seeds: texts::promql_seeds, run: texts::promql },
    FuzzTarget { name: "template", seeds: texts::template_seeds, run: texts::template },
    FuzzTarget { name: "rule_file", seeds: texts::rule_file_seeds, run: texts::rule_file },
    FuzzTarget { name: "import_text", seeds: transfer::text_seeds, run: transfer::text },
    FuzzTarget { name: "import_part", seeds: transfer::part_seeds, run: transfer::part },
    FuzzTarget { name: "server_response", seeds: transfer::response_seeds, run: transfer::response },
    FuzzTarget { name: "query_file", seeds: transfer::query_file_seeds, run: transfer::query_file },
    FuzzTarget { name: "index", seeds: storage::index_seeds, run: storage::index },
    FuzzTarget { name: "chunk", seeds: storage::chunk_seeds, run: storage::chunk },
];
