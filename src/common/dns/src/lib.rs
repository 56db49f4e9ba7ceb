//! The resolver of service discovery, seeds, endpoints, Alertmanagers and caches.
//!
//! `exchange` asks one name server one question. `Resolver` tries the servers and search domains of `settings`.
//! `AddressBook` turns names in the forms of Thanos into addresses, and remembers them.
//!
//! Invariant: a result is empty only if a name server has said that there is nothing. Any other outcome is an error, so
//! that the caller can keep what it has. Answers are not cached, and the files in `/etc` are read again for each use.

mod address_book;
mod exchange;
mod resolver;
mod settings;
#[cfg(test)]
mod tests;

pub use address_book::{Address, AddressBook, DnsLookup, Resolved, socket_addresses};
pub use hickory_resolver::proto::rr::{RData, RecordType};
pub use resolver::Resolver;

/// Why a name gives no result, or not a whole one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DnsError {
    /// The text is no name or address.
    #[error("{name:?} cannot be looked up: {why}")]
    Invalid {
        /// As it was given.
        name: String,
        /// What is wrong with it.
        why: String,
    },
    /// No name server gave a clear answer.
    #[error("could not resolve {name:?}: {why}")]
    Unanswered {
        /// As it was given.
        name: String,
        /// What each server did instead.
        why: String,
    },
    /// The name servers say that the name has no address.
    #[error("{0:?} has no address")]
    NoAddress(String),
}
