//! Refuses to start a node whose name another living node uses.
//!
//! Two processes with one name (a copied disk, a copied command line) would replace each other in every view, again and
//! again. So before a starting node sends its first gossip message, it asks the cluster whether a node with its name
//! runs elsewhere. The answers are only hints: the node contacts the address they name, and gives up only if a node
//! with its name answers there. Its own address never counts, because that was this node itself before a restart.
//!
//! Bounds: `ASKED_MAX` nodes are asked, all at once, each for `handshake::HANDSHAKE_TIMEOUT`.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use futures::future::join_all;

use crate::error::JoinProblem;
use crate::gossip::Gossip;
use crate::gossip::key_ring::KeyRing;
use crate::join::handshake;
use crate::join::handshake::{Caller, HandshakeResponse};

/// Maximum number of nodes that are asked.
pub const ASKED_MAX: usize = 16;

/// Waits until another process with the same node name is found that was there first. Returns the error
/// message for the operator. Two processes with one name would scrape each other's targets and replace each
/// other in queries.
pub async fn wait_for_duplicate(gossip: &Gossip) -> String {
    let mut rival = gossip.rival();
    let node = gossip.view().me.clone();
    match rival.wait_for(|r| r.as_ref().is_some_and(|r| r.i_am_second)).await {
        Ok(other) => {
            let at = other.as_ref().map_or_else(String::new, |r| format!(" at {}", r.gossip));
            format!(
                "another process{at} already uses the node name {node}. Each node needs its own \
                 --storage.path and --node.name. Was the storage directory copied?"
            )
        }
        // Gossip has stopped, so the process stops too.
        Err(_) => std::future::pending().await,
    }
}

/// Asks `peers` for a living node named `me` that has another address than `own` and another generation than
/// `generation`. Returns their answers.
///
/// # Errors
/// `JoinProblem::SameName` when there is one.
pub async fn check_name_is_free(
    me: &str,
    generation: u64,
    own: SocketAddr,
    peers: &[SocketAddr],
    keys: &KeyRing,
) -> Result<Vec<(SocketAddr, HandshakeResponse)>, JoinProblem> {
    let asked: BTreeSet<SocketAddr> = peers.iter().copied().filter(|a| *a != own).take(ASKED_MAX).collect();
    let caller = Caller::new(me, generation);
    let answers = handshake_all(&caller, asked, keys).await;
    let living = |answers: &[(SocketAddr, HandshakeResponse)]| {
        answers.iter().find(|(_, a)| a.node == me && a.generation != generation).map(|(at, _)| *at)
    };
    let found = match living(&answers) {
        Some(addr) => Some(addr),
        None => {
            let named = answers.iter().filter_map(|(_, a)| a.name_holder).filter(|a| *a != own);
            living(&handshake_all(&caller, named.collect(), keys).await)
        }
    };
    match found {
        Some(addr) => Err(JoinProblem::SameName { name: me.to_owned(), addr }),
        None => Ok(answers),
    }
}

async fn handshake_all(
    caller: &Caller,
    addrs: BTreeSet<SocketAddr>,
    keys: &KeyRing,
) -> Vec<(SocketAddr, HandshakeResponse)> {
    let rings = addrs.into_iter().take(ASKED_MAX).map(|addr| async move {
        let answer = handshake::handshake(addr, &addr.to_string(), caller, keys).await.ok()?;
        Some((addr, answer))
    });
    join_all(rings).await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::join::handshake::Host;
    use crate::join::received_calls::Callers;
    use tokio::net::TcpListener;

    async fn start_server(name: &str, knows: Option<SocketAddr>) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let keys = Arc::new(KeyRing::new("c", &[]));
        let known = Arc::new(move |asked: &str| knows.filter(|_| asked == "twin"));
        let callers = Arc::new(Callers::new(koios_model::SystemClock::shared()));
        let host = Host {
            node: name.into(),
            generation: 1,
            ring: keys,
            known,
            callers,
            tls_port: Arc::new(|| None),
            refused: Arc::new(drop),
        };
        tokio::spawn(handshake::serve(listener, host));
        addr
    }

    #[tokio::test]
    async fn only_a_living_twin_elsewhere_is_a_reason() {
        let keys = KeyRing::new("c", &[]);
        let own: SocketAddr = "127.0.0.1:1".parse().unwrap();
        let twin = start_server("twin", None).await;
        let knowing = start_server("other", Some(twin)).await;
        for peers in [vec![twin], vec![knowing]] {
            let e = check_name_is_free("twin", 2, own, &peers, &keys).await.unwrap_err();
            assert!(e == JoinProblem::SameName { name: "twin".into(), addr: twin } && !e.may_heal(), "{e}");
        }
        assert_eq!(
            check_name_is_free("twin", 2, twin, &[twin, knowing], &keys).await.map(|_| ()),
            Ok(()),
            "it is itself"
        );
        assert_eq!(
            check_name_is_free("twin", 1, own, &[twin, knowing], &keys).await.map(|_| ()),
            Ok(()),
            "it is itself, by another way"
        );
        assert_eq!(check_name_is_free("another", 2, own, &[twin, knowing], &keys).await.map(|_| ()), Ok(()));
        let gone = start_server("other", Some("127.0.0.1:2".parse().unwrap())).await;
        assert_eq!(
            check_name_is_free("twin", 2, own, &[gone], &keys).await.map(|_| ()),
            Ok(()),
            "it lives no more"
        );
        assert_eq!(check_name_is_free("twin", 2, own, &[], &keys).await.map(|_| ()), Ok(()));
    }
}
