//! Looks up the host names of one client with the C library, a limited number of each domain at a time.
//!
//! A lookup blocks a thread until the name server answers or times out. With a name for each target, one domain whose
//! server hangs would take all 512 blocking threads of a runtime, and no other name could be looked up.

use std::collections::HashMap;
use std::net::ToSocketAddrs;
use std::sync::Arc;

use parking_lot::Mutex;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// For one domain. At 50 ms each, these are 1,280 names a second.
const LOOKUPS_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct HostLookup {
    /// By the part of the name after its first dot.
    domains: Mutex<HashMap<String, Arc<Semaphore>>>,
}

impl HostLookup {
    fn limit_of(&self, host: &str) -> Arc<Semaphore> {
        let (mut domains, domain) = (self.domains.lock(), host.split_once('.').unwrap_or_default().1);
        if domains.len() == domains.capacity() {
            domains.retain(|_, limit| Arc::strong_count(limit) > 1);
        }
        domains.entry(domain.to_owned()).or_insert_with(|| Semaphore::new(LOOKUPS_MAX).into()).clone()
    }

    /// The addresses for `host:port`.
    pub fn addresses(&self, address: String) -> Resolving {
        let limit = self.limit_of(address.rsplit_once(':').unwrap_or_default().0);
        Box::pin(async move {
            if let Ok(numeric) = address.parse() {
                return Ok(Box::new(std::iter::once(numeric)) as Addrs);
            }
            let permit = limit.acquire_owned().await?;
            // When the request ends, a lookup that waits for a thread is cancelled. One that has begun keeps its permit.
            let mut lookup = JoinSet::new();
            lookup.spawn_blocking(move || {
                let _permit = permit;
                address.to_socket_addrs()
            });
            let found = lookup.join_next().await.expect("BUG: a lookup was spawned");
            Ok(Box::new(found??) as Addrs)
        })
    }
}

impl Resolve for HostLookup {
    fn resolve(&self, name: Name) -> Resolving {
        self.addresses(format!("{}:0", name.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_busy_domain_delays_only_its_own_names_and_unused_ones_are_forgotten() {
        let lookup = HostLookup::default();
        let _all = lookup.limit_of("a.slow.test").try_acquire_many_owned(LOOKUPS_MAX as u32).unwrap();
        (0..1000).for_each(|n| drop(lookup.limit_of(&format!("a.{n}.test"))));
        assert!(lookup.domains.lock().len() < 10);
        assert_eq!(lookup.limit_of("b.slow.test").available_permits(), 0);
        let mut found = lookup.resolve("localhost".parse().unwrap()).await.unwrap();
        assert!(found.next().unwrap().ip().is_loopback());
    }
}
