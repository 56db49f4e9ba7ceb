//! Accounts for the samples on one path into or out of Koios: received = stored + repeated + dropped.
//!
//! A path counts a batch as received and counts the outcome of each sample, both when the outcome is final. A batch that
//! must be sent again does not count. A sample is a float or a native histogram. Count by batch: each call takes a lock.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use koios_model::timestamp::rfc3339;
use koios_model::{Clock, SystemClock};
use parking_lot::Mutex;

use crate::rejections::{PushRejectReason, truncate_text};

/// Drops are recent until their reason has had none for this time, milliseconds.
const RECENT_MS: i64 = 3_600_000;
/// The example of a reason is replaced at most once in this time, milliseconds.
const EXAMPLE_KEPT_MS: i64 = 60_000;

/// What a drop means for the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DropKind {
    /// Valid samples are missing. `/cluster` shows a problem.
    Lost,
    /// The samples were refused, as invalid or for a limit or failure that has its own report.
    /// `/cluster` shows a note, which does not change its health.
    Rejected,
    /// The configuration asks for it. It is only counted.
    Intended,
}

impl DropKind {
    /// Value of the label `kind`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Lost => "lost",
            Self::Rejected => "rejected",
            Self::Intended => "intended",
        }
    }
}

/// Why samples are dropped. Each path has its reasons as constants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DropReason {
    /// What it means for the user.
    pub kind: DropKind,
    /// Value of the label `reason`, unique within a path.
    pub name: &'static str,
    /// The reason in a few words.
    pub text: &'static str,
    /// The fix.
    pub advice: &'static str,
}

impl DropReason {
    /// A reason of the kind `Intended`.
    pub const fn intended(name: &'static str) -> Self {
        Self { kind: DropKind::Intended, name, text: name, advice: "" }
    }

    /// A reason of the kind `Rejected`.
    pub const fn rejected(name: &'static str, text: &'static str, advice: &'static str) -> Self {
        Self { kind: DropKind::Rejected, name, text, advice }
    }

    /// A reason of the kind `Lost`.
    pub const fn lost(name: &'static str, text: &'static str, advice: &'static str) -> Self {
        Self { kind: DropKind::Lost, name, text, advice }
    }
}

impl From<PushRejectReason> for DropReason {
    fn from(reason: PushRejectReason) -> Self {
        use PushRejectReason as R;
        let advice = match reason {
            R::OutOfOrder | R::TooOld | R::OutOfBounds => {
                "if samples are expected to come late, raise storage.tsdb.out_of_order_time_window"
            }
            R::Duplicate => "give each source of the series a label of its own",
            R::TooFarInFuture => "check the clock of the source, and the unit of its timestamps",
            R::SeriesLimit | R::TenantSeriesLimit | R::MetricSeriesLimit | R::NoMemory => {
                "remove the label that creates the series, or raise the limit"
            }
            R::TenantDenied => "correct the label, or add the tenant to the sender in koios.security.access",
            R::TenantLimit => "send smaller requests, or raise the limit",
            _ => "correct the series at their source",
        };
        Self::rejected(reason.as_str(), reason.text(), advice)
    }
}

/// The drops for one reason. All but `total` is about the recent ones, and so is its text form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Drops {
    /// Why.
    pub reason: DropReason,
    /// Number of samples since the account was opened.
    pub total: u64,
    /// Number of samples since `first_ms`.
    pub recent: u64,
    /// When the first one was dropped.
    pub first_ms: i64,
    /// When the last one was dropped.
    pub last_ms: i64,
    /// Their oldest and newest timestamp, if the path knows them.
    pub timestamps: Option<(i64, i64)>,
    /// One of the series or sources. It may be empty.
    pub example: String,
}

impl Drops {
    /// Whether the user should still be told.
    pub fn is_shown(&self, now_ms: i64) -> bool {
        self.reason.kind != DropKind::Intended && now_ms - self.last_ms < RECENT_MS
    }
}

impl fmt::Display for Drops {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let span = |from: i64, until: i64| match from == until {
            true => format!("at {}", rfc3339(from)),
            false => format!("from {} to {}", rfc3339(from), rfc3339(until)),
        };
        let (plural, when) = (if self.recent == 1 { "" } else { "s" }, span(self.first_ms, self.last_ms));
        write!(f, "{} sample{plural} {when} ({})", self.recent, self.reason.text)?;
        if let Some((from, until)) = self.timestamps {
            write!(f, ", with timestamps {}", span(from, until))?;
        }
        if self.example.is_empty() { Ok(()) } else { write!(f, ", such as {}", self.example) }
    }
}

/// The state of an account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SampleTotals {
    /// Samples that came in.
    pub received: u64,
    /// Samples that are stored, here or by the receiver of a queue.
    pub stored: u64,
    /// Samples that are known to have been stored before.
    pub repeated: u64,
    /// By the name of the reason.
    pub drops: BTreeMap<&'static str, Drops>,
}

impl SampleTotals {
    /// Number of dropped samples, for all reasons.
    pub fn dropped(&self) -> u64 {
        self.drops.values().map(|drops| drops.total).sum()
    }

    /// Whether each received sample has one outcome. It holds whenever no batch is being counted.
    pub fn is_balanced(&self) -> bool {
        self.received == self.stored + self.repeated + self.dropped()
    }
}

/// The account of one path. Clones count together. The default belongs to no node: it is for commands and tests.
#[derive(Clone)]
pub struct SampleAccount {
    totals: Arc<Mutex<SampleTotals>>,
    clock: Arc<dyn Clock>,
}

impl Default for SampleAccount {
    fn default() -> Self {
        Self { totals: Arc::default(), clock: SystemClock::shared() }
    }
}

impl fmt::Debug for SampleAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.totals())
    }
}

impl SampleAccount {
    /// Counts samples that came in, and those of them that are stored or known repeats. The rest needs `count_dropped`.
    pub fn count(&self, received: u64, stored: u64, repeated: u64) {
        let mut totals = self.totals.lock();
        totals.received += received;
        totals.stored += stored;
        totals.repeated += repeated;
    }

    /// Counts dropped samples, with their oldest and newest timestamp if they are known. `example` names one of the series
    /// or sources, without secrets. It is seldom called.
    pub fn count_dropped(
        &self,
        reason: impl Into<DropReason>,
        samples: u64,
        timestamps: Option<(i64, i64)>,
        example: impl FnOnce() -> String,
    ) {
        if samples == 0 {
            return;
        }
        let (reason, now_ms): (DropReason, i64) = (reason.into(), self.clock.now_ms());
        let none_recent = |total: u64| Drops {
            reason,
            total,
            recent: 0,
            first_ms: now_ms,
            last_ms: now_ms,
            timestamps: None,
            example: String::new(),
        };
        let mut totals = self.totals.lock();
        let drops = totals.drops.entry(reason.name).or_insert_with(|| none_recent(0));
        if now_ms - drops.last_ms >= RECENT_MS {
            *drops = none_recent(drops.total);
        }
        let needs_example = drops.recent == 0 || drops.last_ms / EXAMPLE_KEPT_MS != now_ms / EXAMPLE_KEPT_MS;
        drops.total += samples;
        drops.recent += samples;
        drops.last_ms = now_ms;
        let both = drops.timestamps.into_iter().chain(timestamps);
        drops.timestamps = both.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
        drop(totals);
        if needs_example {
            // Without the lock, because making labels may give way to other work.
            let example = truncate_text(example()).replace(char::is_control, " ");
            self.totals.lock().drops.entry(reason.name).and_modify(|drops| drops.example = example);
        }
    }

    /// What is counted so far.
    pub fn totals(&self) -> SampleTotals {
        self.totals.lock().clone()
    }
}

/// The accounts of a node, which `/metrics` and `/cluster` show.
pub struct SampleAccounts {
    accounts: Mutex<BTreeMap<(&'static str, String), SampleAccount>>,
    clock: Arc<dyn Clock>,
}

impl SampleAccounts {
    /// No account is open yet.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { accounts: Mutex::default(), clock }
    }

    /// The account of a path, such as `remote_write` or `otlp`. `name` is empty, or that of an entry of the configuration.
    /// An account with a name ends when nobody holds it and it has nothing to show.
    pub fn open(&self, path: &'static str, name: &str) -> SampleAccount {
        let new = || SampleAccount { totals: Arc::default(), clock: self.clock.clone() };
        self.accounts.lock().entry((path, name.to_owned())).or_insert_with(new).clone()
    }

    /// Path, name and totals of each account.
    pub fn list(&self) -> Vec<(&'static str, String, SampleTotals)> {
        let (mut accounts, now_ms) = (self.accounts.lock(), self.clock.now_ms());
        accounts.retain(|(_, name), account| {
            name.is_empty()
                || Arc::strong_count(&account.totals) > 1
                || account.totals.lock().drops.values().any(|drops| drops.is_shown(now_ms))
        });
        accounts.iter().map(|((path, name), account)| (*path, name.clone(), account.totals())).collect()
    }
}

#[cfg(test)]
mod tests {
    use koios_model::ManualClock;

    use super::*;

    #[test]
    fn drops_have_their_times_and_balance_the_account() {
        let clock = ManualClock::at(0);
        let accounts = SampleAccounts::new(clock.clone());
        let account = accounts.open("queue", "a");
        account.count(10, 5, 2);
        account.count_dropped(PushRejectReason::TooOld, 1, Some((7, 7)), || "up\n1".to_owned());
        assert!(!account.totals().is_balanced());
        clock.advance_ms(1000);
        account.count_dropped(PushRejectReason::TooOld, 2, Some((3, 5)), || "later".to_owned());
        assert!(account.totals().is_balanced());
        assert_eq!(
            account.totals().drops["too_old"].to_string().replace("1970-01-01T00:00:", ""),
            "3 samples from 00.000Z to 01.000Z (too old sample), with timestamps from 00.003Z to 00.007Z, such as up 1"
        );
        clock.advance_ms(RECENT_MS as u64);
        account.count_dropped(PushRejectReason::TooOld, 1, None, String::new);
        drop(account);
        let drops = accounts.list()[0].2.drops["too_old"].clone();
        assert_eq!((drops.total, drops.recent, drops.timestamps), (4, 1, None));
        clock.advance_ms(RECENT_MS as u64);
        assert!(accounts.list().is_empty());
    }
}
