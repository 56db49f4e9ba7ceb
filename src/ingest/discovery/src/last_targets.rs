//! Lets a refresh go on when a request for one part of the list fails. That part keeps its last targets. Every
//! request for a single resource is such a part.
//!
//! A part is recognized by a label of its targets. So nothing but the last list is needed, which also outlasts a restart
//! and a change of the node that asks.

use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use koios_config::StaticGroup;
use koios_http_client::ApiError;
use koios_model::Labels;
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
        self.part_where(value, |labels| labels.value(label) == value, found)
    }

    /// The same for a part that no single label tells.
    pub fn part_where(
        &self,
        name: &str,
        is_in: impl Fn(&Labels) -> bool,
        found: Targets,
    ) -> Vec<StaticGroup> {
        self.has_current_part.fetch_or(found.is_ok(), Ordering::Relaxed);
        found.unwrap_or_else(|error| {
            let why = error.to_string();
            self.failures.lock().push(if why.contains(name) { why } else { format!("{name}: {why}") });
            self.targets.iter().filter(|target| is_in(&target.labels)).cloned().collect()
        })
    }

    /// The targets of parts, each with its value of `label`. Up to `limit` of them are requested at a time.
    pub fn parts<'c>(
        &'c self,
        label: &'c str,
        limit: usize,
        parts: Vec<(String, impl Future<Output = Targets> + Send + 'c)>,
    ) -> BoxFuture<'c, Vec<StaticGroup>> {
        let mut requests = Vec::new();
        for (value, found) in parts {
            requests.push(async move { self.part(label, &value, found.await) });
        }
        futures::stream::iter(requests).buffered(limit).concat().boxed()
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
