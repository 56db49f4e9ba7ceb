//! What is known of an address that has never answered. Pure.
//!
//! As a rule it may have any series, so all queries lack data. These are the cases in which others tell what it has.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use super::spec::EndpointSpec;
use super::{Endpoint, EndpointMap};

fn is_ipv6(address: &str) -> Option<bool> {
    address.parse::<SocketAddr>().ok().map(|socket| socket.is_ipv6())
}

/// Gives such an address the description of the site that names it as a node, or of another member of its group. Removes it
/// if only the addresses of the other IP version of its name have answered: these are the same machines. `behind` has the
/// addresses of each entry.
pub(super) fn describe_unknown(all: &mut EndpointMap, behind: &BTreeMap<EndpointSpec, Vec<String>>) {
    let known = Vec::from_iter(all.values().filter(|e| e.well_ms.is_some()).cloned());
    for (spec, addresses) in behind {
        for address in addresses {
            if all.get(address).is_none_or(|e| e.well_ms.is_some()) {
                continue;
            }
            let of_entry = || known.iter().filter(|e| addresses.iter().any(|a| a == e.client.address()));
            if of_entry().next().is_some()
                && of_entry().all(|e| is_ipv6(e.client.address()) != is_ipv6(address))
            {
                all.remove(address);
                continue;
            }
            let names_it = |e: &&Arc<Endpoint>| e.site().is_some_and(|site| site.members.contains(address));
            let equal = known.iter().filter(names_it).chain(of_entry().filter(|_| spec.is_group));
            if let (Some(other), Some(endpoint)) = (equal.max_by_key(|e| e.well_ms), all.get_mut(address)) {
                Arc::make_mut(endpoint).info.clone_from(&other.info);
            }
        }
    }
}
