//! How much memory this process can still get.
//!
//! The smallest of what the machine has available, what each control group around the process leaves (cgroup
//! v1 and v2, containers in containers too), and what its resource limits leave. File caches count as free,
//! because the kernel drops them when memory is short. All values are read again each time, because other
//! processes take memory too and limits can change.
//!
//! Files: proc(5) of Linux; "Control Group v2" and "Memory Resource Controller" in the documentation of the
//! kernel. Without them, memory counts as unlimited.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rustix::process::{Resource, getrlimit};

use crate::allocator;

/// Control groups without a limit have this value or more in version 1.
const UNLIMITED: u64 = 1 << 60;
/// Virtual size of the stack of a thread. Most of it is never used.
const STACK: u64 = 2 << 20;

/// With less than this, memory that the process has freed goes back to the system at once, bytes.
const LOW: u64 = 128 << 20;

/// Anonymous memory of this process, bytes; 0 if it is unknown.
pub fn used_bytes() -> u64 {
    field("/proc/self/status", "RssAnon:").unwrap_or(0) * 1024
}

/// A control group that may limit the memory of the process.
#[derive(Debug, PartialEq)]
struct MemoryGroup {
    dir: PathBuf,
    is_v2: bool,
}

/// What one source of memory has, in bytes.
#[derive(Clone, Copy, Debug, PartialEq)]
struct MemoryLeft {
    total: u64,
    free: u64,
}

/// By default requests leave a sixteenth of the memory that the node has or can get, within these bounds in bytes.
const RESERVED_MIN: u64 = 24 << 20;
const RESERVED_MAX: u64 = 512 << 20;

impl MemoryLeft {
    /// What requests may take. `reserved` is 0 for the default.
    fn available(self, reserved: u64) -> u64 {
        let usual = (self.total / 16).clamp(RESERVED_MIN, RESERVED_MAX);
        self.free.saturating_sub(if reserved > 0 { reserved } else { usual })
    }
}

/// Reads how much memory is left.
#[derive(Debug)]
pub struct FreeMemory {
    groups: Vec<MemoryGroup>,
    /// Bytes that requests leave for the node itself; 0 for the default.
    reserved: u64,
    /// Smallest amount of writable memory that was mapped and not used so far. What is unused beyond it was
    /// freed by the allocator, which will use it again.
    unused_min: AtomicU64,
}

impl FreeMemory {
    /// Finds the control groups of this process. Requests leave `reserved` bytes; 0 means a share of all
    /// memory.
    pub fn detect(reserved: u64) -> Self {
        let paths = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let groups = groups(Path::new("/sys/fs/cgroup"), &paths);
        Self { groups, reserved, unused_min: AtomicU64::new(u64::MAX) }
    }

    /// Memory that requests could take now, in bytes.
    pub fn available(&self) -> u64 {
        if allocator::is_short() {
            return 0;
        }
        let groups = self.groups.iter().filter_map(MemoryGroup::left);
        // What other programs have taken needs no reserve.
        let machine =
            machine().map(|left| MemoryLeft { total: left.total.min(left.free + used_bytes()), ..left });
        let all = groups.chain(machine).chain(self.by_resource_limits());
        let available = all.map(|left| left.available(self.reserved)).min().unwrap_or(u64::MAX);
        if available < LOW {
            allocator::return_free_memory();
        }
        available
    }

    /// The memory of the machine, or the lowest limit of a control group if that is less, in bytes.
    pub fn limit(&self) -> Option<u64> {
        self.groups.iter().filter_map(MemoryGroup::limit).chain(machine().map(|left| left.total)).min()
    }

    fn by_resource_limits(&self) -> Option<MemoryLeft> {
        let (data, space) = (getrlimit(Resource::Data).current, getrlimit(Resource::As).current);
        if data.is_none() && space.is_none() {
            return None;
        }
        let status = fs::read_to_string("/proc/self/status").ok()?;
        let bytes = |name| value(&status, name).map(|kib| kib * 1024);
        let (mapped, used) = (bytes("VmData:")?, bytes("RssAnon:")?);
        let stacks = value(&status, "Threads:")? * STACK;
        let unused = mapped.saturating_sub(used).saturating_sub(stacks);
        let freed = unused - self.unused_min.fetch_min(unused, Relaxed).min(unused);
        let limits = [(data, Some(mapped)), (space, bytes("VmSize:"))];
        let left = limits.into_iter().filter_map(|(total, taken)| {
            let (total, taken) = (total?, taken?);
            Some(MemoryLeft { total, free: total.saturating_sub(taken).saturating_add(freed) })
        });
        left.min_by_key(|left| left.free)
    }
}

fn machine() -> Option<MemoryLeft> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let bytes = |name| value(&text, name).map(|kib| kib * 1024);
    Some(MemoryLeft { total: bytes("MemTotal:")?, free: bytes("MemAvailable:")? })
}

/// The groups named in the text of `/proc/self/cgroup`, with all that contain them.
fn groups(root: &Path, paths: &str) -> Vec<MemoryGroup> {
    let mut found = Vec::new();
    for line in paths.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else { continue };
        let (top, is_v2) = match controllers {
            "" => (root.to_owned(), true),
            c if c.split(',').any(|c| c == "memory") => (root.join("memory"), false),
            _ => continue,
        };
        // In a container the path may be that of the host. Then only the top exists.
        let own = top.join(path.trim_start_matches('/'));
        let dirs = own.ancestors().take_while(|dir| dir.starts_with(&top));
        let groups = dirs.map(|dir| MemoryGroup { dir: dir.to_owned(), is_v2 });
        found.extend(groups.filter(|g| g.dir.join(g.limit_file()).exists()));
    }
    found
}

impl MemoryGroup {
    fn limit_file(&self) -> &'static str {
        if self.is_v2 { "memory.max" } else { "memory.limit_in_bytes" }
    }

    fn number(&self, file: &str) -> Option<u64> {
        fs::read_to_string(self.dir.join(file)).ok()?.trim().parse().ok()
    }

    fn limit(&self) -> Option<u64> {
        // Above `memory.high` the kernel slows the processes down until they hardly run.
        let high = if self.is_v2 { self.number("memory.high") } else { None };
        self.number(self.limit_file()).into_iter().chain(high).min().filter(|limit| *limit < UNLIMITED)
    }

    /// `None` without a limit.
    fn left(&self) -> Option<MemoryLeft> {
        let total = self.limit()?;
        let used = self.number(if self.is_v2 { "memory.current" } else { "memory.usage_in_bytes" })?;
        let stat = fs::read_to_string(self.dir.join("memory.stat")).unwrap_or_default();
        let caches = if self.is_v2 {
            ["active_file", "inactive_file", "slab_reclaimable"]
        } else {
            ["total_active_file", "total_inactive_file", ""]
        };
        let caches: u64 = caches.iter().filter_map(|name| value(&stat, name)).sum();
        Some(MemoryLeft { total, free: total.saturating_sub(used.saturating_sub(caches)) })
    }
}

fn field(file: &str, name: &str) -> Option<u64> {
    value(&fs::read_to_string(file).ok()?, name)
}

/// The number after a name at the beginning of a line.
fn value(text: &str, name: &str) -> Option<u64> {
    let rest =
        |line: &str| line.strip_prefix(name).filter(|rest| rest.starts_with([' ', '\t'])).map(str::to_owned);
    text.lines().find_map(rest)?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(dir: &Path, files: &[(&str, &str)]) {
        fs::create_dir_all(dir).unwrap();
        files.iter().for_each(|(name, text)| fs::write(dir.join(name), text).unwrap());
    }

    #[test]
    fn the_tightest_group_counts() {
        let root = tempfile::tempdir().unwrap();
        let pod = root.path().join("kubepods/pod1");
        write(root.path(), &[("memory.stat", "")]);
        write(
            &pod,
            &[
                ("memory.max", "1000000\n"),
                ("memory.current", "900000\n"),
                ("memory.stat", "anon 500000\nactive_file 100000\ninactive_file 200000\n"),
            ],
        );
        write(&pod.join("c"), &[("memory.max", "max\n"), ("memory.current", "800000\n")]);
        let found = groups(root.path(), "0::/kubepods/pod1/c\n");
        assert_eq!(found.len(), 2, "{found:?}");
        let left = |total, free| Some(MemoryLeft { total, free });
        assert_eq!((found[0].left(), found[1].left()), (None, left(1_000_000, 400_000)));
        write(&pod, &[("memory.high", "700000\n")]);
        assert_eq!(found[1].left(), left(700_000, 100_000));
    }

    #[test]
    fn version_1_and_paths_of_the_host() {
        let root = tempfile::tempdir().unwrap();
        let top = root.path().join("memory");
        write(
            &top,
            &[
                ("memory.limit_in_bytes", "5000\n"),
                ("memory.usage_in_bytes", "4000\n"),
                ("memory.stat", "cache 1\ntotal_active_file 500\ntotal_inactive_file 1000\n"),
            ],
        );
        let found = groups(root.path(), "5:cpu,cpuacct:/a\n4:memory:/docker/of/the/host\n0::/\n");
        assert_eq!(found, [MemoryGroup { dir: top.clone(), is_v2: false }]);
        assert_eq!(found[0].left(), Some(MemoryLeft { total: 5000, free: 2500 }));
        write(&top, &[("memory.limit_in_bytes", "9223372036854771712\n")]);
        assert_eq!(found[0].left(), None);
    }

    #[test]
    fn a_part_is_kept_for_the_node() {
        let left = MemoryLeft { total: 800 << 20, free: 80 << 20 };
        assert_eq!((left.available(0) >> 20, left.available(70 << 20) >> 20), (30, 10));
        assert_eq!(MemoryLeft { total: 1 << 40, free: 1 << 30 }.available(0), 512 << 20);
        assert_eq!(MemoryLeft { total: 1 << 20, free: 1 << 20 }.available(0), 0);
    }

    #[test]
    fn this_process_has_memory_left() {
        let free = FreeMemory::detect(1 << 20);
        // The test of the allocator uses up the reserve for a moment.
        let has_some = |_| {
            std::thread::sleep(std::time::Duration::from_millis(20));
            (1 << 20..1 << 50).contains(&free.available())
        };
        assert!((0..100).any(has_some), "{free:?}");
    }
}
