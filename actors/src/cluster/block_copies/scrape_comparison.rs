//! Compares the scrapes of this node with those of its peers, all the time.
//!
//! `scrape_ledger` decides. This loop reads `up` from the head, asks the peers, publishes what has one copy, and hands it
//! to `SecondCopies`. Bounds: about `CALLS_PER_ROUND` calls a second, and none without new scrapes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use koios_block_copies::holdings::{self, head_matchers};
use koios_block_copies::protocol::HoldingsRequest;
use koios_block_copies::scrape_ledger::{PeerContact, ScrapeLedger, ScrapeRound};
use koios_block_copies::{CopyError, Holdings, SecondCopiesSetup};
use koios_cluster::state_writer::StateWriter;
use koios_cluster::{Member, state_file};
use koios_compact::series_holdings::{SampleRank, ranked_samples};
use koios_peer_calls::CallError;
use koios_runtime::next_tick;
use parking_lot::Mutex;

const ROUND: Duration = Duration::from_secs(1);
/// With more peers than this, rounds take longer.
const CALLS_PER_ROUND: usize = 4;
/// A peer that takes longer has not answered.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Has the time up to which scrapes are compared, so that the next process goes on there.
const FILE: &str = "cluster/scrapes-compared";
const SAVE_INTERVAL_MS: i64 = 30_000;

/// The loop. After a panic it goes on from its file.
pub(super) async fn run(setup: SecondCopiesSetup) {
    let storage = setup.placement.storage.clone();
    let (path, mut saved_ms) = (storage.dir.join(FILE), storage.clock.now_ms());
    // Of a file that cannot be read, nothing is known: the whole head is compared.
    let unknown = if path.exists() { i64::MIN } else { saved_ms - SAVE_INTERVAL_MS };
    let ledger = Arc::new(Mutex::new(ScrapeLedger::new(state_file::read(&path).unwrap_or(unknown))));
    let file = StateWriter::new(path);
    loop {
        let peers = setup.gossip.view().living_peers().count();
        next_tick(ROUND * peers.div_ceil(CALLS_PER_ROUND).max(1) as u32).await;
        let compared = round(&setup, &ledger).await;
        koios_telemetry::log_state!(
            advice: "remove that cause. Until then, scraped samples may have only one copy",
            compared.err(),
            "cannot compare the scrapes with those of other nodes"
        );
        let (now, until) = (storage.clock.now_ms(), ledger.lock().compared_until());
        if peers > 0 && now - saved_ms >= SAVE_INTERVAL_MS {
            // With an older time, the next process only compares more.
            file.write(until.to_string());
            saved_ms = now;
        }
    }
}

async fn round(setup: &SecondCopiesSetup, ledger: &Arc<Mutex<ScrapeLedger>>) -> Result<(), CopyError> {
    let (storage, view) = (&setup.placement.storage, setup.gossip.view());
    let Some(me) = view.local_member().filter(|me| me.is_ready()) else { return Ok(()) };
    let peers = Vec::from_iter(view.peers().filter(|m| m.can_answer() && m.record.may_hold_from().is_some()));
    let (now_ms, late_ms, lag_ms) = (storage.clock.now_ms(), (setup.scrape_late_ms)(), setup.scrape_lag_ms());
    // A node that is alone has declared all that it scrapes.
    let scrapes = if peers.is_empty() { Vec::new() } else { new_scrapes(setup, ledger).await? };
    // After the head was read: only then is it certain that the copy of a declared range has these scrapes.
    let declared = setup.unreplicated.declared();
    let round = ScrapeRound { now_ms, late_ms, lag_ms, declared: &declared };
    scrapes.into_iter().for_each(|(hash, scrape)| ledger.lock().add(hash, scrape, &round));

    let questions = Vec::from_iter(peers.iter().map(|m| ledger.lock().question(&m.name)));
    let mut asked = Vec::new();
    for (peer, (batch, hashes)) in peers.iter().zip(questions) {
        let request = HoldingsRequest { tenant: None, is_up: true, batch };
        asked.push(async move { (*peer, ask(setup, peer, request).await, hashes) });
    }
    let answers = futures::future::join_all(asked).await;
    let (mut ledger, mut contacts) = (ledger.lock(), BTreeMap::new());
    for (peer, holdings, hashes) in answers {
        if let Some(holdings) = holdings {
            ledger.answered(&peer.name, peer.record.zone == me.record.zone, &hashes, &holdings);
            contacts.insert(peer.name.as_str(), PeerContact::Answered);
        } else if setup.gossip.health().hears(peer) {
            contacts.insert(peer.name.as_str(), PeerContact::Heard);
        }
    }
    let due = ledger.end_round(&round, &|node| contacts.get(node).copied().unwrap_or(PeerContact::Away));
    let saved = setup.unreplicated.declare(&due);
    if setup.unreplicated.set_scrapes(ledger.single_ranges(&round)) {
        setup.unreplicated.publish(&setup.gossip);
    }
    Ok(saved?)
}

/// The samples of `up` that the ledger does not have yet.
async fn new_scrapes(
    setup: &SecondCopiesSetup,
    ledger: &Arc<Mutex<ScrapeLedger>>,
) -> Result<Vec<(u64, (i64, SampleRank))>, CopyError> {
    let storage = &setup.placement.storage;
    let (heads, ledger) = (storage.heads.all().map_err(CopyError::storage)?, ledger.clone());
    let read = move || {
        let (ledger, mut scrapes) = (ledger.lock(), Vec::new());
        let times = |hash| (ledger.next_time(hash), i64::MAX);
        for head in heads {
            for (hash, chunks) in
                head.select_by_hash(&head_matchers(None, true), &|hash| Some(times(hash)))?
            {
                scrapes.extend(ranked_samples(&chunks, times(hash), true)?.into_iter().map(|s| (hash, s)));
            }
        }
        Ok::<_, koios_tsdb::TsdbError>(scrapes)
    };
    storage.pool.run(read).await?.map_err(CopyError::storage)
}

/// `None` if the peer does not answer.
async fn ask(setup: &SecondCopiesSetup, peer: &Arc<Member>, request: HoldingsRequest) -> Option<Holdings> {
    if request.batch.is_empty() {
        return Some(Vec::new());
    }
    let target = (setup.placement.connect)(peer);
    match tokio::time::timeout(TIMEOUT, holdings::ask(&*target, &request)).await.ok()? {
        // Versions up to 0.2.0 cannot tell. As among those, the second scrape is taken for granted.
        Err(CopyError::Peer(CallError::Unknown(_))) => Some(vec![Some(Vec::new()); request.batch.len()]),
        answer => answer.ok(),
    }
}
