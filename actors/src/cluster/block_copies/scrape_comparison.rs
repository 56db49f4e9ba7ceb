//! Compares the scrapes of this node with those of its peers, all the time.
//!
//! `OpenScrapes` decides. This loop reads `up` from the head, asks the peers, and tells the ledger what they lack.
//! Bounds: about `CALLS_PER_ROUND` calls a second, and none without new scrapes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use koios_block_copies::holdings;
use koios_block_copies::open_scrapes::{OpenScrapes, PeerContact, ScrapeRound};
use koios_block_copies::protocol::HoldingsRequest;
use koios_block_copies::{CopyError, Holdings, SecondCopies};
use koios_cluster::Member;
use koios_ledger::Event;
use koios_runtime::next_tick;
use parking_lot::Mutex;

const ROUND: Duration = Duration::from_secs(1);
/// With more peers than this, rounds take longer.
const CALLS_PER_ROUND: usize = 4;
/// A peer that takes longer has not answered.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Goes on where the ledger says, unless each target is meant to have one holder.
pub(super) async fn run(setup: &SecondCopies) {
    let floor = setup.ledger().lock().scrapes_compared().unwrap_or(i64::MIN);
    let open = Arc::new(Mutex::new(OpenScrapes::new(floor)));
    if !setup.shares {
        return;
    }
    loop {
        let peers = setup.gossip.view().living_peers().count();
        next_tick(ROUND * peers.div_ceil(CALLS_PER_ROUND).max(1) as u32).await;
        koios_telemetry::log_state!(
            advice: "remove that cause. Until then, scraped samples may have only one copy",
            round(setup, &open).await.err(),
            "cannot compare the scrapes with those of other nodes"
        );
    }
}

async fn round(setup: &SecondCopies, open: &Arc<Mutex<OpenScrapes>>) -> Result<(), CopyError> {
    let (storage, view) = (&setup.placement.storage, setup.gossip.view());
    let Some(me) = view.local_member().filter(|me| me.is_ready()) else { return Ok(()) };
    let peers = Vec::from_iter(view.peers().filter(|m| m.can_answer() && m.record.may_hold_from().is_some()));
    let now_ms = storage.clock.now_ms();
    let late_ms = (setup.scrape_late_ms)();
    let lag_ms = setup.scrape_lag_ms();
    // A node that is alone has declared all that it scrapes.
    let scrapes = if peers.is_empty() { Vec::new() } else { holdings::new_scrapes(storage, open).await? };
    // After the head was read: only then is it certain that the copy of a declared range has these scrapes.
    let declared = setup.ledger().lock().declared();
    let round = ScrapeRound { now_ms, late_ms, lag_ms, declared: &declared };
    scrapes.into_iter().for_each(|(hash, scrape)| open.lock().add(hash, scrape, &round));

    let questions = Vec::from_iter(peers.iter().map(|m| open.lock().question(&m.name)));
    let mut asked = Vec::new();
    for (peer, (batch, hashes)) in peers.iter().zip(questions) {
        let partial_scrapes = storage.heads.partial_scrapes.of(&hashes);
        let request = HoldingsRequest { tenant: None, is_up: true, batch, partial_scrapes };
        asked.push(async move { (*peer, ask(setup, peer, request).await, hashes) });
    }
    let answers = futures::future::join_all(asked).await;
    let mut open = open.lock();
    let mut contacts = BTreeMap::new();
    for (peer, holdings, hashes) in answers {
        if let Some(holdings) = holdings {
            open.answered(&peer.name, peer.record.zone == me.record.zone, &hashes, &holdings);
            contacts.insert(peer.name.as_str(), PeerContact::Answered);
        } else if setup.gossip.health().hears(peer) {
            contacts.insert(peer.name.as_str(), PeerContact::Heard);
        }
    }
    let due = open.end_round(&round, &|node| contacts.get(node).copied().unwrap_or(PeerContact::Away));
    let recent = open.unreplicated_ranges(&round);
    // Without a peer nothing was compared.
    let before = if peers.is_empty() { setup.ledger().lock().scrapes_compared() } else { None };
    let until = before.unwrap_or_else(|| open.compared_until());
    setup.ledger().apply(Event::ScrapesCompared { due: &due, recent: &recent, until });
    setup.ledger().publish(&setup.gossip);
    Ok(())
}

/// `None` if the peer does not answer.
async fn ask(setup: &SecondCopies, peer: &Arc<Member>, request: HoldingsRequest) -> Option<Holdings> {
    if request.batch.is_empty() {
        return Some(Vec::new());
    }
    let target = (setup.placement.connect)(peer);
    tokio::time::timeout(TIMEOUT, holdings::ask(&*target, &request)).await.ok()?.ok()
}
