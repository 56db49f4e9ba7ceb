//! Waiting for conditions.

use std::future::Future;
use std::time::{Duration, Instant};

const PAUSE: Duration = Duration::from_millis(50);

/// Repeats `ask` until it returns `Ok`, for at most `timeout`. Panics with the last error.
pub async fn until<T, F: Future<Output = Result<T, String>>>(
    what: &str,
    timeout: Duration,
    mut ask: impl FnMut() -> F,
) -> T {
    match within(timeout, &mut ask).await {
        Ok(value) => value,
        Err(why) => panic!("not within {timeout:?}: {what}; last: {why}"),
    }
}

/// As `until`, but returns the last error.
///
/// # Errors
/// The last error, when the time is up.
pub async fn within<T, F: Future<Output = Result<T, String>>>(
    timeout: Duration,
    mut ask: impl FnMut() -> F,
) -> Result<T, String> {
    let start = Instant::now();
    loop {
        match ask().await {
            Ok(value) => return Ok(value),
            Err(why) if start.elapsed() > timeout => return Err(why),
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// Waits until `read` returns `want`, with a limit that allows for a loaded machine.
pub async fn until_equal<T: PartialEq<W> + std::fmt::Debug, W: std::fmt::Debug>(
    want: W,
    read: impl AsyncFn() -> Result<T, String>,
) {
    let check =
        || async { read().await.and_then(|got| if got == want { Ok(()) } else { Err(format!("{got:?}")) }) };
    until(&format!("{want:?}"), Duration::from_secs(120), check).await;
}
