//! The checks of this machine: ports, the disk of the storage directory, and the limits of the process.

use std::fs::{File, TryLockError};
use std::io::{ErrorKind, Write as _};
use std::net::SocketAddr;
use std::path::Path;

use koios_cluster::gossip::dual_stack;
use koios_model::SystemClock;
use koios_runtime::free_memory::FreeMemory;
use koios_store::disk_room::FileSystemRoom;
use rustix::fs::Access;
use rustix::process::{Resource, getrlimit};

use super::NodeSetup;
use super::finding::{Finding, Level, or_ok};

const CLUSTER_FLAG: &str = "--cluster.listen-address";
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// A write is confirmed after a sync, so a slower one delays every sender.
const SYNC_MS_MAX: u64 = 100;
/// With fewer open files a node allows only 128 HTTP connections; with the second number, 1,024.
const FILES_MIN: u64 = 1024;
const FILES_ADVISED: u64 = 8192;

/// Numbers of file systems (statfs(2)), with what speaks against each.
const UNFIT_FILE_SYSTEMS: &[(u32, &str)] = &[
    (0x0102_1994, "in memory (tmpfs), so a restart of the machine loses it"),
    (0x794c_7630, "in the layer of a container (overlayfs), so it is lost with the container"),
    (0x6969, "on NFS, where locks and syncs are not reliable"),
    (0xff53_4d42, "on SMB, where locks and syncs are not reliable"),
    (0xfe53_4d42, "on SMB, where locks and syncs are not reliable"),
];

fn size(bytes: u64) -> String {
    if bytes >= GIB {
        format!("{:.1} GiB", bytes as f64 / GIB as f64)
    } else {
        format!("{} MiB", bytes / MIB)
    }
}

fn is_locked(storage: &Path) -> bool {
    File::open(storage.join("lock"))
        .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Whether a process has both the storage directory and the HTTP port of this node.
pub(super) fn is_running(setup: &NodeSetup) -> bool {
    let is_taken =
        |address: &SocketAddr| dual_stack::listen(*address).is_err_and(|e| e.kind() == ErrorKind::AddrInUse);
    is_locked(&setup.storage) && setup.web.iter().all(is_taken)
}

/// Opens all ports together, as the node will, so that two flags with one port are found too.
pub(super) fn ports(setup: &NodeSetup) -> Vec<Finding> {
    let web = setup.web.iter().map(|address| ("--web.listen-address", *address));
    let others = [("--grpc.listen-address", setup.grpc), (CLUSTER_FLAG, setup.cluster)];
    let tcp = web.chain(others).chain(setup.remote_write.map(|address| ("--remote-write.address", address)));
    let opened = Vec::from_iter(tcp.map(|(flag, address)| (flag, address, dual_stack::listen(address))));
    let udp = dual_stack::bind(setup.cluster);
    let errors = opened.iter().map(|(flag, address, result)| (*flag, *address, "TCP", result.as_ref().err()));
    let problem = |(flag, address, protocol, error): (&str, SocketAddr, &str, Option<&std::io::Error>)| {
        let port = address.port();
        let fix = match error?.kind() {
            ErrorKind::AddrInUse => format!(
                "stop the process that `ss -tulpn sport = {port}` names, or give {flag} a port of its own. To check a node that runs, use koios doctor --url"
            ),
            ErrorKind::PermissionDenied => format!("give {flag} a port from 1024 on"),
            _ => format!("give {flag} an address of this machine"),
        };
        Some(Finding::failure("ports", format!("cannot listen on {address} for {protocol}: {}", error?), fix))
    };
    let problems = errors
        .chain([(CLUSTER_FLAG, setup.cluster, "UDP", udp.as_ref().err())])
        .filter_map(problem)
        .collect();
    let all = Vec::from_iter(opened.iter().map(|(_, address, _)| address.to_string()));
    or_ok(problems, "ports", format!("{} are free", all.join(", ")))
}

/// What a storage directory says of other processes and of the clock.
pub(super) fn earlier_starts(storage: &Path) -> Vec<Finding> {
    let mut problems = Vec::new();
    if is_locked(storage) {
        let message = format!("{} is in use by another Koios process", storage.display());
        problems.push(Finding::failure("disk", message, "stop it, or set another --storage.path"));
    }
    // The generation is the time of the latest start, nanoseconds.
    let generation = std::fs::read_to_string(storage.join("cluster/generation")).unwrap_or_default();
    let behind_s =
        (generation.trim().parse::<i64>().unwrap_or(0) / 1_000_000 - SystemClock::shared().now_ms()) / 1000;
    if behind_s > 5 {
        let message = format!("the clock is {behind_s} s behind an earlier start of this node");
        problems.push(Finding::warning(
            "clock",
            message,
            "compare `date` with another machine, and synchronize the clock with NTP",
        ));
    }
    problems
}

/// The directory itself, or the one in which it would be created.
fn nearest_existing(path: &Path) -> &Path {
    path.ancestors().find(|dir| dir.symlink_metadata().is_ok()).unwrap_or(Path::new("."))
}

/// The shortest of three syncs of a file without a name, milliseconds.
pub(super) fn time_sync(path: &Path) -> std::io::Result<u64> {
    let (clock, mut file) = (SystemClock::shared(), tempfile::tempfile_in(nearest_existing(path))?);
    let mut shortest = u64::MAX;
    for _ in 0..3 {
        let start_ns = clock.mono_ns();
        file.write_all(&[1; 4096]).and_then(|()| file.sync_data())?;
        shortest = shortest.min((clock.mono_ns() - start_ns) / 1_000_000);
    }
    Ok(shortest)
}

pub(super) fn disk(storage: &Path) -> Vec<Finding> {
    let (dir, mut problems) = (storage.display(), Vec::new());
    let make_room = "make room, lower the retention, or give --storage.path a larger disk";
    let own_it = "give --storage.path a directory that this user can write to, or run koios doctor as the user of the node";
    let sync_ms = match time_sync(storage) {
        Ok(ms) => ms,
        Err(e) => {
            let is_full = matches!(e.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
            return vec![Finding::failure(
                "disk",
                format!("cannot write to {dir}: {e}"),
                if is_full { make_room } else { own_it },
            )];
        }
    };
    // A start as root leaves such directories.
    let is_foreign =
        |path: &std::path::PathBuf| path.exists() && rustix::fs::access(path, Access::WRITE_OK).is_err();
    if let Some(path) =
        ["lock", "cluster", "head", "bucket"].map(|name| storage.join(name)).into_iter().find(is_foreign)
    {
        let fix = format!("give {dir} and all in it to the user of the node, with chown -R");
        problems.push(Finding::failure("disk", format!("cannot write to {}", path.display()), fix));
    }
    let room = FileSystemRoom::of(storage).ok();
    let free = room.map_or("an unknown amount".to_owned(), |room| size(room.free_bytes));
    if let Some(room) = room.filter(|room| room.is_short() || room.free_bytes < GIB) {
        let level = if room.free_bytes < 64 * MIB { Level::Failure } else { Level::Warning };
        problems.push(Finding::new(
            level,
            "disk",
            format!("the disk of {dir} has only {free} free"),
            make_room,
        ));
    }
    let kind = rustix::fs::statfs(nearest_existing(storage)).map_or(0, |stat| stat.f_type as u32);
    if let Some((_, why)) = UNFIT_FILE_SYSTEMS.iter().find(|(number, _)| *number == kind) {
        problems.push(Finding::warning(
            "disk",
            format!("{dir} is {why}"),
            "give --storage.path a local disk or a volume",
        ));
    }
    if sync_ms > SYNC_MS_MAX {
        let fix = "use a faster disk, or set koios.storage.wal_sync to interval";
        problems.push(Finding::warning("disk", format!("a sync in {dir} takes {sync_ms} ms"), fix));
    }
    or_ok(problems, "disk", format!("{dir} has {free} free, and a sync takes {sync_ms} ms"))
}

pub(super) fn limits() -> Vec<Finding> {
    let mut problems = Vec::new();
    // The program has raised the soft limit to the hard one.
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    if files < FILES_ADVISED {
        let level = if files < FILES_MIN { Level::Failure } else { Level::Warning };
        let fix =
            "raise the hard limit to 65536, with `ulimit -n` or with LimitNOFILE= in the unit of systemd";
        problems.push(Finding::new(level, "limits", format!("the process may open only {files} files"), fix));
    }
    let memory = FreeMemory::detect(0).available();
    if memory < 256 * MIB {
        let level = if memory < 32 * MIB { Level::Failure } else { Level::Warning };
        let fix = "add memory, or raise the limit of the container, of the unit or of `ulimit`";
        problems.push(Finding::new(
            level,
            "limits",
            format!("only {} of memory are left for requests", size(memory)),
            fix,
        ));
    }
    // The index of a block may have 64 GiB.
    if let Some(bytes) = getrlimit(Resource::Fsize).current.filter(|bytes| *bytes < 64 * GIB) {
        let level = if bytes < GIB { Level::Failure } else { Level::Warning };
        let fix = "remove the limit, with `ulimit -f unlimited` or LimitFSIZE=infinity";
        problems.push(Finding::new(level, "limits", format!("a file may have only {}", size(bytes)), fix));
    }
    or_ok(problems, "limits", format!("{files} open files, {} of memory available", size(memory)))
}
