//! The memory allocator of the process: that of the system, with two additions.
//!
//! - What was freed goes back to the system within seconds. glibc keeps it otherwise, because a little that
//!   is still in use follows it, and because each thread may have a heap of its own.
//! - A reserve of address space. When the system refuses memory, the reserve is released and the allocation
//!   is tried again. Requests are then refused until the reserve is back, so the process does not end
//!   because of them. This helps with resource limits and without overcommitment. When a control group has no
//!   memory left, the kernel ends the process without refusing any.
//!
//! `unsafe` is needed because an allocator is an unsafe trait, and to call the C library.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering};
use std::time::Duration;

use crate::Tasks;

/// Size of a piece of the reserve, bytes. It is never touched, so it takes no memory.
const PIECE: usize = 4 << 20;
/// Pieces of the whole reserve, and those that are enough to take requests again. Heaps keep the address space that they
/// have once taken, so the whole may never fit again.
const PIECES: usize = 8;
const PIECES_MIN: usize = 3;
/// Larger allocations are returned to the system as soon as they are freed, bytes. The HTTP client replaces its
/// read buffer of up to 408 KiB for many responses, and would get fresh pages each time.
#[cfg(target_env = "gnu")]
const MAPPED_MIN: i32 = 512 << 10;
/// Free memory that the end of a heap may have before it is returned at once, bytes. The scrapes that are written
/// together free several megabytes, which the next ones need again.
const KEPT_MAX: i32 = 8 << 20;
/// The same from a `trim` until the next look. `malloc_trim` shortens only the first heap; the others shrink in `free`.
/// Most heaps have little in use, and each keeps this much more.
const KEPT_AFTER_TRIM: i32 = 128 << 10;
/// How often an allocation that the system refuses is tried again, and the pause before.
const RETRIES: u32 = 100;
const PAUSE: Duration = Duration::from_millis(20);
/// Time between two looks at the memory of the process.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The pieces are mapped directly. From `malloc` they could be part of one heap, and of no use to the others when freed.
static RESERVED: [AtomicPtr<libc::c_void>; PIECES] = [const { AtomicPtr::new(std::ptr::null_mut()) }; PIECES];
/// The reserve was needed and is not restored yet.
static SHORT: AtomicBool = AtomicBool::new(false);
/// Memory is short, so free memory should go back to the system at once.
static WANTED: AtomicBool = AtomicBool::new(false);

/// The allocator of the system, which falls back on the reserve when memory is refused.
pub struct ReserveAllocator;

// SAFETY: every call goes to the allocator of the system with the same arguments. A second call follows only
// after a null pointer, which leaves all memory unchanged.
unsafe impl GlobalAlloc for ReserveAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the contract of `alloc`.
        let new = unsafe { System.alloc(layout) };
        // SAFETY: as above.
        if new.is_null() { retry(|| unsafe { System.alloc(layout) }) } else { new }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the contract of `alloc_zeroed`.
        let new = unsafe { System.alloc_zeroed(layout) };
        // SAFETY: as above.
        if new.is_null() { retry(|| unsafe { System.alloc_zeroed(layout) }) } else { new }
    }

    #[inline]
    unsafe fn realloc(&self, old: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller keeps the contract of `realloc`.
        let new = unsafe { System.realloc(old, layout, size) };
        // SAFETY: as above; after a null pointer `old` is still valid.
        if new.is_null() { retry(|| unsafe { System.realloc(old, layout, size) }) } else { new }
    }

    #[inline]
    unsafe fn dealloc(&self, old: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps the contract of `dealloc`.
        unsafe { System.dealloc(old, layout) }
    }
}

/// Releases the reserve and tries again until other threads have freed enough, or the time is up.
#[cold]
fn retry(allocate: impl Fn() -> *mut u8) -> *mut u8 {
    for _ in 0..RETRIES {
        SHORT.store(true, Ordering::Relaxed);
        let pieces = RESERVED.iter().map(|piece| piece.swap(std::ptr::null_mut(), Ordering::AcqRel));
        for piece in pieces.filter(|piece| !piece.is_null()) {
            // SAFETY: the pointer came from `mmap` with this size, and only one thread can have taken it.
            unsafe { libc::munmap(piece, PIECE) };
        }
        let new = allocate();
        if !new.is_null() {
            return new;
        }
        std::thread::sleep(PAUSE);
    }
    std::ptr::null_mut()
}

/// Whether the system refused memory lately.
pub(crate) fn is_short() -> bool {
    SHORT.load(Ordering::Relaxed)
}

/// Has the free memory of the process returned to the system soon.
pub fn return_free_memory() {
    WANTED.store(true, Ordering::Relaxed);
}

/// Configures the allocator of the system and creates the reserve.
pub fn prepare() {
    configure();
    restore_reserve();
}

/// Starts the loop that returns free memory to the system and restores the reserve. It has a thread of its own, because
/// it waits for the locks of the heaps, and must run while other threads wait for memory.
pub fn start_trimming(tasks: &Tasks) {
    let run = |()| async {
        let (mut schedule, mut load) = (TrimSchedule::default(), RecentLoad::default());
        let mut has_trimmed = true;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if has_trimmed {
                keep_at_most(KEPT_MAX);
            }
            restore_reserve();
            let used = crate::free_memory::used_bytes();
            let has_finished = load.has_ended(cpu_time());
            has_trimmed = schedule.is_due(used, WANTED.swap(false, Ordering::Relaxed) || has_finished);
            if has_trimmed {
                keep_at_most(KEPT_AFTER_TRIM);
                trim();
                schedule.record(used, crate::free_memory::used_bytes());
            }
        }
    };
    if let Err(e) = tasks.supervise_on_thread("memory", (), run) {
        tracing::warn!(err = %e, "free memory is not returned to the system");
    }
}

fn restore_reserve() {
    for piece in RESERVED.iter().filter(|piece| piece.load(Ordering::Acquire).is_null()) {
        // Only writable memory counts against the limit of the data size.
        let (rights, kind) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
        // SAFETY: the system chooses the address, so no other mapping is replaced.
        let mapped = unsafe { libc::mmap(std::ptr::null_mut(), PIECE, rights, kind, -1, 0) };
        if mapped == libc::MAP_FAILED {
            break;
        }
        piece.store(mapped, Ordering::Release);
    }
    if reserved_pieces() >= PIECES_MIN {
        SHORT.store(false, Ordering::Relaxed);
    }
}

fn reserved_pieces() -> usize {
    RESERVED.iter().filter(|piece| !piece.load(Ordering::Acquire).is_null()).count()
}

/// The most heaps for a process with so many cores and bytes of memory. A thread that shares the heap of a shard gets the gaps
/// between its chunks, which are not in the processor's cache. But each heap keeps some free memory, and 64 MiB of address space.
#[cfg(any(target_env = "gnu", test))]
fn heaps_max(cores: u64, memory: u64) -> u64 {
    (memory / (256 << 20)).clamp((2 * cores).max(4), 16 * cores)
}

#[cfg(target_env = "gnu")]
fn configure() {
    use rustix::process::{Resource, getrlimit};

    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    // These limits count all that a heap has ever had.
    let is_limited =
        [Resource::Data, Resource::As].into_iter().any(|limit| getrlimit(limit).current.is_some());
    let memory = crate::free_memory::FreeMemory::detect(0).limit().filter(|_| !is_limited);
    let heaps = i32::try_from(heaps_max(cores as u64, memory.unwrap_or(0))).unwrap_or(i32::MAX);
    // SAFETY: `mallopt` takes numbers and rejects invalid ones.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, heaps);
        // Small blocks are joined when they are freed, not later when they have left the cache.
        libc::mallopt(libc::M_MXFAST, 0);
        libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_MIN);
    }
    keep_at_most(KEPT_MAX);
}

#[cfg(target_env = "gnu")]
fn keep_at_most(bytes: i32) {
    // SAFETY: `mallopt` takes numbers. Other threads only compare with this one, and either value is valid.
    unsafe { libc::mallopt(libc::M_TRIM_THRESHOLD, bytes) };
}

/// Returns free memory to the system now. It waits for the locks of the heaps.
#[cfg(target_env = "gnu")]
pub fn trim() {
    // SAFETY: `malloc_trim` has no preconditions.
    unsafe { libc::malloc_trim(0) };
}

/// Other C libraries return free memory by themselves or not at all.
#[cfg(not(target_env = "gnu"))]
fn configure() {}

#[cfg(not(target_env = "gnu"))]
fn keep_at_most(_: i32) {}

#[cfg(not(target_env = "gnu"))]
pub fn trim() {}

/// Processor time of the process.
fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is valid for writing during the call.
    unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Notices the end of long work, such as a query that was stopped. Much may be free then, and few wait for a heap.
#[derive(Default)]
struct RecentLoad {
    /// Processor time at the last look, and at the last one that found the process idle.
    last: Duration,
    last_idle: Duration,
}

impl RecentLoad {
    /// Called once for each look.
    fn has_ended(&mut self, cpu_time: Duration) -> bool {
        let is_idle = std::mem::replace(&mut self.last, cpu_time) + CHECK_INTERVAL / 4 > cpu_time;
        is_idle && std::mem::replace(&mut self.last_idle, cpu_time) + Duration::from_secs(1) < cpu_time
    }
}

/// Decides when to return free memory. That takes a lock of each heap, so it is done less and less often
/// while it gains nothing.
#[derive(Debug, Default)]
struct TrimSchedule {
    /// Looks since the last time, and those until the next one.
    waited: u32,
    pause: u32,
    /// Memory of the process after the last time, bytes.
    left: u64,
}

/// Fewest and most looks between two times: 2 and 64 seconds.
const PAUSES: std::ops::RangeInclusive<u32> = 8..=256;
/// A change of the memory below this is ignored, bytes.
const NOTABLE: u64 = 4 << 20;

impl TrimSchedule {
    fn is_due(&mut self, used: u64, is_wanted: bool) -> bool {
        self.waited += 1;
        if used > self.left + self.left / 8 + NOTABLE {
            // What grows may soon be free again.
            self.pause = *PAUSES.start();
        }
        is_wanted || self.waited >= self.pause
    }

    fn record(&mut self, before: u64, after: u64) {
        let gained = before.saturating_sub(after) > NOTABLE.max(before / 50);
        let next = if gained { 0 } else { self.pause * 2 };
        *self = Self { waited: 0, pause: next.clamp(*PAUSES.start(), *PAUSES.end()), left: after };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocates_like_the_system_and_with_its_reserve() {
        let layout = Layout::from_size_align(1 << 20, 64).unwrap();
        // SAFETY: each pointer is used with the layout that it was allocated with, and within its size.
        unsafe {
            let a = ReserveAllocator.alloc_zeroed(layout);
            assert!(!a.is_null() && a.add(layout.size() - 1).read() == 0);
            a.write(7);
            let a = ReserveAllocator.realloc(a, layout, 2 << 20);
            assert_eq!(a.read(), 7);
            ReserveAllocator.dealloc(a, Layout::from_size_align(2 << 20, 64).unwrap());
        }
        restore_reserve();
        assert!(reserved_pieces() == PIECES && !is_short());
        let refusals = std::cell::Cell::new(2);
        let granted = retry(|| match refusals.get() {
            0 => std::ptr::dangling_mut(),
            n => {
                refusals.set(n - 1);
                std::ptr::null_mut()
            }
        });
        assert!(!granted.is_null() && is_short() && reserved_pieces() == 0);
        restore_reserve();
        assert!(!is_short());
    }

    #[test]
    fn only_a_process_with_much_memory_gets_many_heaps() {
        assert_eq!([0, 1, 2, 8, 1000].map(|gib| heaps_max(2, gib << 30)), [4, 4, 8, 32, 32]);
        assert_eq!([1, 64].map(|cores| heaps_max(cores, 0)), [4, 128]);
    }

    #[test]
    fn the_end_of_long_work_is_noticed_once() {
        let mut load = RecentLoad::default();
        let looks = [5, 200, 205, 700, 1200, 1700, 1800, 1805, 1810].into_iter();
        assert_eq!(Vec::from_iter(looks.filter(|ms| load.has_ended(Duration::from_millis(*ms)))), [1805]);
        assert!(cpu_time() > Duration::ZERO);
    }

    #[test]
    fn free_memory_is_returned_when_there_may_be_some() {
        let mut schedule = TrimSchedule::default();
        let mut times = Vec::new();
        for look in 0..1000u32 {
            // Grows for a while, and then has much to give back.
            let used = if (400..440).contains(&look) { 300 << 20 } else { 100 << 20 };
            if schedule.is_due(used, look == 900) {
                schedule.record(used, if look < 440 { used } else { 100 << 20 });
                times.push(look);
            }
        }
        let pauses: Vec<u32> = times.windows(2).map(|w| w[1] - w[0]).collect();
        assert_eq!(pauses[..4], [16, 32, 64, 128], "{times:?}");
        assert!(times.iter().any(|t| (400..410).contains(t)), "as soon as it grows: {times:?}");
        assert!(times.contains(&900) && times.len() < 30, "{times:?}");
    }
}
