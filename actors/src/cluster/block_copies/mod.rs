//! The loops that find what has one copy, and have it copied (`koios_block_copies`).
//!
//! `scrape_comparison` and `block_comparison` compare all the time. The third loop compares declared times.

mod block_comparison;
mod scrape_comparison;

use koios_block_copies::{SecondCopies, SecondCopiesSetup};
use koios_runtime::Tasks;

use self::block_comparison::BlockComparison;

/// Starts the loops. After a panic, that for declared times begins a new pass over the ranges that
/// are left.
pub fn start(setup: SecondCopiesSetup, tasks: &Tasks) {
    if setup.shares {
        tasks.supervise("scrape-comparison", setup.clone(), scrape_comparison::run);
    }
    if setup.placement.storage.own_bucket {
        tasks.supervise("block-comparison", setup.clone(), BlockComparison::run);
    }
    tasks.supervise("second-copies", setup, run);
}

async fn run(setup: SecondCopiesSetup) {
    koios_runtime::disk::remove_dir(&setup.placement.out_dir);
    let mut copies = SecondCopies::new(setup);
    loop {
        let pause = copies.round().await;
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests;
