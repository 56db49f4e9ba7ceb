//! What a node says about its protection: at its start, in its log, in metrics and on `/cluster`.
//!
//! One loop reviews the files, the peers and the open connections every second.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{ClusterView, Gossip, NodeProblems, Problem};
use koios_config::{Credential, Transport};
use koios_model::timestamp::rfc3339;
use koios_peer_calls::{Binary, Json, PeerCalls, PeerClients, api_calls};
use koios_runtime::{Tasks, next_tick};
use koios_telemetry::{MetricWriter, Registry};
use koios_tls::Certificate;
use serde_json::{Value, json};

use super::excluded_nodes::REVOKED;
use super::{LOGINS_BYPASSED, NodeSecurity, SET_SECRET};
use crate::args::SecurityArgs;

const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// Rounds after which certificates of open connections are verified again, and after which warnings are repeated.
const VERIFY_ROUNDS: u64 = 30;
const REPEAT_ROUNDS: u64 = 86_400;
/// Rounds after which a revoked node is asked for its certificate again.
const CALL_REVOKED_ROUNDS: u64 = 3;

fn line(problem: Problem) -> String {
    format!("{}: {}", problem.cause, problem.advice)
}

impl NodeSecurity {
    /// Registers the metrics and the calls of peers, and starts the loops. Must come before the servers start.
    pub fn start(
        self: &Arc<Self>,
        tasks: &Tasks,
        gossip: &Arc<Gossip>,
        registry: &Arc<Registry>,
        (calls, clients): (&PeerCalls, &Arc<PeerClients>),
        problems: &Arc<NodeProblems>,
    ) {
        let _ = self.peers.gossip.set(gossip.clone());
        self.share_users(tasks, calls, clients);
        let security = self.clone();
        registry.collector(move |e| security.export(e));
        let security = self.clone();
        calls.register_blocking::<api_calls::Security>(move |()| Json::new(&security.report()));
        let registry = registry.clone();
        calls.register_blocking::<api_calls::Metrics>(move |()| Ok(Binary(registry.render_text().into())));
        if let Some(certificates) = &self.peers.certificates {
            certificates.start_renewal(tasks, gossip.clone());
        }
        let state = (self.clone(), gossip.clone(), problems.clone());
        tasks.supervise("security-review", state, |(security, gossip, problems)| {
            security.review(gossip, problems)
        });
    }

    fn export(&self, e: &mut MetricWriter) {
        for ((port, reason), count) in self.refusals.counts.lock().iter() {
            let help = "Refused connections and requests.";
            let labels = [("port", *port), ("reason", *reason)];
            e.counter("koios_security_refusals_total", help, &labels, *count as f64);
        }
        for (usage, certificate) in self.certificates() {
            let help = "When a certificate in use expires.";
            let end = certificate.not_after as f64;
            e.gauge("koios_certificate_expiry_timestamp_seconds", help, &[("usage", usage)], end);
        }
    }

    /// Checks open connections against the policy and the revocations, and reports faults.
    async fn review(self: Arc<Self>, gossip: Arc<Gossip>, problems: Arc<NodeProblems>) {
        let (mut logged, mut former_key_rounds) = (Vec::new(), 0);
        for round in 0..u64::MAX {
            self.peers.review(round.is_multiple_of(VERIFY_ROUNDS));
            self.access.load().iter().for_each(|policy| policy.refresh_keys());
            let revoked = self.exclude_nodes(&gossip);
            if !revoked.is_empty() && round.is_multiple_of(CALL_REVOKED_ROUNDS) {
                tokio::spawn(self.peers.clone().call_again(revoked));
            }
            problems.set("secret", self.peers.advance_former_key(&gossip.view(), &mut former_key_rounds));
            let (lacking, protection) = (self.lacking_problem(), self.protection());
            self.required.save();
            gossip.update_record(|record| record.protection = protection);
            let faults = self.faults();
            let problem = |fault: &String| Problem {
                is_failing: false,
                cause: fault.clone(),
                advice: format!("see security on /cluster of {}", gossip.view().me),
            };
            problems.set("security", lacking.iter().cloned().chain(faults.iter().map(problem)));
            problems.set(
                "open ports",
                self.bypasses_logins().then(|| Problem::note(LOGINS_BYPASSED, SET_SECRET.to_owned())),
            );
            let all = [Vec::from_iter(lacking.map(line)), faults, self.warnings()].concat();
            let new =
                all.iter().filter(|line| round.is_multiple_of(REPEAT_ROUNDS) || !logged.contains(*line));
            new.for_each(|line| tracing::warn!("{line}"));
            logged = all;
            next_tick(REVIEW_INTERVAL).await;
        }
    }

    /// Counts a node that was refused on the cluster port.
    pub fn count_refused_join(&self) {
        self.refusals.count("cluster", "unauthenticated");
    }

    /// The warnings of the banner, for a node whose HTTP server listens on `web_listen`.
    pub fn start_warnings(&self, args: &SecurityArgs, web_listen: &[SocketAddr]) -> Vec<String> {
        let has_logins = self.protection().has_logins;
        let mut all = Vec::new();
        if let Some(address) = web_listen.iter().find(|a| !a.ip().is_loopback() && !has_logins) {
            all.push(format!("HTTP on {address} has no authentication, so all who reach it can use the API: set --web.config.file"));
        }
        if self.peers.ring.is_random() {
            all.push(format!(
                "no node can join, because this one has logins and no cluster secret. {SET_SECRET}"
            ));
        } else if self.bypasses_logins() {
            all.push(format!("{LOGINS_BYPASSED}. {SET_SECRET}"));
        }
        if args.has_unused_grpc_options() {
            all.push(
                "gRPC does not use TLS: its --grpc-server-tls-* flags need --grpc-server-tls-cert".to_owned(),
            );
        }
        all
    }

    fn bypasses_logins(&self) -> bool {
        (self.protection().has_logins || self.verifies_grpc_clients) && !self.peers.ring.knows_secret()
    }

    /// Names the source of the certificate that this node shows to endpoints. Of several, it gives the one that ends first.
    pub fn watch_client_certificate(&self, source: impl Fn() -> Option<Certificate> + Send + Sync + 'static) {
        let _ = self.client_certificate.set(Box::new(source));
    }

    /// The certificates in use, by what they are for.
    fn certificates(&self) -> Vec<(&'static str, Certificate)> {
        let node = self.peers.certificates.as_ref().and_then(|c| c.files.last_good());
        let all = [
            ("http", self.web.server_tls().map(|tls| tls.certificate.clone())),
            ("grpc", self.grpc_tls.as_ref().and_then(|tls| Some(tls.last_good()?.certificate.clone()))),
            ("client", self.client_certificate.get().and_then(|source| source())),
            ("node", node.as_ref().map(|tls| tls.certificate.clone())),
            ("ca", node.and_then(|tls| tls.authority().cloned())),
        ];
        all.into_iter().filter_map(|(usage, certificate)| Some((usage, certificate?))).collect()
    }

    /// Certificates of these usages that end soon, and have either ended or not.
    fn expiring(&self, usages: &[&str], has_expired: bool, fix: &str) -> Vec<String> {
        let now_s = self.clock.now_ms() / 1000;
        let soon = self.certificates().into_iter().filter(|(usage, c)| {
            usages.contains(usage) && c.expires_soon(now_s) && (c.not_after < now_s) == has_expired
        });
        soon.map(|(usage, c)| {
            let verb = if has_expired { "expired" } else { "expires" };
            format!("the {usage} certificate {verb} at {}. {fix}", rfc3339(c.not_after * 1000))
        })
        .collect()
    }

    /// What makes the cluster count as degraded, the worst first.
    fn faults(&self) -> Vec<String> {
        let mut all =
            Vec::from_iter(self.web.tls.current().err().map(|why| format!("--web.config.file: {why}")));
        all.extend(self.grpc_tls.as_ref().and_then(|tls| Some(tls.current().err()?.to_string())));
        all.extend(self.access.load().iter().flat_map(|policy| policy.check_files()));
        all.extend(self.peers.certificates.as_ref().and_then(|certificates| certificates.problem()));
        all.extend(self.expiring(&["http", "grpc", "client"], true, "Replace its files"));
        for has_expired in [true, false] {
            all.extend(self.expiring(&["node", "ca"], has_expired, "Replace it with `koios certs rotate`"));
        }
        all.extend(self.refused_certificate());
        if self.has_late_logins() {
            all.push(format!(
                "logins were added since the start, and there is no cluster secret. So no further node can join, and \
                 the machines of the present ones need no login. {SET_SECRET}"
            ));
        }
        all
    }

    /// A revoked peer, or a living one whose last handshake with this node failed because of a certificate.
    fn refused_certificate(&self) -> Option<String> {
        let view = self.view();
        let failures = self.peers.failures.lock();
        view.members.values().find_map(|m| {
            let why = failures.get(&m.record.rpc).filter(|why| why.contains("certificate"))?;
            (m.is_alive() || why == REVOKED).then_some(())?;
            Some(format!("the handshake with {} fails: {why}", m.name))
        })
    }

    /// What is only logged and shown.
    fn warnings(&self) -> Vec<String> {
        let mut all =
            [self.web.warnings(), self.expiring(&["http", "grpc", "client"], false, "Replace its files")]
                .concat();
        all.extend(
            self.grpc_tls.iter().filter_map(|tls| tls.last_good()).flat_map(|tls| tls.warnings.clone()),
        );
        let web = self.last_web_config();
        let is_unknown = |user: &String| web.users.iter().all(|(known, _)| known != user);
        for p in self.access.load().iter().flat_map(|policy| &policy.config.principals) {
            if matches!(&p.credential, Credential::User(user) if is_unknown(user)) {
                all.push(format!("principal {:?} cannot log in: add its user to --web.config.file", p.name));
            }
        }
        if self.peers.policy.load().permissive {
            all.push("nodes without a certificate are accepted. Remove `permissive` from koios.security.zones when all have one".to_owned());
        }
        all
    }

    /// The response to `api_calls::Security`.
    fn report(&self) -> api_calls::SecurityReport {
        let own = self.protection();
        let on = |is_on: bool| if is_on { "on" } else { "off" };
        let [https, logins, roles] = [own.has_https, own.has_logins, own.has_roles].map(on);
        let mut lines = vec![format!("HTTPS {https}, logins {logins}, roles {roles}")];
        let certificates = Value::from_iter(self.certificates().into_iter().map(|(usage, c)| {
            let end = rfc3339(c.not_after * 1000);
            lines.push(format!("{usage} certificate: from {:?}, valid until {end}", c.issuer));
            json!({ "usage": usage, "serial": c.serial, "issuer": c.issuer, "notAfter": end })
        }));
        let trusted = self.peers.certificates.as_ref().and_then(|c| Some(c.files.last_good()?.trusted()));
        lines.extend(trusted.iter().map(|names| format!("trusted CAs: {}", names.join(", "))));
        let connections = self.connections(&self.view(), &mut lines);
        let warnings =
            [Vec::from_iter(self.lacking_problem().map(line)), self.faults(), self.warnings()].concat();
        lines.extend(warnings.iter().cloned());
        api_calls::SecurityReport {
            https: own.has_https,
            logins: own.has_logins,
            roles: own.has_roles,
            certificates,
            trusted_cas: trusted.unwrap_or_default(),
            connections,
            warnings,
            lines,
        }
    }

    /// Open connections by peer, transport and direction. Incoming ones without a handshake have no known peer.
    fn connections(&self, view: &ClusterView, lines: &mut Vec<String>) -> Value {
        let links = self.peers.links.open();
        let mut counts = BTreeMap::<_, [u32; 2]>::new();
        let members =
            BTreeMap::from_iter(view.members.values().filter(|m| m.is_alive()).map(|m| (m.record.rpc, m)));
        for link in &links {
            let key = match (&link.peer, link.called.and_then(|address| members.get(&address))) {
                (Some(peer), _) => (&peer.node, &peer.zone, peer.transport, peer.is_certified),
                (None, Some(member)) => (&member.name, &member.record.zone, Transport::Plain, false),
                (None, None) => continue,
            };
            counts.entry(key).or_default()[usize::from(link.called.is_some())] += 1;
        }
        for m in view.members.values() {
            let why = self.peers.failures.lock().get(&m.record.rpc).cloned();
            let why = why.filter(|why| m.is_alive() || why == REVOKED);
            lines.extend(why.map(|why| format!("handshake with {} failed: {why}", m.name)));
        }
        let (has_policy, ring) =
            (self.peers.certificates.is_some() || self.peers.policy.load().allows_plain(), &self.peers.ring);
        if !ring.knows_secret() {
            let who = if ring.is_open() { "open to all who reach them" } else { "only on this machine" };
            lines.push(format!("connections between nodes: plain, {who}"));
        } else if !has_policy {
            let plain = BTreeSet::from_iter(
                counts.keys().filter(|key| key.2 == Transport::Plain).map(|key| key.0.as_str()),
            );
            let except = if plain.is_empty() {
                String::new()
            } else {
                format!(", except with {}", Vec::from_iter(plain).join(", "))
            };
            lines.push(format!("connections between nodes: encrypted with the cluster secret{except}"));
        }
        counts.retain(|key, _| *key.0 != view.me);
        Value::from_iter(counts.into_iter().map(|((node, zone, transport, is_certified), [incoming, outgoing])| {
            let transport = if transport == Transport::Mtls { "mtls" } else { "plain" };
            let note = if is_certified || self.peers.certificates.is_none() { "" } else { " without certificates" };
            if has_policy {
                lines.push(format!("connections with {node} in zone {zone}: {transport}{note}, {outgoing} out, {incoming} in"));
            }
            json!({
                "node": node, "zone": zone, "transport": transport, "certified": is_certified,
                "outgoing": outgoing, "incoming": incoming,
            })
        }))
    }
}
