//! The task that finds what is unreplicated, and has it copied. `koios_ledger` decides, and `koios_block_copies` does the work.

mod repair;

use std::sync::Arc;

use koios_block_copies::SecondCopies;
use koios_peer_calls::PeerClients;
use koios_runtime::Tasks;

/// Starts the task. After a panic it begins anew with what the ledger still has.
pub fn start(copies: SecondCopies, peers: Arc<PeerClients>, tasks: &Tasks) {
    tasks.supervise("second-copies", (copies, peers), |(copies, peers)| async move {
        repair::run(&copies, peers.reachability()).await;
    });
}

#[cfg(test)]
mod tests;
