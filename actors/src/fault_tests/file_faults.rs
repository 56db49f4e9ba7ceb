//! Makes file operations below one directory fail, whichever code does them.
//!
//! The test program defines the functions of the C library that `std::fs` calls, so the linker prefers these. Each counts
//! the call, and then fails or calls the real one. Calls for other paths, as those of other tests, are not affected.

// Failpoints would reach only the places that somebody has thought of. All arguments are passed on unchanged.
#![allow(unsafe_code)]

use std::ffi::{CStr, OsStr, c_char, c_int, c_uint, c_void};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;

const EIO: c_int = 5;
const ENOSPC: c_int = 28;
const O_CREAT: c_int = 0o100;
const RTLD_NEXT: *mut c_void = -1isize as *mut c_void;

unsafe extern "C" {
    fn dlsym(handle: *mut c_void, name: *const c_char) -> *mut c_void;
    fn __errno_location() -> *mut c_int;
}

/// What goes wrong with the n-th operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileFault {
    /// It alone fails with an I/O error.
    Once,
    /// The disk is full from then on. Only operations that need space count.
    Full,
}

struct DirectoryFault {
    dir: PathBuf,
    fault: Option<(FileFault, u64)>,
    counted: u64,
}

static WATCHED: Mutex<Vec<DirectoryFault>> = Mutex::new(Vec::new());

/// A directory whose files are not synced, which saves time, and whose operations can fail.
pub struct FaultyDir(tempfile::TempDir);

impl FaultyDir {
    pub fn new() -> Self {
        let dir = tempfile::tempdir_in(std::env::temp_dir().canonicalize().unwrap()).unwrap();
        WATCHED.lock().push(DirectoryFault { dir: dir.path().to_owned(), fault: None, counted: 0 });
        Self(dir)
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Sets the fault and the number of its operation, from 1. Returns how many have counted for the last fault.
    pub fn set(&self, fault: Option<(FileFault, u64)>) -> u64 {
        let mut all = WATCHED.lock();
        let watched = all.iter_mut().find(|w| w.dir == self.path()).unwrap();
        watched.fault = fault;
        std::mem::take(&mut watched.counted)
    }
}

impl Drop for FaultyDir {
    fn drop(&mut self) {
        WATCHED.lock().retain(|w| w.dir != self.path());
    }
}

/// The error for an operation, 0 for none; `None` outside of the watched directories.
fn verdict(path: impl FnOnce() -> Option<PathBuf>, needs_space: bool) -> Option<c_int> {
    if WATCHED.lock().is_empty() {
        return None;
    }
    let path = path()?;
    let mut all = WATCHED.lock();
    let watched = all.iter_mut().find(|w| path.starts_with(&w.dir))?;
    let Some((fault, n)) = watched.fault.filter(|(fault, _)| needs_space || *fault == FileFault::Once) else {
        return Some(0);
    };
    watched.counted += 1;
    Some(match fault {
        FileFault::Once if watched.counted == n => EIO,
        FileFault::Full if watched.counted >= n => ENOSPC,
        _ => 0,
    })
}

fn of_fd(fd: c_int) -> Option<PathBuf> {
    std::fs::read_link(format!("/proc/self/fd/{fd}")).ok()
}

fn of_text(path: *const c_char) -> Option<PathBuf> {
    // SAFETY: the caller of the C function passes a C string or null.
    (!path.is_null()).then(|| OsStr::from_bytes(unsafe { CStr::from_ptr(path) }.to_bytes()).into())
}

macro_rules! replace {
    ($($name:ident($($arg:ident: $ty:ty),*) -> $out:ty: $path:expr, $needs_space:expr, $failed:expr;)*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($arg: $ty),*) -> $out {
            static REAL: AtomicUsize = AtomicUsize::new(0);
            let verdict = verdict(|| $path, $needs_space);
            // SAFETY: `errno` is this thread's, and the real function has this signature.
            unsafe {
                match verdict {
                    Some(0) if stringify!($name).ends_with("sync") => return 0,
                    None | Some(0) => {}
                    Some(error) => {
                        *__errno_location() = error;
                        return $failed;
                    }
                }
                if REAL.load(Relaxed) == 0 {
                    REAL.store(dlsym(RTLD_NEXT, concat!(stringify!($name), "\0").as_ptr().cast()) as usize, Relaxed);
                }
                std::mem::transmute::<usize, unsafe extern "C" fn($($ty),*) -> $out>(REAL.load(Relaxed))($($arg),*)
            }
        }
    )*};
}

type Text = *const c_char;
type Buffer = *mut c_void;

replace! {
    open64(path: Text, flags: c_int, mode: c_uint) -> c_int: of_text(path), flags & O_CREAT != 0, -1;
    opendir(path: Text) -> usize: of_text(path), false, 0;
    statx(at: c_int, path: Text, flags: c_int, mask: c_uint, out: Buffer) -> c_int: of_text(path), false, -1;
    mkdir(path: Text, mode: c_uint) -> c_int: of_text(path), true, -1;
    rename(from: Text, to: Text) -> c_int: of_text(to), false, -1;
    linkat(at: c_int, from: Text, to_at: c_int, to: Text, flags: c_int) -> c_int: of_text(to), true, -1;
    unlink(path: Text) -> c_int: of_text(path), false, -1;
    unlinkat(at: c_int, path: Text, flags: c_int) -> c_int: of_fd(at), false, -1;
    read(fd: c_int, out: Buffer, bytes: usize) -> isize: of_fd(fd), false, -1;
    pread64(fd: c_int, out: Buffer, bytes: usize, offset: i64) -> isize: of_fd(fd), false, -1;
    write(fd: c_int, data: *const c_void, bytes: usize) -> isize: of_fd(fd), true, -1;
    pwrite64(fd: c_int, data: *const c_void, bytes: usize, offset: i64) -> isize: of_fd(fd), true, -1;
    ftruncate64(fd: c_int, bytes: i64) -> c_int: of_fd(fd), false, -1;
    fsync(fd: c_int) -> c_int: of_fd(fd), false, -1;
    fdatasync(fd: c_int) -> c_int: of_fd(fd), false, -1;
}

#[test]
fn each_step_of_writing_and_reading_a_file_can_fail() {
    let dir = FaultyDir::new();
    let work = || {
        koios_model::atomic_file::write(&dir.path().join("file"), b"text")?;
        std::fs::metadata(dir.path().join("file"))?;
        std::fs::read(dir.path().join("file"))
    };
    let error_at = |fault, n| {
        dir.set(Some((fault, n)));
        work().err().and_then(|e: std::io::Error| e.raw_os_error())
    };
    // Create, write, sync, rename, open and sync the directory, stat, open, read.
    assert!((1..=9).all(|n| error_at(FileFault::Once, n) == Some(EIO)));
    assert_eq!([1, 2, 3].map(|n| error_at(FileFault::Full, n)), [Some(ENOSPC), Some(ENOSPC), None]);
}
