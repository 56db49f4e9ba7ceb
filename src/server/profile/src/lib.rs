//! Profiles of this process in the format of pprof.
//!
//! `sampler` records the stack of the running thread 99 times in each second of CPU time, and `pprof` gives the addresses
//! their names and encodes them. Nothing runs between two profiles. Limits: one CPU profile at a time, with at most
//! `STACKS_MAX` different stacks.

mod pprof;
mod sampler;

use std::collections::BTreeMap;
use std::time::Duration;

use koios_model::Clock;

use pprof::{Mapping, ProfileBuilder};
use sampler::{PERIOD_NS, Sampler, Stack};

/// Further stacks are counted without their callers.
const STACKS_MAX: usize = 50_000;
const COLLECT_INTERVAL: Duration = Duration::from_millis(100);

/// Why there is no profile.
#[derive(Debug, thiserror::Error)]
pub enum ProfileError {
    /// The process has one timer for profiles.
    #[error("another CPU profile of this node is running. Try again when it has ended")]
    Busy,
    /// The operating system refused a step.
    #[error("cannot make a profile: {0}")]
    System(#[from] std::io::Error),
}

/// Where the process spends its CPU time during the next `length`. Dropping the future ends the recording.
///
/// # Errors
/// See `ProfileError`.
pub async fn cpu(length: Duration, clock: &dyn Clock) -> Result<Vec<u8>, ProfileError> {
    let mappings = Mapping::of_process()?;
    let own = mappings.first().map_or(0..0, |program| program.memory_start..program.memory_limit);
    let (start_ms, start_ns) = (clock.now_ms(), clock.mono_ns());
    let elapsed = || Duration::from_nanos(clock.mono_ns() - start_ns);
    let (sampler, mut counts) = (Sampler::start(own)?, BTreeMap::<Stack, i64>::new());
    while elapsed() < length {
        tokio::time::sleep(COLLECT_INTERVAL).await;
        for mut stack in sampler.take() {
            if counts.len() >= STACKS_MAX && !counts.contains_key(&stack) {
                stack.addresses.truncate(1);
            }
            *counts.entry(stack).or_default() += 1;
        }
    }
    drop(sampler);
    let mut profile = ProfileBuilder::new(&[("samples", "count"), ("cpu", "nanoseconds")], start_ms);
    profile.set_sampling(PERIOD_NS, elapsed().as_nanos() as i64, mappings);
    let encode = move || {
        for (stack, count) in counts {
            profile.add_stack(&stack.addresses, &stack.thread, vec![count, count * PERIOD_NS]);
        }
        // The symbols of the program take many megabytes.
        backtrace::clear_symbol_cache();
        profile.finish()
    };
    Ok(tokio::task::spawn_blocking(encode).await.map_err(std::io::Error::other)??)
}

/// The threads of the process, counted by name.
///
/// # Errors
/// `/proc` cannot be read.
pub fn threads(clock: &dyn Clock) -> Result<Vec<u8>, ProfileError> {
    let mut counts = BTreeMap::<String, i64>::new();
    for task in std::fs::read_dir("/proc/self/task")?.flatten() {
        // The thread may have ended since the listing.
        if let Ok(name) = std::fs::read_to_string(task.path().join("comm")) {
            *counts.entry(name.trim().to_owned()).or_default() += 1;
        }
    }
    let mut profile = ProfileBuilder::new(&[("threads", "count")], clock.now_ms());
    counts.into_iter().for_each(|(name, count)| profile.add_name(&name, vec![count]));
    Ok(profile.finish()?)
}

/// A profile whose only entry is the text `why`, so that every view of pprof shows it.
///
/// # Errors
/// It cannot be compressed.
pub fn refusal(why: &str, clock: &dyn Clock) -> Result<Vec<u8>, ProfileError> {
    let mut profile = ProfileBuilder::new(&[("samples", "count")], clock.now_ms());
    profile.add_comment(why);
    profile.add_name(why, vec![1]);
    Ok(profile.finish()?)
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;
    use std::sync::atomic::{AtomicBool, Ordering};

    use koios_model::SystemClock;
    use prost::Message;

    use super::*;

    static STOP: AtomicBool = AtomicBool::new(false);

    #[inline(never)]
    fn callee() -> Vec<u64> {
        // The allocation brings some samples into the C library.
        vec![(0..black_box(2000)).fold(0, |sum: u64, n| black_box(sum.wrapping_add(n)))]
    }

    #[inline(never)]
    fn caller() {
        while !STOP.load(Ordering::Relaxed) {
            black_box(callee());
        }
    }

    /// The names of the functions of each sample, the innermost first.
    fn stacks(compressed: &[u8]) -> Vec<String> {
        let mut bytes = Vec::new();
        std::io::copy(&mut flate2::read::GzDecoder::new(compressed), &mut bytes).unwrap();
        let profile = pprof::Profile::decode(&bytes[..]).unwrap();
        let names = |sample: &pprof::Sample| {
            let lines = sample.location_id.iter().flat_map(|id| &profile.location[*id as usize - 1].line);
            let functions = lines.map(|line| &profile.function[line.function_id as usize - 1]);
            Vec::from_iter(functions.map(|function| &*profile.string_table[function.name as usize])).join(" ")
        };
        profile.sample.iter().map(names).collect()
    }

    #[tokio::test]
    async fn a_busy_function_is_found_with_its_caller() {
        let (clock, length) = (SystemClock::shared(), Duration::from_millis(200));
        let busy = std::thread::Builder::new().name("busy".into()).spawn(caller).unwrap();
        let (first, second) = tokio::join!(cpu(length, &*clock), cpu(length, &*clock));
        assert!(first.is_ok() && matches!(second, Err(ProfileError::Busy)));
        assert!(tokio::time::timeout(Duration::ZERO, cpu(length, &*clock)).await.is_err(), "dropped");
        let is_wanted = |stack: &String| stack.contains("::callee") && stack.contains("::caller");
        let mut found = Vec::new();
        for _ in 0..300 {
            found = stacks(&cpu(length, &*clock).await.unwrap());
            if found.iter().any(is_wanted) {
                break;
            }
        }
        assert!(stacks(&threads(&*clock).unwrap()).contains(&"busy".to_owned()));
        STOP.store(true, Ordering::Relaxed);
        busy.join().unwrap();
        assert!(found.iter().any(is_wanted), "{found:?}");
        assert!(!found.concat().contains("on_signal"), "{found:?}");
    }
}
