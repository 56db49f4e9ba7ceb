//! Provides a large enough stack for the recursion over deeply nested queries.
//!
//! Callers may run on threads with small stacks. A query that is nested deeper than usual gets its own thread with
//! a sufficient stack. That costs some microseconds and avoids a stack overflow.

use koios_model::cooperative::{current_cpu_permit, with_cpu_permit};

/// Nesting levels for which any stack is sufficient.
const PLAIN_LEVELS: usize = 40;
/// Stack size for each further level, bytes.
const BYTES_PER_LEVEL: usize = 48 << 10;

/// Runs `f`, which recurses about `levels` deep.
///
/// # Errors
/// The error of the operating system when no thread could be started.
pub(crate) fn with_stack_for<T: Send>(levels: usize, f: impl FnOnce() -> T + Send) -> Result<T, String> {
    if levels <= PLAIN_LEVELS {
        return Ok(f());
    }
    let permit = current_cpu_permit();
    let f = move || with_cpu_permit(permit, f);
    std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().name("promql-deep".to_owned());
        match builder.stack_size(BYTES_PER_LEVEL * levels).spawn_scoped(scope, f) {
            Err(e) => Err(format!("no thread for a deeply nested query: {e}")),
            Ok(handle) => handle.join().map_or_else(|panic| std::panic::resume_unwind(panic), Ok),
        }
    })
}
