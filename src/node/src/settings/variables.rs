//! Refuses a misnamed environment variable for static peers. Without its peers, a node would found a cluster of its own.
//!
//! Other variables are not checked: the configuration and the scripts of users have their own.

/// Fails for a variable that is set and looks like that of `--cluster.static-peer`.
pub(super) fn check() -> Result<(), String> {
    let set = std::env::vars_os().filter(|(_, value)| !value.is_empty());
    let unknown = set.filter_map(|(name, _)| name.into_string().ok()).find(|name| is_misnamed(name));
    unknown.map_or(Ok(()), |name| {
        Err(format!("unknown environment variable {name}. Write KOIOS_CLUSTER_STATIC_PEER, or unset it"))
    })
}

fn is_misnamed(name: &str) -> bool {
    name.strip_prefix("KOIOS_CLUSTER_").is_some_and(|rest| ["PEER", "PEERS"].contains(&rest))
}

#[cfg(test)]
mod tests {
    #[test]
    fn variables_of_users_and_of_kubernetes_are_left_alone() {
        let names = ["PEER", "PEERS", "STATIC_PEER", "LABEL", "PEER_SERVICE_HOST"];
        let refused = names.map(|name| super::is_misnamed(&format!("KOIOS_CLUSTER_{name}")));
        assert_eq!(refused, [true, true, false, false, false]);
    }
}
