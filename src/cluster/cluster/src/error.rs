//! Errors between nodes. Each one says what was found and how to fix it. Secrets never appear in a message.

use std::net::SocketAddr;

/// How nodes get a cluster secret. `seed` is the address of one of them.
pub(crate) fn set_secret(seed: SocketAddr) -> String {
    format!(
        "Write one with `openssl rand -hex 32 > secret`, copy the file to each machine, and start every node with it: \
         `koios --cluster.secret-file=secret --join={seed}`"
    )
}

/// Why a node of another machine is refused, in the words that both nodes log.
pub(crate) fn machines_need_secret(seed: SocketAddr) -> String {
    let insecure = "If you trust all who reach the nodes, give each --cluster.insecure instead";
    format!("nodes of different machines need a cluster secret. {}. {insecure}", set_secret(seed))
}

/// Why this node could not join through a seed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinProblem {
    /// The seed's name does not resolve.
    #[error("seed {seed:?} does not resolve ({detail}). Check the spelling, or give --join an IP address")]
    Resolve {
        /// Seed as given.
        seed: String,
        /// Error of the resolver.
        detail: String,
    },
    /// Nobody listens at the address, or a firewall is in between.
    #[error(
        "cannot connect to {addr}/tcp of seed {seed:?} ({detail}). Check that the node runs, that the \
         port is its cluster port (--cluster.listen-address, 7946 by default), and the firewall"
    )]
    Connect {
        /// Seed as given.
        seed: String,
        /// Address tried.
        addr: SocketAddr,
        /// Error of the operating system.
        detail: String,
    },
    /// Something listens there, but it is not Koios.
    #[error(
        "{addr} is not a Koios cluster port ({detail}). --join needs the cluster port (7946 by default), \
         not the HTTP port (9090) or the gRPC port (10901)"
    )]
    NotKoios {
        /// Address tried.
        addr: SocketAddr,
        /// What was received.
        detail: String,
    },
    /// The seed belongs to a cluster with another name.
    #[error(
        "{addr} belongs to cluster {theirs:?}, but this node to {ours:?}. Set --cluster.name={theirs}, or \
         join a node of {ours:?}"
    )]
    WrongCluster {
        /// Address tried.
        addr: SocketAddr,
        /// Our cluster name.
        ours: String,
        /// The seed's cluster name.
        theirs: String,
    },
    /// The two nodes are on different machines, and one of them has neither a secret nor `--cluster.insecure`.
    #[error(
        "{addr} is another machine, and {}", machines_need_secret(*addr)
    )]
    OtherMachine {
        /// Address tried.
        addr: SocketAddr,
    },
    /// A port that no flag names is on loopback, where other machines cannot reach it.
    #[error(
        "{addr} is another machine, but this node listens only on loopback, because --web.listen-address does. Set \
         --grpc.listen-address=:10901 and --cluster.listen-address=:7946"
    )]
    OnlyLoopback {
        /// Address of the peer.
        addr: SocketAddr,
    },
    /// The seed requires a secret and this node has none.
    #[error(
        "cluster {cluster:?} at {addr} needs a secret and this node has none. Copy the file from one of its nodes, \
         and start this one with it: koios --cluster.secret-file=secret --join={addr}"
    )]
    SecretMissing {
        /// Address tried.
        addr: SocketAddr,
        /// Cluster name.
        cluster: String,
    },
    /// This node has a secret and the seed has none.
    #[error(
        "this node has a cluster secret, but cluster {cluster:?} at {addr} has none. Restart its nodes, one at a \
         time, with the same --cluster.secret-file"
    )]
    SecretUnexpected {
        /// Address tried.
        addr: SocketAddr,
        /// Cluster name.
        cluster: String,
    },
    /// Both have a secret, but not the same one.
    #[error(
        "{addr} has a different cluster secret. Use the same --cluster.secret-file on every node of \
         cluster {cluster:?}"
    )]
    WrongSecret {
        /// Address tried.
        addr: SocketAddr,
        /// Cluster name.
        cluster: String,
    },
    /// A living node already uses this node's name.
    #[error(
        "the node name {name:?} is already in use at {addr}. Set another --node.name. If --storage.path \
         is a copy of that node's directory, use an empty one"
    )]
    SameName {
        /// The name that both use.
        name: String,
        /// Address of the other node.
        addr: SocketAddr,
    },
}

impl JoinProblem {
    /// Whether waiting can help: an absent seed may still start, but a wrong secret stays wrong.
    pub fn may_heal(&self) -> bool {
        matches!(self, JoinProblem::Resolve { .. } | JoinProblem::Connect { .. })
    }
}

/// Text of a peer, a file or a flag that cannot be parsed.
#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    /// A role that does not exist.
    #[error("unknown role {0:?}")]
    Role(String),
    /// A protection that does not exist, and those that do.
    #[error("unknown protection {0:?}. Name some of {1}")]
    Protection(String, crate::Protections),
    /// Not a `ClusterId`.
    #[error("{0:?} is no identity of a cluster")]
    ClusterId(String),
    /// A list of target keys of an impossible length.
    #[error("{0} characters are no list of targets")]
    TargetListLength(usize),
    /// A target key with other characters than digits.
    #[error("a key of a target is not hexadecimal")]
    TargetKey,
    /// A node record without the required keys.
    #[error("the node record is incomplete")]
    IncompleteRecord,
    /// A node record with an invalid name.
    #[error(transparent)]
    Name(#[from] ClusterError),
    /// Invalid JSON.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

/// Errors of the cluster crate.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The cluster port cannot be opened.
    #[error(
        "cannot listen on the cluster address {addr} ({detail}). Stop the process that uses the port, or \
         set another --cluster.listen-address"
    )]
    Bind {
        /// Address that cannot be opened.
        addr: SocketAddr,
        /// Error of the operating system.
        detail: String,
    },
    /// Without a secret, gossip is allowed only on loopback and private addresses.
    #[error(
        "cluster address {addr} is public and there is no cluster secret. Write one with `openssl rand -hex 32 > secret` \
         and start every node with --cluster.secret-file=secret, or listen on a loopback or private address"
    )]
    PublicWithoutSecret {
        /// The public address.
        addr: SocketAddr,
    },
    /// The secret file cannot be used.
    #[error(
        "cluster secret file {path}: {detail}. Write one secret of at least 16 characters per line; the first \
             one is used for sending"
    )]
    Secret {
        /// Path of the file.
        path: String,
        /// What is wrong.
        detail: String,
    },
    /// The node's identity or its peers cannot be stored on disk.
    #[error("cannot use the cluster state in {path}: {detail}. Make the directory writable")]
    State {
        /// Path of the file.
        path: String,
        /// Error of the operating system.
        detail: String,
    },
    /// Chitchat did not start.
    #[error("gossip did not start: {0}")]
    Gossip(String),
    /// A node name or zone that gossip cannot carry.
    #[error("{what} {value:?} is invalid. Use 1 to 63 letters, digits, '.', '_' or '-'")]
    BadName {
        /// Name of the setting.
        what: &'static str,
        /// The rejected text, as it was given.
        value: String,
    },
}
