//! What the clients send to stores, and how they take unusual responses. Every address is a server on loopback.

mod credentials;
mod gcs;
mod google_metadata;
mod other_stores;
mod requests;
mod server;
mod store_faults;
