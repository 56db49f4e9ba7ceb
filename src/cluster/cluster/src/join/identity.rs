//! A node's identity across restarts: its name and its generation.
//!
//! The generation must grow with every start, even when the wall clock went back; otherwise peers would mix up the
//! state of the old and the new process. So it is `max(last + 1, now in ns)`, synced to disk before the node joins.
//! Owns the two small files that store both. If they cannot be written, the node does not start with a guess,
//! except on a full disk: there the clock has to do.

use std::fs;
use std::io::Write;
use std::path::Path;

use koios_model::Clock;
use koios_model::atomic_file::AtomicFile;
use koios_model::format::hex;

use super::peer_book::PeerBook;
use crate::error::ClusterError;

pub(crate) const GENERATION_FILE: &str = "generation";
/// Maximum length of the name of a node, zone or cluster.
pub const NAME_CHARS_MAX: usize = 63;

/// Checks a name that gossip will carry.
///
/// # Errors
/// `ClusterError::BadName`.
pub fn check_name(what: &'static str, value: &str) -> Result<(), ClusterError> {
    let ok = !value.is_empty()
        && value.len() <= NAME_CHARS_MAX
        && value.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-'));
    if ok { Ok(()) } else { Err(ClusterError::BadName { what, value: value.to_owned() }) }
}

/// The node's name stored in `dir`, or a new one like `host-7f3a91`, which is stored from now on.
///
/// # Errors
/// When the directory cannot be read or written, or holds an invalid name.
pub fn node_name(dir: &Path) -> Result<String, ClusterError> {
    let path = dir.join("node-name");
    if let Some(name) = read_trimmed(&path)? {
        check_name("node name", &name)?;
        return Ok(name);
    }
    let mut random = [0u8; 3];
    aws_lc_rs::rand::fill(&mut random)
        .map_err(|_| state_error(&path, "the operating system provides no random numbers"))?;
    let name = name_for_host(&hostname(), &hex(&random));
    replace_file(&path, &name)?;
    Ok(name)
}

/// The name of a node that is started as `given`. Peers know the data in `dir` by the name under which it was stored, so a
/// node that has had peers keeps that one.
///
/// # Errors
/// When the directory cannot be read.
pub fn given_name(dir: &Path, given: &str) -> Result<String, ClusterError> {
    let path = dir.join("node-name");
    match read_trimmed(&path)? {
        Some(stored) if stored == given => Ok(stored),
        Some(stored)
            if check_name("node name", &stored).is_ok() && !PeerBook::open(dir).seeds().is_empty() =>
        {
            Ok(stored)
        }
        _ => {
            // A node also starts on a full disk.
            let _ = replace_file(&path, given);
            Ok(given.to_owned())
        }
    }
}

/// The suffix keeps two nodes on one host apart.
fn name_for_host(host: &str, suffix: &str) -> String {
    let allowed = |c: char| if c.is_ascii_alphanumeric() || ".-_".contains(c) { c } else { '-' };
    let host: String = host.chars().map(allowed).take(NAME_CHARS_MAX - 1 - suffix.len()).collect();
    let host = host.trim_matches(['.', '-']);
    format!("{}-{suffix}", if host.is_empty() { "n" } else { host })
}

/// The name of this machine.
pub fn hostname() -> String {
    let read = |path: &str| {
        std::fs::read_to_string(path).ok().map(|t| t.trim().to_owned()).filter(|t| !t.is_empty())
    };
    read("/proc/sys/kernel/hostname")
        .or_else(|| read("/etc/hostname"))
        .unwrap_or_else(|| "localhost".to_owned())
}

/// Result of `next_generation`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Generation {
    /// Generation of this process.
    pub value: u64,
    /// Whether an earlier process ran on this directory.
    pub restarted: bool,
    /// Generation of the first process on this directory, which differs after the disk was lost. 0 if its file is
    /// lost.
    pub born: u64,
    /// How far the process before had come on this directory (`disk_position`), wall-clock milliseconds.
    pub resumed_ms: Option<i64>,
}

/// Determines the next generation and syncs it to disk.
///
/// # Errors
/// When the file cannot be read or written.
pub fn next_generation(dir: &Path, clock: &dyn Clock) -> Result<Generation, ClusterError> {
    let path = dir.join(GENERATION_FILE);
    let last = read_trimmed(&path)?.and_then(|t| t.parse::<u64>().ok());
    let value = generation_after(last, clock);
    let birth = dir.join("born");
    let born = match last {
        Some(_) => read_trimmed(&birth)?.and_then(|t| t.parse().ok()).unwrap_or(0),
        None => value,
    };
    if last.is_none() {
        replace_file(&birth, &born.to_string())?;
    }
    match write_atomically(&path, &value.to_string()) {
        Err(e) if is_disk_full(&e) && last.is_some() => {
            // The number keeps its length, so it needs no new space on most file systems.
            let file = fs::OpenOptions::new().write(true).open(&path);
            let _ =
                file.and_then(|mut f| f.write_all(value.to_string().as_bytes()).and_then(|()| f.sync_all()));
        }
        written => written.map_err(|e| state_error(&path, &e.to_string()))?,
    }
    let resumed_ms = last.and_then(|last| super::disk_position::read(dir, last));
    Ok(Generation { value, restarted: last.is_some(), born, resumed_ms })
}

/// The time in nanoseconds, or one more than `last` if the clock is behind.
pub(crate) fn generation_after(last: Option<u64>, clock: &dyn Clock) -> u64 {
    let now_ns = u64::try_from(clock.now_ms()).unwrap_or(0).saturating_mul(1_000_000);
    last.map_or(now_ns, |l| now_ns.max(l.saturating_add(1)))
}

/// Replaces a small state file through `atomic_file`, and creates its directory. A full disk is no error if the file has
/// this text already.
///
/// # Errors
/// When it cannot be written.
pub fn replace_file(path: &Path, text: &str) -> Result<(), ClusterError> {
    koios_runtime::disk::blocking(|| write_state(path, text)).map_err(|e| state_error(path, &e.to_string()))
}

pub(crate) fn write_state(path: &Path, text: &str) -> std::io::Result<()> {
    let is_there = || fs::read(path).is_ok_and(|bytes| bytes == text.as_bytes());
    match write_atomically(path, text) {
        Err(e) if is_disk_full(&e) && is_there() => Ok(()),
        written => written,
    }
}

fn write_atomically(path: &Path, text: &str) -> std::io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(Path::new(".")))?;
    Ok(AtomicFile::new(path).temporary(path.with_extension("tmp")).write(text.as_bytes())?)
}

fn is_disk_full(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded)
}

pub(crate) fn read_trimmed(path: &Path) -> Result<Option<String>, ClusterError> {
    match fs::read_to_string(path) {
        Ok(t) if t.trim().is_empty() => Ok(None),
        Ok(t) => Ok(Some(t.trim().to_owned())),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(state_error(path, &e.to_string())),
    }
}

pub(crate) fn state_error(path: &Path, detail: &str) -> ClusterError {
    ClusterError::State { path: path.display().to_string(), detail: detail.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_model::ManualClock;

    #[test]
    fn generation_grows_even_when_the_clock_goes_back() {
        let dir = tempfile::tempdir().unwrap();
        let clock = ManualClock::at(1_700_000_000_000);
        let first = next_generation(dir.path(), &*clock).unwrap();
        clock.step_wall_to(1_600_000_000_000);
        let second = next_generation(dir.path(), &*clock).unwrap();
        assert!(!first.restarted && second.restarted);
        assert_eq!(second.value, first.value + 1);
    }

    #[test]
    fn a_new_name_begins_with_that_of_the_host_and_an_old_one_stays() {
        let long = "h".repeat(64);
        for (host, start) in [("db-1.eu", "db-1.eu"), ("(none)", "none"), ("主机", "n"), (&long, &long[..56])]
        {
            let name = name_for_host(host, "7f3a91");
            assert!(name == format!("{start}-7f3a91") && check_name("node name", &name).is_ok(), "{name}");
        }
        let dir = tempfile::tempdir().unwrap();
        assert!(
            node_name(dir.path())
                .unwrap()
                .starts_with(name_for_host(&hostname(), "7f3a91").trim_end_matches("7f3a91"))
        );
        fs::write(dir.path().join("node-name"), "n-7f3a91").unwrap();
        assert_eq!(node_name(dir.path()).unwrap(), "n-7f3a91");
    }

    #[test]
    fn name_is_kept_and_checked() {
        let dir = tempfile::tempdir().unwrap();
        let name = node_name(dir.path()).unwrap();
        assert_eq!(node_name(dir.path()).unwrap(), name);
        for bad in ["", "a b", "a|b", "../x", &"x".repeat(64)] {
            assert!(check_name("zone", bad).is_err(), "{bad}");
        }
    }
}
