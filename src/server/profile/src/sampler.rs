//! Records the stack of the running thread at each tick of the timer that counts the CPU time of the process.
//!
//! The signal handler takes no lock and no memory: it fills one of `SLOTS`, and drops the sample if that is still full.
//! It follows the callers only where it has interrupted the program itself, because a library may hold a lock that the
//! unwinder needs. Time in libraries and in the kernel is therefore counted without callers.
//!
//! `unsafe` is needed to install a signal handler, to read the interrupted address, and to unwind without a lock.

#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};
use std::ops::Range;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize};

use crate::ProfileError;

/// CPU time between two samples. 99 Hz does not keep step with work that runs at round intervals.
pub(crate) const PERIOD_NS: i64 = 10_101_000;
/// Most frames of a stack. The outer ones are left out.
const DEPTH: usize = 96;

const FREE: u8 = 0;
const WRITING: u8 = 1;
const FULL: u8 = 2;

struct Slot {
    state: AtomicU8,
    /// Name of the thread, filled with zeros.
    thread: [AtomicU8; 16],
    /// Filled with zeros.
    addresses: [AtomicU64; DEPTH],
}

/// Enough for 100 busy cores, if they are emptied ten times a second.
static SLOTS: [Slot; 1024] = [const {
    Slot {
        state: AtomicU8::new(FREE),
        thread: [const { AtomicU8::new(0) }; 16],
        addresses: [const { AtomicU64::new(0) }; DEPTH],
    }
}; 1024];
static NEXT: AtomicUsize = AtomicUsize::new(0);
static IS_RUNNING: AtomicBool = AtomicBool::new(false);
/// The addresses of the program's own code.
static OWN_START: AtomicU64 = AtomicU64::new(0);
static OWN_END: AtomicU64 = AtomicU64::new(0);

/// One sample.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stack {
    pub thread: String,
    /// The interrupted instruction, then an address inside each call that led to it.
    pub addresses: Vec<u64>,
}

/// The running timer. It stops when this is dropped.
pub(crate) struct Sampler(());

impl Sampler {
    /// `own_code` has the addresses of the program without its libraries.
    pub fn start(own_code: Range<u64>) -> Result<Self, ProfileError> {
        if IS_RUNNING.swap(true, Acquire) {
            return Err(ProfileError::Busy);
        }
        let sampler = Self(());
        OWN_START.store(own_code.start, Relaxed);
        OWN_END.store(own_code.end, Relaxed);
        // The first use of the unwinder prepares it, which a signal handler must not do.
        backtrace::trace(|_| true);
        // Samples of a profile that was given up.
        sampler.take();
        // SAFETY: zeros are a valid `sigaction`, the handler has the signature of `SA_SIGINFO`, and it stays installed,
        // because a late signal would otherwise end the process.
        checked(unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = on_signal as *const () as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
            libc::sigaction(libc::SIGPROF, &raw const action, std::ptr::null_mut())
        })?;
        set_timer(PERIOD_NS)?;
        Ok(sampler)
    }

    /// The samples since the last call.
    pub fn take(&self) -> Vec<Stack> {
        let empty = |slot: &Slot| {
            let name = Vec::from_iter(slot.thread.iter().map(|b| b.load(Relaxed)).take_while(|b| *b != 0));
            let addresses = slot.addresses.iter().map(|a| a.load(Relaxed)).take_while(|a| *a != 0).collect();
            slot.state.store(FREE, Release);
            Stack { thread: String::from_utf8_lossy(&name).into_owned(), addresses }
        };
        SLOTS.iter().filter(|slot| slot.state.load(Acquire) == FULL).map(empty).collect()
    }
}

impl Drop for Sampler {
    fn drop(&mut self) {
        let _ = set_timer(0);
        IS_RUNNING.store(false, Release);
    }
}

fn checked(result: c_int) -> std::io::Result<()> {
    if result == 0 { Ok(()) } else { Err(std::io::Error::last_os_error()) }
}

/// 0 stops the timer.
fn set_timer(period_ns: i64) -> std::io::Result<()> {
    let period = libc::timeval { tv_sec: 0, tv_usec: (period_ns / 1000) as _ };
    let timer = libc::itimerval { it_interval: period, it_value: period };
    // SAFETY: the first pointer is valid during the call, and the second may be null.
    checked(unsafe { libc::setitimer(libc::ITIMER_PROF, &raw const timer, std::ptr::null_mut()) })
}

#[cfg(target_arch = "x86_64")]
fn interrupted_address(context: &libc::ucontext_t) -> u64 {
    context.uc_mcontext.gregs[libc::REG_RIP as usize] as u64
}

#[cfg(target_arch = "aarch64")]
fn interrupted_address(context: &libc::ucontext_t) -> u64 {
    context.uc_mcontext.pc
}

/// On other processors a profile has only the names of the threads.
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn interrupted_address(_: &libc::ucontext_t) -> u64 {
    0
}

extern "C" fn on_signal(_: c_int, _: *mut libc::siginfo_t, context: *mut c_void) {
    let slot = &SLOTS[NEXT.fetch_add(1, Relaxed) % SLOTS.len()];
    if slot.state.compare_exchange(FREE, WRITING, Acquire, Relaxed).is_err() {
        return;
    }
    let (mut thread, mut addresses, mut depth) = ([0u8; 16], [0u64; DEPTH], 0);
    // SAFETY: the kernel passes a valid context. `PR_GET_NAME` writes at most 16 bytes. The unwinder of libgcc may run on
    // several threads at once, and the closure does not panic. `errno` is put back for the interrupted code.
    unsafe {
        let errno = *libc::__errno_location();
        let interrupted = interrupted_address(&*context.cast());
        libc::prctl(libc::PR_GET_NAME, thread.as_mut_ptr());
        addresses[0] = interrupted;
        if (OWN_START.load(Relaxed)..OWN_END.load(Relaxed)).contains(&interrupted) {
            backtrace::trace_unsynchronized(|frame| {
                let address = frame.ip() as u64;
                if depth > 0 {
                    // A return address is behind its call.
                    addresses[depth] = address.saturating_sub(1);
                }
                // The frames before the interrupted one are those of this handler.
                depth += usize::from(depth > 0 || address == interrupted);
                depth < DEPTH
            });
        }
        *libc::__errno_location() = errno;
    }
    slot.thread.iter().zip(thread).for_each(|(to, byte)| to.store(byte, Relaxed));
    slot.addresses.iter().zip(addresses).for_each(|(to, address)| to.store(address, Relaxed));
    slot.state.store(FULL, Release);
}
