//! Staleness markers and `scrape_series_added` are the **changes** of a scrape: they depend on the scrape before.
//!
//! A node that lacks that scrape fetches the changes from a node that has it, and stores them together with the page.
//! If no node has it, each stores the markers of all, and the count of the scraper. So the copies are equal.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use koios_model::{Labels, is_stale};
use koios_peer_calls::CallRefusal;

use super::messages::{ChangesPart, ChangesRequest, FetchChanges};
use super::{Scrape, ScrapeExchange};
use crate::peer_messages::{CALL_TIMEOUT, HexKey};

/// Most samples in one response.
const CHANGES_PER_MESSAGE: usize = 2_000;

/// Samples at the time of a scrape, each with the bits of its value.
pub type Changes = Vec<(Labels, u64)>;

/// The changes of one target that peers may fetch.
#[derive(Default)]
pub(super) struct KeptChanges {
    /// The scheduled time of the last scrape that was parsed.
    parsed: Option<i64>,
    by_due: BTreeMap<i64, Arc<Changes>>,
}

impl KeptChanges {
    /// Notes that a scrape is parsed, and forgets the changes for which nobody waits any more.
    pub fn add(&mut self, due: i64, changes: Option<Arc<Changes>>) {
        self.parsed = Some(due);
        self.by_due.retain(|kept, _| due - kept < CALL_TIMEOUT.as_millis() as i64);
        self.by_due.extend(changes.map(|changes| (due, changes)));
    }
}

impl ScrapeExchange {
    /// The changes that this node stores instead of its `own`, because it lacks the scrape before.
    pub async fn agree_on_changes(
        self: Arc<Self>,
        key: u64,
        due: i64,
        scrape: Arc<Scrape>,
        own: Arc<Changes>,
    ) -> HashMap<Labels, u64> {
        let mut agreed = HashMap::from_iter(own.iter().cloned());
        for partner in scrape.partners() {
            let Some(changes) = self.fetch_changes(&partner.node, key, due).await else { continue };
            if partner.is_continued {
                return HashMap::from_iter(changes);
            }
            let counts = |(_, bits): &(Labels, u64)| is_stale(f64::from_bits(*bits)) || !scrape.is_own();
            agreed.extend(changes.into_iter().filter(counts));
        }
        agreed
    }

    /// What does not arrive is copied when the blocks are compared.
    async fn fetch_changes(&self, node: &str, key: u64, due: i64) -> Option<Changes> {
        let member = self.reachable(node)?;
        let mut changes = Changes::new();
        loop {
            let request = ChangesRequest { key: HexKey(key), due, skip: changes.len() };
            let call = self.setup.peers.peers.call::<FetchChanges>(&member, &request, CALL_TIMEOUT);
            let part = call.await.inspect_err(|error| self.count_failure(error)).ok()?;
            changes.extend(part.samples);
            if part.is_last {
                return Some(changes);
            }
        }
    }

    /// Answers when the scrape is parsed.
    pub(super) async fn answer_changes(
        self: Arc<Self>,
        request: ChangesRequest,
    ) -> Result<ChangesPart, CallRefusal> {
        let missing = || CallRefusal::failed("this node does not have the changes of that scrape");
        let mut kept = self.find(request.key.0).ok_or_else(missing)?.changes.subscribe();
        let parsed = kept.wait_for(|kept| kept.parsed >= Some(request.due));
        let kept =
            tokio::time::timeout(CALL_TIMEOUT, parsed).await.ok().and_then(Result::ok).ok_or_else(missing)?;
        let rest =
            kept.by_due.get(&request.due).and_then(|all| all.get(request.skip..)).ok_or_else(missing)?;
        let samples = Vec::from_iter(rest.iter().take(CHANGES_PER_MESSAGE).cloned());
        Ok(ChangesPart { is_last: samples.len() == rest.len(), samples })
    }
}
