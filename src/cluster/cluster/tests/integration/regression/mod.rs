//! Known problems of gossip in other clusters and of the gossip engine with its defaults: each of them has taken down
//! or confused a real cluster. The tests use real encrypted services on loopback, in one process.

mod churn;
mod crowd;
mod hostile;
mod identity;
mod network;
mod rotation;
