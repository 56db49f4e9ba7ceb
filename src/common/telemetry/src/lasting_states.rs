//! Logs a state that lasts when it begins and when it ends, not for each attempt. Lists those for `/cluster`.
//!
//! Each use of `log_state!` or `log_states!` has its own table, for the whole process, as there is one log. Bounds:
//! `STATES_MAX` states in a table, `CAUSES_MAX` warnings for a state.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use koios_model::SystemClock;
use parking_lot::Mutex;

const STATES_MAX: usize = 1024;
const CAUSES_MAX: usize = 8;
/// Least time between two warnings for a state. A server that restarts fails in several ways within seconds.
const CAUSE_PAUSE_MS: u64 = 60_000;
/// A full table forgets states without an attempt for this long: their block or target is gone.
const FORGET_MS: u64 = 3_600_000;
/// A state is listed once its attempts have failed for this long.
const LISTED_AFTER_MS: i64 = 30_000;
/// After twice its longest pause and this time, an attempt is overdue: the work is no longer needed.
const OVERDUE_MS: u64 = 10_000;

/// The tables of `lasting_failures`, each with its message and its advice.
static LISTED: Mutex<Vec<(&LastingStates, &str, &str)>> = Mutex::new(Vec::new());

/// Takes the error of an attempt as an `Option`, what fails, and the fields that tell its state from others.
///
/// Call it after each attempt, also a successful one, and not for a round that has tried nothing. The first failure is a
/// warning unless `level:` says otherwise, repeated ones are for debugging, and the next success is information.
/// With `advice:` the state is among the `lasting_failures`. That is for work whose failure nothing else reports.
#[macro_export]
macro_rules! log_state {
    (@record $level:ident, $advice:expr, $error:expr, $message:expr $(, $name:ident = $value:expr)* $(,)?) => {{
        static STATES: $crate::LastingStates = $crate::LastingStates::empty();
        let err: Option<String> = Option::map($error, |error| format!("{error}"));
        if err.is_some() || STATES.has_any() {
            STATES.list_with($advice);
            let key: &[String] = &[$(format!("{}", $value)),*];
            let change = STATES.record(&key.join("\n"), err.as_deref());
            $crate::log_state!(@write $level, change, err, $message $(, $name = $value)*)
        }
    }};
    (@write $level:ident, $change:ident, $err:ident, $message:expr $(, $name:ident = $value:expr)*) => {
        match $change {
            $crate::StateChange::None => {}
            $crate::StateChange::Begun => tracing::event!(tracing::Level::$level, $($name = %$value,)* err = $err, "{}", $message),
            $crate::StateChange::Repeated => tracing::debug!($($name = %$value,)* err = $err, "{}", $message),
            $crate::StateChange::Ended { seconds } => tracing::info!($($name = %$value,)* seconds, "resolved: {}", $message),
        }
    };
    (advice: $advice:expr, $error:expr, $message:literal $($rest:tt)*) => {
        $crate::log_state!(@record WARN, Some(($message, $advice)), $error, $message $($rest)*)
    };
    (level: $level:ident, $($rest:tt)*) => { $crate::log_state!(@record $level, None, $($rest)*) };
    ($($all:tt)*) => { $crate::log_state!(level: WARN, $($all)*) };
}

/// As `log_state!`, for a caller that knows all current states: pairs of what fails and why. Those that are missing end.
#[macro_export]
macro_rules! log_states {
    ($current:expr) => {{
        static STATES: $crate::LastingStates = $crate::LastingStates::empty();
        for (message, err, change) in STATES.replace($current) {
            $crate::log_state!(@write WARN, change, err, message)
        }
    }};
}

/// What an attempt means for its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateChange {
    /// It works, as before.
    None,
    /// It fails for the first time, or with a new cause.
    Begun,
    /// It still fails.
    Repeated,
    /// It works again.
    Ended {
        /// How long it has failed.
        seconds: u64,
    },
}

struct State {
    begun_ms: i64,
    logged_ms: i64,
    tried_ms: i64,
    /// The longest time between two attempts.
    pause_ms: u64,
    causes: Vec<u64>,
    /// Of the last attempt; empty unless the table is listed.
    error: String,
}

/// The table behind the macros.
pub struct LastingStates {
    states: Mutex<BTreeMap<String, State>>,
    has_any: AtomicBool,
    listed: Once,
}

/// The cause and the advice for each kind of work that keeps failing. Attempts before `from_ms` do not count.
pub fn lasting_failures(from_ms: i64, now_ms: i64) -> Vec<(String, &'static str)> {
    let failure = |(states, message, advice): &(&LastingStates, &str, &'static str)| {
        Some((format!("{message} ({})", states.lasting_error(from_ms, now_ms)?), *advice))
    };
    LISTED.lock().iter().filter_map(failure).collect()
}

/// Equal for errors that differ only in times, counts and ids.
fn cause_of(error: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    error
        .split(' ')
        .filter(|word| !word.contains(|c: char| c.is_ascii_digit()))
        .for_each(|word| word.hash(&mut hasher));
    hasher.finish()
}

impl LastingStates {
    /// A table without states.
    pub const fn empty() -> Self {
        Self { states: Mutex::new(BTreeMap::new()), has_any: AtomicBool::new(false), listed: Once::new() }
    }

    /// Adds the table to `lasting_failures`, if there are a message and advice.
    pub fn list_with(&'static self, texts: Option<(&'static str, &'static str)>) {
        if let Some((message, advice)) = texts {
            self.listed.call_once(|| LISTED.lock().push((self, message, advice)));
        }
    }

    /// The key and the error of the first state that has lasted, and is still tried.
    fn lasting_error(&self, from_ms: i64, now_ms: i64) -> Option<String> {
        let states = self.states.lock();
        let (key, State { error, .. }) = states.iter().find(|(_, state)| {
            state.tried_ms - state.begun_ms.max(from_ms) >= LISTED_AFTER_MS
                && now_ms.abs_diff(state.tried_ms) <= 2 * state.pause_ms + OVERDUE_MS
        })?;
        Some(if error.contains(key) { error.clone() } else { format!("{key}: {error}") })
    }

    /// Whether anything fails. Takes no lock.
    pub fn has_any(&self) -> bool {
        self.has_any.load(Relaxed)
    }

    /// Takes the outcome of an attempt.
    pub fn record(&self, key: &str, error: Option<&str>) -> StateChange {
        self.record_at(key, error, SystemClock::shared().now_ms())
    }

    /// Takes all current states with their errors, and returns those that have begun or ended.
    pub fn replace<'a>(
        &self,
        current: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Vec<(String, Option<&'a str>, StateChange)> {
        let mut all = BTreeMap::from_iter(self.states.lock().keys().map(|key| (key.clone(), None)));
        all.extend(current.into_iter().map(|(key, error)| (key.to_owned(), Some(error))));
        let changes = all.into_iter().filter_map(|(key, error)| {
            let change = self.record(&key, error);
            (change != StateChange::Repeated).then_some((key, error, change))
        });
        changes.collect()
    }

    fn record_at(&self, key: &str, error: Option<&str>, now_ms: i64) -> StateChange {
        let mut states = self.states.lock();
        let Some(cause) = error.map(cause_of) else {
            let seconds = states.remove(key).map(|state| now_ms.abs_diff(state.begun_ms) / 1000);
            self.has_any.store(!states.is_empty(), Relaxed);
            return seconds.map_or(StateChange::None, |seconds| StateChange::Ended { seconds });
        };
        if let Some(state) = states.get_mut(key) {
            (state.pause_ms, state.tried_ms) = (state.pause_ms.max(now_ms.abs_diff(state.tried_ms)), now_ms);
            error.filter(|_| self.listed.is_completed()).unwrap_or_default().clone_into(&mut state.error);
            let is_early = now_ms.abs_diff(state.logged_ms) < CAUSE_PAUSE_MS;
            if is_early || state.causes.contains(&cause) || state.causes.len() == CAUSES_MAX {
                return StateChange::Repeated;
            }
            state.causes.push(cause);
            state.logged_ms = now_ms;
            return StateChange::Begun;
        }
        if states.len() == STATES_MAX {
            states.retain(|_, state| now_ms.abs_diff(state.tried_ms) < FORGET_MS);
        }
        if states.len() == STATES_MAX {
            return StateChange::Repeated;
        }
        let (causes, error) = (vec![cause], String::new());
        let state =
            State { begun_ms: now_ms, logged_ms: now_ms, tried_ms: now_ms, pause_ms: 0, causes, error };
        states.insert(key.to_owned(), state);
        self.has_any.store(true, Relaxed);
        StateChange::Begun
    }
}

#[cfg(test)]
mod tests {
    use super::StateChange::{Begun, Ended, Repeated};
    use super::*;

    #[test]
    fn only_the_begin_a_new_cause_and_the_end_are_changes() {
        let states = LastingStates::empty();
        for (second, error, want) in [
            (0, None, StateChange::None),
            (1, Some("refused after 1.5s"), Begun),
            (2, Some("access denied"), Repeated),
            (70, Some("refused after 2.5s"), Repeated),
            (71, Some("access denied"), Begun),
            (200, Some("refused after 3s"), Repeated),
            (201, None, Ended { seconds: 200 }),
            (202, Some("access denied"), Begun),
        ] {
            assert_eq!(states.record_at("a", error, second * 1000), want, "{second}");
        }
    }

    #[test]
    fn a_failure_is_listed_while_it_lasts_and_is_tried() {
        static STATES: LastingStates = LastingStates::empty();
        STATES.list_with(Some(("cannot save", "fix it")));
        let listed = [("cannot save (a: denied)".to_owned(), "fix it")];
        STATES.record_at("a", Some("full"), 0);
        STATES.record_at("a", Some("full"), 20_000);
        assert_eq!(lasting_failures(0, 35_000), []);
        STATES.record_at("a", Some("denied"), 35_000);
        assert_eq!(lasting_failures(0, 85_000), listed);
        assert_eq!(lasting_failures(0, 86_000), []);
        assert_eq!(lasting_failures(6_000, 35_000), []);
        STATES.record_at("a", None, 36_000);
        assert_eq!(lasting_failures(0, 36_000), []);
    }

    #[test]
    fn a_full_table_takes_a_state_only_in_the_place_of_a_forgotten_one() {
        let states = LastingStates::empty();
        assert!((0..STATES_MAX).all(|n| states.record_at(&n.to_string(), Some(""), 0) == Begun));
        assert_eq!([1, FORGET_MS as i64].map(|ms| states.record_at("a", Some(""), ms)), [Repeated, Begun]);
    }
}
