//! Real processes for tests: Koios nodes, exporters and other programs on loopback, or in a network with simulated
//! faults (`netns`).
//!
//! Owns starting them on free ports, waiting for conditions (never for a fixed time), and stopping them by their
//! process ids, even when a test fails. Koios itself is never mocked: a node is the real binary.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::io::Write as _;

use parking_lot::Mutex;

pub mod ack_log;
pub mod api;
pub mod binary;
pub mod block_checker;
pub mod bucket_content;
pub mod exporter;
pub mod generate;
pub mod http_recorder;
pub mod kubernetes;
pub mod netns;
pub mod node;
mod panics;
pub mod peers;
pub mod push;
pub mod recorded;
pub mod store_api_client;
pub mod store_proxy;
pub mod test_blocks;
pub mod wait;

pub use api::Api;
pub use exporter::Exporter;
pub use node::{Node, NodeSpec};
pub use wait::{until, within};

/// Whether long tests run all their cases, and not only their usual share.
pub fn all_cases() -> bool {
    std::env::var_os("KOIOS_TEST_ALL_CASES").is_some()
}

/// Says how much of a long test ran. Unlike with `eprintln!`, the line is also shown when the test passes.
pub fn report_share(ran: usize, all: usize, what: &str) {
    let _ = writeln!(std::io::stderr(), "ran {ran} of {all} {what}");
}

/// A temporary directory for one test. It is kept when the test fails and `KOIOS_KEEP` is set.
pub fn scratch() -> tempfile::TempDir {
    let mut dir = tempfile::tempdir().expect("a scratch directory");
    dir.disable_cleanup(std::env::var_os("KOIOS_KEEP").is_some());
    dir
}

/// Loopback ports on which nothing listens for TCP. Nodes use UDP only on such a port. A port is returned only once per
/// process, because the first caller may not have opened it yet. The ports are outside the range that the system gives to
/// clients, so that a node that is down for a while finds its port free again.
pub fn free_ports<const N: usize>() -> [u16; N] {
    let mut given = GIVEN.lock();
    std::array::from_fn(|_| {
        let random = RandomState::new();
        let ports = (0..100_000).map(|at| PORTS.start + (random.hash_one(at) % PORTS.len() as u64) as u16);
        // Not by binding: a process that another test starts meanwhile would hold the port for a moment.
        let is_free = |port: &u16| std::net::TcpStream::connect(("127.0.0.1", *port)).is_err();
        ports.filter(|port| given.insert(*port)).find(is_free).expect("a free port")
    })
}

static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
/// `koios demo` takes the ports from 29,000 on.
const PORTS: std::ops::Range<u16> = 10_000..29_000;
