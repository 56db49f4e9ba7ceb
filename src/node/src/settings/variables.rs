//! Finds misspelt environment variables of the cluster. Without its peers, a node would found a cluster of its own.
//!
//! Other variables are not checked: the configuration and the scripts of users have their own.

use clap::CommandFactory;

use super::cli::Cli;

const PREFIX: &str = "KOIOS_CLUSTER_";

/// Returns the messages for the log of a node that `joins` others. For any other node they are the error.
pub(super) fn check(joins: bool) -> Result<Vec<String>, String> {
    let set = std::env::vars_os().filter(|(_, value)| !value.is_empty());
    let unknown = unknown(set.filter_map(|(name, _)| name.into_string().ok()));
    if joins || unknown.is_empty() { Ok(unknown) } else { Err(unknown.join("\n")) }
}

/// A message for each of these variables that looks like that of a flag `--cluster.*`, but is none.
fn unknown(names: impl Iterator<Item = String>) -> Vec<String> {
    // Kubernetes sets such variables for each Service, and one may be called koios-cluster.
    let is_of_service = |name: &str| name.contains("_SERVICE_") || name.contains("_PORT");
    let unknown = |name: String| {
        let command = Cli::command();
        let known = command.get_arguments().filter_map(|arg| arg.get_env()?.to_str());
        let known = Vec::from_iter(known.filter(|known| known.starts_with(PREFIX)));
        (!known.contains(&&*name)).then(|| {
            format!("unknown environment variable {name}. Unset it, or use one of {}", known.join(", "))
        })
    };
    names.filter(|name| name.starts_with(PREFIX) && !is_of_service(name)).filter_map(unknown).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_unknown_variables_of_the_cluster_are_reported() {
        let names = "KOIOS_CLUSTER_PEERS KOIOS_CLUSTER_NAME KOIOS_CLUSTER_INSECURE KOIOS_CLUSTER_SERVICE_HOST \
                     KOIOS_CLUSTER_PORT_7946_UDP KOIOS_REGION";
        let found = super::unknown(names.split(' ').map(str::to_owned));
        let [message] = &found[..] else { panic!("{found:?}") };
        assert!(message.contains("KOIOS_CLUSTER_PEERS.") && message.contains("KOIOS_CLUSTER_STATIC_PEER"));
    }
}
