//! Compares the protections of this node with those that its disk, its cluster and its bucket have had.
//!
//! A node answers for the whole cluster. So one that lacks a protection serves no client, and goes on with all other work.

use std::sync::Arc;

use koios_auth::Refusal;
use koios_cluster::{Problem, Protection, Protections};
use koios_config::WebConfig;

use crate::NodeSecurity;

/// What a node lacks, and what it says to its clients. They need no login to read that, so it names no peer.
const REFUSALS: [(Protections, &str); 5] = [
    (
        Protections::POLICY,
        "this node serves nobody, because it lacks the access policy that its cluster has had. A node without a \
         configuration file waits for it; others need koios.security.access",
    ),
    (
        Protections::CLIENT_CERTIFICATES,
        "this node serves nobody, because its --web.config.file does not require the client certificates that its \
         cluster has required",
    ),
    (
        Protections::LOGINS,
        "this node serves nobody, because it lacks the logins that its cluster has had. It needs a --web.config.file \
         with users, or a peer that has one",
    ),
    (
        Protections::TENANTS,
        "this node serves nobody, because its cluster has had tenants, and it lacks --tenants.enabled",
    ),
    (
        Protections::GRPC_LOGINS,
        "this node serves no client of gRPC, because its cluster has asked those for a login. It needs \
         --grpc-server-tls-client-ca or koios.security.access",
    ),
];

impl NodeSecurity {
    /// The web configuration in force, with the users of a peer if it has none.
    ///
    /// # Errors
    /// While the file is invalid.
    pub(crate) fn web_config(&self) -> Result<Arc<WebConfig>, Refusal> {
        let invalid = |_| Refusal::Unavailable("the web configuration is invalid; see the log of the node");
        Ok(self.with_followed_users(self.web.config.current().map_err(invalid)?))
    }

    fn with_followed_users(&self, own: Arc<WebConfig>) -> Arc<WebConfig> {
        match self.followed_users.load().as_deref().filter(|_| own.users.is_empty()) {
            Some(users) => Arc::new(WebConfig { users: users.clone(), ..WebConfig::clone(&own) }),
            None => own,
        }
    }

    pub(crate) fn last_web_config(&self) -> Arc<WebConfig> {
        self.with_followed_users(self.web.config.last_good().unwrap_or_default())
    }

    fn active(&self, web: &WebConfig, has_policy: bool) -> Protections {
        let has_grpc_logins = self.verifies_grpc_clients || (web.requires_login() && !self.replaces_thanos);
        Protections::LOGINS.when(has_policy || web.requires_login())
            | Protections::CLIENT_CERTIFICATES
                .when(web.tls.as_ref().is_some_and(|tls| tls.verifies_all_clients()))
            | Protections::GRPC_LOGINS.when(has_policy || has_grpc_logins)
            | Protections::POLICY.when(has_policy)
            | Protections::TENANTS.when(self.tenancy.is_some())
            | Protections::NODE_CERTIFICATES.when(self.peers.has_required_certificates())
    }

    /// The protections that this node must have, and has not under these settings. It adds its own and those of its peers to the
    /// required ones first, so that no request comes between a change and the next review.
    fn lacking_under(&self, web: &WebConfig, has_policy: bool) -> Protections {
        let (view, active) = (self.view(), self.active(web, has_policy));
        let of_peers: Protections =
            view.living_peers().map(|peer| peer.record.protection.of_cluster()).collect();
        // Beside a node with tenants, one without them serves only the default tenant.
        let followed = Protections::TENANTS.when(view.has_tenants());
        let suspended = Protections::NODE_CERTIFICATES.when(self.peers.policy.load().permissive);
        self.required.add(active | of_peers) - active - followed - suspended
    }

    pub(crate) fn lacking(&self) -> Protections {
        self.lacking_under(&self.last_web_config(), self.access.load().is_some())
    }

    /// Whether this node may serve a client under the settings that its request is checked by.
    ///
    /// # Errors
    /// What it lacks for that.
    pub(crate) fn check_protections(
        &self,
        web: &WebConfig,
        has_policy: bool,
        is_grpc: bool,
    ) -> Result<(), Refusal> {
        let lacking = self.lacking_under(web, has_policy) - Protections::GRPC_LOGINS.when(!is_grpc);
        refusal(lacking).map_or(Ok(()), |why| Err(Refusal::Unavailable(why)))
    }

    /// What `/cluster` and the log say of the protections that this node lacks.
    pub(crate) fn lacking_problem(&self) -> Option<Problem> {
        let lacking = self.lacking();
        let advice = format!(
            "give it that. If the cluster is to do without, start every node with --cluster.end-protection={lacking}"
        );
        let cause = refusal(lacking).or(lacking.has(Protections::NODE_CERTIFICATES).then_some(
            "this node accepts no peer, because its cluster has required certificates of nodes, and it has none",
        ))?;
        Some(Problem::degraded(cause, &advice))
    }

    /// What this node gossips about its protection.
    pub fn protection(&self) -> Protection {
        let active = self.active(&self.last_web_config(), self.access.load().is_some());
        let ring = &self.peers.ring;
        Protection {
            has_https: self.web.server_tls().is_some(),
            has_logins: active.has(Protections::LOGINS),
            has_roles: active.has(Protections::POLICY),
            has_tenants: active.has(Protections::TENANTS),
            has_passwords: self.web.config.last_good().is_some_and(|web| !web.users.is_empty()),
            requires_certificates: self.peers.requires_certificates(),
            issues_certificates: self.peers.certificates.as_ref().is_some_and(|c| c.has_authority()),
            knows_secret: ring.knows_secret(),
            uses_secret: ring.knows_secret() && !ring.sends_with_former_key(),
            required: self.required.add(active),
        }
    }
}

fn refusal(lacking: Protections) -> Option<&'static str> {
    REFUSALS.iter().find(|(protection, _)| lacking.has(*protection)).map(|(_, why)| *why)
}
