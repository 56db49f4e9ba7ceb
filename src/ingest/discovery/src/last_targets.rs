//! Lets a refresh go on when a request for one part of the list fails. That part keeps its last targets.
//!
//! A part is recognized by a label of its targets. So nothing but the last list is needed, which also outlasts a restart
//! and a change of the node that asks.

use std::sync::atomic::{AtomicBool, Ordering};

use koios_config::StaticGroup;
use koios_http_client::ApiError;
use parking_lot::Mutex;

use crate::{Refresh, Result, Targets};

/// The targets before a refresh, and what fails during it.
pub(crate) struct LastTargets<'a> {
    targets: &'a [StaticGroup],
    failures: Mutex<Vec<String>>,
    has_current_part: AtomicBool,
}

impl<'a> LastTargets<'a> {
    pub fn new(targets: &'a [StaticGroup]) -> Self {
        Self { targets, failures: Mutex::default(), has_current_part: AtomicBool::new(false) }
    }

    /// The last targets whose `label` has this value.
    pub fn with(&self, label: &str, value: &str) -> impl Iterator<Item = &'a StaticGroup> {
        self.targets.iter().filter(move |target| target.labels.value(label) == value)
    }

    /// The targets of the part whose `label` has this value: those of `found`, or after an error the last ones.
    pub fn part(&self, label: &str, value: &str, found: Targets) -> Vec<StaticGroup> {
        self.has_current_part.fetch_or(found.is_ok(), Ordering::Relaxed);
        found.unwrap_or_else(|error| {
            self.failures.lock().push(error.to_string());
            self.with(label, value).cloned().collect()
        })
    }

    /// Reports a failed request that only adds labels. The list itself is current.
    pub fn report(&self, error: &ApiError) {
        self.has_current_part.store(true, Ordering::Relaxed);
        self.failures.lock().push(error.to_string());
    }

    /// The refresh has failed if all its parts have.
    pub fn finish(self, targets: Vec<StaticGroup>) -> Result<Refresh> {
        let failures = self.failures.into_inner();
        // The same failures give the same message, whatever their order.
        let problem = failures.iter().min().map(|first| match failures.len() - 1 {
            0 => first.clone(),
            1 => format!("{first} (1 more request has failed)"),
            more => format!("{first} ({more} more requests have failed)"),
        });
        match problem {
            Some(why) if !self.has_current_part.into_inner() => Err(why.into()),
            problem => Ok(Refresh { targets, problem }),
        }
    }
}
