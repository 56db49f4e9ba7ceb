//! Failpoints: places in the code where a test can end or stop the process, or make a task panic.
//!
//! There is a failpoint before every sync, rename and removal, and in the middle of every write. A test arms a
//! countdown through an environment variable, for all places or for those of one name. (The node reads the variable
//! in builds with debug assertions only.) When the countdown reaches zero the process ends at once, as with
//! `kill -9`, and the last write is only half done. An unarmed failpoint costs one atomic load.
//!
//! Failpoints do not simulate I/O errors. Faults that a program must survive while it runs are tested through the
//! traits for the disk.

use std::io::{self, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Failpoints left until the process ends. Zero: not armed.
static LEFT: AtomicU64 = AtomicU64::new(0);
/// If set, only failpoints of this name count.
static ONLY: OnceLock<String> = OnceLock::new();

/// Environment variable with the failpoint that ends the process: `17` for the 17th of all, `block rename:2` for
/// the second one of a name.
pub const VARIABLE: &str = "KOIOS_CRASH_AT";

/// Environment variable with the failpoint that stops the process, as with `kill -STOP`, until it gets a SIGCONT.
pub const STOP_VARIABLE: &str = "KOIOS_STOP_AT";

/// Whether the process is stopped instead of ended.
static STOPS: AtomicBool = AtomicBool::new(false);

/// Passes left until the panic. Zero: not armed.
static PANIC_LEFT: AtomicU64 = AtomicU64::new(0);
/// Name of the failpoint that panics.
static PANIC_AT: OnceLock<String> = OnceLock::new();

/// Environment variable with the failpoint where a task panics: `gossip receive:100` panics once, at the hundredth
/// pass.
pub const PANIC_VARIABLE: &str = "KOIOS_PANIC_AT";

/// Arms the countdowns if their variables are set. Call it once, when the process starts.
pub fn arm_from_environment() {
    if let Ok(wanted) = std::env::var(PANIC_VARIABLE)
        && let Some((name, nth)) = wanted.rsplit_once(':')
    {
        PANIC_AT.get_or_init(|| name.to_owned());
        PANIC_LEFT.store(nth.parse().unwrap_or(0), Ordering::SeqCst);
    }
    let wanted = std::env::var(VARIABLE).or_else(|_| {
        let wanted = std::env::var(STOP_VARIABLE);
        STOPS.store(wanted.is_ok(), Ordering::SeqCst);
        wanted
    });
    let Ok(wanted) = wanted else { return };
    let (name, nth) =
        wanted.rsplit_once(':').map_or((None, wanted.as_str()), |(name, nth)| (Some(name), nth));
    if let Some(name) = name {
        ONLY.get_or_init(|| name.to_owned());
    }
    LEFT.store(nth.parse().unwrap_or(0), Ordering::SeqCst);
}

/// Counts a pass of this failpoint. Returns whether the process must end here.
fn due(point: &str) -> bool {
    if LEFT.load(Ordering::Relaxed) == 0 || ONLY.get().is_some_and(|only| only != point) {
        return false;
    }
    let count = |left: u64| left.checked_sub(1);
    LEFT.try_update(Ordering::SeqCst, Ordering::SeqCst, count) == Ok(1)
}

/// Ends the process, or stops it until it is continued.
fn end(point: &str) {
    // Printed so that a test can tell this end from a crash.
    let stops = STOPS.load(Ordering::SeqCst);
    let what = if stops { "is stopped" } else { "ends" };
    let _ = writeln!(io::stderr().lock(), "failpoint {point}: the process {what} here");
    if !stops {
        std::process::abort();
    }
    let _ = std::process::Command::new("kill").args(["-STOP", &std::process::id().to_string()]).status();
}

/// A failpoint where the current task may panic.
#[inline]
pub fn panic_point(point: &str) {
    if PANIC_LEFT.load(Ordering::Relaxed) == 0 || PANIC_AT.get().is_none_or(|at| at != point) {
        return;
    }
    let count = |left: u64| left.checked_sub(1);
    if PANIC_LEFT.try_update(Ordering::SeqCst, Ordering::SeqCst, count) == Ok(1) {
        panic!("failpoint {point}: this task panics here");
    }
}

/// A failpoint before a sync, a rename or a removal.
#[inline]
pub fn crash_point(point: &'static str) {
    if due(point) {
        end(point);
    }
}

/// Writes `bytes` through `write`. If the process must end here, writes only the first half and ends it.
///
/// # Errors
/// Errors of `write`.
#[inline]
pub fn write_with_crash_point<E>(
    point: &'static str,
    bytes: &[u8],
    write: impl FnOnce(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    if due(point) {
        if !STOPS.load(Ordering::SeqCst) {
            let half = write(&bytes[..bytes.len() / 2]);
            end(point);
            return half;
        }
        end(point);
    }
    write(bytes)
}

/// A writer with a failpoint in every write.
#[derive(Debug)]
pub struct FailpointWriter<W> {
    inner: W,
    point: &'static str,
}

impl<W> FailpointWriter<W> {
    /// Wraps `inner`.
    pub fn new(point: &'static str, inner: W) -> Self {
        Self { inner, point }
    }

    /// Returns the wrapped writer.
    pub fn into_inner(self) -> W {
        self.inner
    }
}

impl<W: Write> Write for FailpointWriter<W> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let inner = &mut self.inner;
        write_with_crash_point(self.point, buf, |part| inner.write_all(part))?;
        Ok(buf.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unarmed_places_change_nothing() {
        let mut file = FailpointWriter::new("a file", Vec::new());
        crash_point("a sync");
        panic_point("a task");
        file.write_all(b"all of it").unwrap();
        file.flush().unwrap();
        assert_eq!(file.into_inner(), b"all of it");
    }
}
