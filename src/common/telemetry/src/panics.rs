//! Panics are logged with their source location and counted. A panic hook belongs to the process, so this is the
//! only process-wide state of this crate. A node exports the count through a collector.

use std::cell::Cell;
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};

static PANICS: AtomicU64 = AtomicU64::new(0);
static INSTALLED: Once = Once::new();

thread_local! {
    static LAST_MESSAGE: Cell<Option<String>> = const { Cell::new(None) };
}

/// Installs the panic hook. Further calls have no effect. The default hook, which prints to standard error, runs
/// only when no log subscriber receives the event.
pub fn install_panic_hook() {
    INSTALLED.call_once(|| {
        let default = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANICS.fetch_add(1, Ordering::Relaxed);
            let _ = LAST_MESSAGE.try_with(|last| last.set(info.payload_as_str().map(str::to_owned)));
            if !tracing::enabled!(tracing::Level::ERROR) {
                return default(info);
            }
            let text = info.payload_as_str();
            let location = info.location().map(ToString::to_string).unwrap_or_default();
            let thread = std::thread::current();
            let thread = thread.name().unwrap_or("unnamed").to_owned();
            let backtrace = std::backtrace::Backtrace::capture();
            let shown = backtrace.status() == std::backtrace::BacktraceStatus::Captured;
            let backtrace = if shown { backtrace.to_string() } else { String::new() };
            tracing::error!(location, thread, backtrace, "panic: {}", text.unwrap_or("of unknown type"));
        }));
    });
}

/// Takes the message of the last panic of this thread. It is for what is dropped by a panic and cannot catch it.
pub fn take_panic_message() -> Option<String> {
    LAST_MESSAGE.try_with(Cell::take).ok().flatten()
}

/// Number of panics since the hook was installed.
pub fn panic_count() -> u64 {
    PANICS.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts() {
        install_panic_hook();
        install_panic_hook();
        let before = panic_count();
        assert!(std::panic::catch_unwind(|| panic!("expected by this test")).is_err());
        assert!(panic_count() > before);
    }
}
