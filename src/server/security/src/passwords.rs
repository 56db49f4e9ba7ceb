//! Gives a node without users of its own those of a peer, so that a new node needs no web configuration.
//!
//! Only names and hashes travel, encrypted with the cluster secret. They are not saved: after a restart the node serves
//! nobody until it has them again.

use std::sync::Arc;
use std::time::Duration;

use koios_cluster::Protections;
use koios_cluster::gossip::sealed;
use koios_config::Secret;
use koios_peer_calls::{Binary, CallRefusal, PeerCalls, PeerClients};
use koios_runtime::Tasks;

use crate::NodeSecurity;

/// Also the time after which a changed password holds on all nodes.
const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);

koios_peer_calls::peer_call! {
    /// The users of a node's own web configuration, sealed for a request that is unique.
    Users = Read("web_users", String) -> Binary;
}

impl NodeSecurity {
    /// Answers the peers, and starts to follow their users.
    pub(crate) fn share_users(
        self: &Arc<Self>,
        tasks: &Tasks,
        calls: &PeerCalls,
        clients: &Arc<PeerClients>,
    ) {
        let security = self.clone();
        calls.register_blocking::<Users>(move |request| {
            let web = security.web.config.last_good().unwrap_or_default();
            let users = Vec::from_iter(web.users.iter().map(|(name, hash)| (name, hash.reveal())));
            let json = serde_json::to_vec(&users).map_err(CallRefusal::failed)?;
            let sealed = sealed::seal(&security.peers.ring, &request, &json).ok_or(CallRefusal::NoAnswer)?;
            Ok(Binary(sealed))
        });
        tasks.supervise("web-users", (self.clone(), clients.clone()), |(security, clients)| async move {
            loop {
                security.follow_users(&clients).await;
                koios_runtime::next_tick(INTERVAL).await;
            }
        });
    }

    /// Takes the users of the first peer that has some and answers. While all such peers are down, the last users stay.
    pub async fn follow_users(&self, clients: &PeerClients) {
        let view = self.view();
        let sources = Vec::from_iter(view.peers().filter(|peer| peer.record.protection.has_passwords));
        let has_own = self.web.config.last_good().is_some_and(|web| !web.users.is_empty());
        if has_own || sources.is_empty() || self.required.ended.has(Protections::LOGINS) {
            return self.followed_users.store(None);
        }
        for source in sources.into_iter().filter(|peer| peer.is_alive()) {
            let request = format!("users for {} {}", view.me, koios_tls::random_token().unwrap_or_default());
            let response = clients.call::<Users>(source, &request, TIMEOUT).await.ok();
            let json = response.and_then(|sealed| sealed::open(&self.peers.ring, &request, &sealed.0));
            if let Some(users) =
                json.and_then(|json| serde_json::from_slice::<Vec<(String, String)>>(&json).ok())
            {
                let users = Vec::from_iter(users.into_iter().map(|(name, hash)| (name, Secret::new(&hash))));
                return self.followed_users.store((!users.is_empty()).then(|| Arc::new(users)));
            }
        }
    }
}
