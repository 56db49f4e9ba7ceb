//! The task that finds what is unreplicated, and has it copied. `koios_ledger` decides, and `koios_block_copies` does the work.
//!
//! `scrape_comparison` tells the ledger of scrapes that other nodes lack. `repair` carries out what follows from the ledger.

mod repair;
mod scrape_comparison;

use koios_block_copies::SecondCopies;
use koios_runtime::Tasks;

/// Starts the task. After a panic it begins anew with what the ledger still has.
pub fn start(copies: SecondCopies, tasks: &Tasks) {
    tasks.supervise("second-copies", copies, |copies| async move {
        futures::join!(scrape_comparison::run(&copies), repair::run(&copies));
    });
}

#[cfg(test)]
mod tests;
