//! What a query is waiting for.
//!
//! When a query ends by its time limit, the error names the nodes that had not answered. Each request is listed while
//! it runs. Bound: the number of requests that run at a time.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// Maximum number of requests that an error names.
const SHOWN: usize = 5;

/// The running requests of one query. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct PendingRequests {
    /// What is requested, with the number of such requests.
    running: Arc<Mutex<BTreeMap<String, usize>>>,
}

/// One running request; it ends when this is dropped.
#[must_use = "the request ends when this is dropped"]
pub(crate) struct PendingRequest {
    all: PendingRequests,
    what: String,
}

impl PendingRequests {
    /// Adds a request, described like `blocks from n1`.
    pub(crate) fn add(&self, what: String) -> PendingRequest {
        *self.running.lock().entry(what.clone()).or_default() += 1;
        PendingRequest { all: self.clone(), what }
    }

    /// The running requests as text; empty if there are none.
    pub(crate) fn describe(&self) -> String {
        let running = self.running.lock();
        let shown: Vec<&str> = running.keys().take(SHOWN).map(String::as_str).collect();
        let more = running.len().saturating_sub(SHOWN);
        let more = if more == 0 { String::new() } else { format!(" and {more} more") };
        format!("{}{more}", shown.join(", "))
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        let mut running = self.all.running.lock();
        if let Some(count) = running.get_mut(&self.what) {
            *count -= 1;
            if *count == 0 {
                running.remove(&self.what);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_ended_is_not_named() {
        let all = PendingRequests::default();
        let held: Vec<_> = (1..=7).map(|n| all.add(format!("blocks from n{n}"))).collect();
        let twice = all.add("blocks from n1".to_owned());
        assert!(all.describe().ends_with("blocks from n5 and 2 more"), "{}", all.describe());
        drop(held);
        assert_eq!(all.describe(), "blocks from n1");
        drop(twice);
        assert_eq!(all.describe(), "");
    }
}
