//! The same compaction by Debian's Prometheus.
//!
//! It gets the blocks as hard links, and one more of a single series that overlaps all of them: what overlaps is merged at once,
//! where its levels would take several steps. Chunks that overlap nothing are copied there as here. CPU is counted from the
//! moment it is ready until the merged block has its name, wall time from when that block's directory appears.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use koios_block::{Block, BlockEntry, BlockMetaExtras, BlockWriter, link_block, list_blocks};
use koios_chunk::encode_xor;
use koios_model::{Labels, SampleColumns, SystemClock};

use crate::{Took, id, open, proc_field, samples, wanted};

/// It looks for work once a minute.
const TIMEOUT_NS: u64 = 600_000_000_000;
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
const SUFFIX: &str = ".tmp-for-creation";

/// Ends with the bench.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits until `found` finds something.
fn wait<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let clock = SystemClock::shared();
    let start = clock.mono_ns();
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(clock.mono_ns() - start < TIMEOUT_NS, "{what}: not within ten minutes");
        std::thread::sleep(CHECK_INTERVAL);
    }
}

fn is_ready(port: u16) -> Option<()> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.write_all(b"GET /-/ready HTTP/1.0\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    answer.split_whitespace().nth(1).filter(|status| *status == "200").map(drop)
}

/// Processor time of a process, user and system; Linux counts hundredths of a second.
fn cpu_ns(pid: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let after = text.rsplit(')').next().unwrap_or_default();
    after.split_whitespace().skip(11).take(2).filter_map(|n| n.parse::<u64>().ok()).sum::<u64>() * 10_000_000
}

/// One series that begins before all blocks and ends after them.
fn bridge(dir: &Path, blocks: &[Block]) {
    let first = blocks.iter().map(|b| b.meta().min_time).min().expect("a block");
    let last = blocks.iter().map(|b| b.meta().max_time).max().expect("a block");
    let mut c = SampleColumns::default();
    [first, last - 1].into_iter().for_each(|t| c.push(t, 1.0));
    let mut w = BlockWriter::create(dir, id(1 << 20)).expect("a block");
    w.add_series(&Labels::from_pairs([("__name__", "bridge")]), &encode_xor(&c, 120)).expect("a series");
    w.finish(first, last, BlockMetaExtras::default()).expect("a meta");
}

/// Says what it takes to merge the blocks; nothing where there is no Prometheus.
pub fn compacted(name: &str, dir: &Path, ids: &[u64]) {
    if !wanted(name) {
        return;
    }
    let data = tempfile::tempdir_in(dir).expect("a directory");
    let blocks = open(dir, ids);
    for n in ids {
        link_block(&BlockEntry { id: id(*n), path: dir.join(id(*n).to_string()) }, data.path())
            .expect("links");
    }
    bridge(data.path(), &blocks);
    let config = data.path().join("prometheus.yml");
    std::fs::write(&config, "scrape_configs: []\n").expect("writes");
    let port = TcpListener::bind(("127.0.0.1", 0)).and_then(|l| l.local_addr()).expect("a port").port();
    let started = Command::new("prometheus")
        .arg(format!("--web.listen-address=127.0.0.1:{port}"))
        .arg(format!("--storage.tsdb.path={}", data.path().display()))
        .arg(format!("--config.file={}", config.display()))
        .args(["--storage.tsdb.retention.time=100y", "--storage.tsdb.min-block-duration=2h"])
        .arg("--storage.tsdb.max-block-duration=24h")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    let Ok(child) = started else { return println!("{name:>25}: not installed") };
    let running = Running(child);
    let pid = running.0.id().to_string();
    wait("Prometheus is ready", || is_ready(port));
    let (before, clock) = (cpu_ns(&pid), SystemClock::shared());
    let making = |e: std::io::Result<std::fs::DirEntry>| {
        Some(e.ok()?.file_name().to_str()?.strip_suffix(SUFFIX)?.to_owned())
    };
    let new = wait("a merge begins", || std::fs::read_dir(data.path()).ok()?.find_map(making));
    let start = clock.mono_ns();
    wait("the merge ends", || {
        let all = list_blocks(data.path()).ok()?;
        all.iter().any(|b| b.id.to_string() == new).then_some(())
    });
    let took = Took {
        cpu_ns: cpu_ns(&pid) - before,
        wall_ns: clock.mono_ns() - start,
        peak: proc_field(&pid, "status", "VmHWM:") << 10,
        read: blocks.iter().map(Block::bytes).sum(),
        wrote: Block::open(&data.path().join(new)).expect("opens").bytes(),
    };
    took.show(name, samples(&blocks));
}
