//! Child processes and their resource usage.
//!
//! Reads `/proc` (proc(5)). On systems without it, the figures are 0.

use std::fs;
use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::ToolResult;

/// Linux reports CPU time to user space in hundredths of a second, whatever the kernel's internal tick is.
const TICK_NS: u64 = 10_000_000;

/// A child process that is killed when dropped.
pub struct ChildProcess {
    child: Child,
}

impl ChildProcess {
    /// Starts a program without input and output.
    ///
    /// # Errors
    /// If it does not start.
    pub(super) fn start(program: &Path, args: &[String]) -> ToolResult<Self> {
        let child = Command::new(program)
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|e| format!("{} does not start: {e}", program.display()))?;
        Ok(Self { child })
    }

    /// Kills it (SIGKILL).
    pub(super) fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Whether it still runs.
    pub(super) fn runs(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// CPU time so far of all threads, user and system, in nanoseconds. The resolution is 10 ms.
    pub(super) fn cpu_ns(&self) -> u64 {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.child.id())).unwrap_or_default();
        // The process name may contain any character, but it ends at the last parenthesis. User time is field
        // 14.
        let rest = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
        let times = rest.split_whitespace().skip(11).take(2).filter_map(|t| t.parse::<u64>().ok());
        times.sum::<u64>() * TICK_NS
    }

    /// Resident memory, bytes.
    pub(super) fn resident_bytes(&self) -> u64 {
        resident_bytes(self.child.id())
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Resident memory of a process, bytes.
pub(super) fn resident_bytes(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:")).unwrap_or("0 kB");
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap_or(0) * 1024
}

/// Finds a program in `PATH`.
pub(super) fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|p| p.is_file())
}

/// A free loopback port.
///
/// # Errors
/// If there is none.
pub(super) fn free_port() -> io::Result<u16> {
    Ok(TcpListener::bind(("127.0.0.1", 0))?.local_addr()?.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_seen_and_ends() {
        let shell = find("sh").unwrap();
        let mut p = ChildProcess::start(&shell, &["-c".into(), "while :; do :; done".into()]).unwrap();
        let pid = p.child.id();
        while p.cpu_ns() == 0 {
            assert!(p.runs());
            std::thread::yield_now();
        }
        assert!(p.resident_bytes() > 0);
        drop(p);
        assert_eq!(resident_bytes(pid), 0, "it is gone");
    }
}
