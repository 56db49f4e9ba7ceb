//! How the gossip task makes a view of what it hears, of records sent over TCP, and of the peer book.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chitchat::ChitchatId;

use super::{BOOK_ROUNDS, BookRequest, GossipChannels, GossipTask};
use crate::gossip::engine::{IdentityState, empty_replaced, listen};
use crate::gossip::heartbeats::DuplicateNode;
use crate::gossip::peer_record::PeerRecord;
use crate::join::peer_versions::{self, is_too_old};
use crate::view::cluster_view::{ClusterView, Liveness, Member};
use crate::view::notice::Notice;

/// Maximum number of nodes that are known through records sent over TCP, and how long one may be silent.
const PEER_RECORDS_MAX: usize = 1_000;
const PEER_RECORD_SILENT_INTERVALS: u32 = 8;
const PEER_RECORD_SILENT_MIN: Duration = Duration::from_secs(5);
/// Estimated bytes of an identity in a message, without its name. Chitchat compresses generations and addresses.
const ID_BYTES: u64 = 12;

impl GossipTask {
    /// Reads chitchat's state. A view is built only after a change, and for the times in the peer book.
    pub(super) async fn listen(&mut self, round: u64) {
        let now_ns = self.options.clock.mono_ns();
        self.heartbeats.is_overloaded = now_ns < self.overloaded_until_ns;
        let (heard, heartbeats, interval) = (&mut self.heard, &mut self.heartbeats, self.options.interval);
        let keeps_all = now_ns < self.kept_until_ns;
        let has_news =
            self.handle.with_chitchat(|c| listen(c, heard, heartbeats, interval, now_ns, keeps_all)).await;
        if has_news {
            self.handle.with_chitchat(|c| empty_replaced(c, &self.heard)).await;
        }
        if has_news || round >= self.health_round {
            self.health_round = round + self.rounds_in(1);
            self.update_health(now_ns);
        }
        if round.is_multiple_of(BOOK_ROUNDS) {
            self.booked.clear();
        } else if !has_news && self.peer_record.is_empty() && self.is_own_part_published() {
            return;
        }
        self.publish_view(now_ns);
    }

    pub(super) fn answer(&mut self, request: BookRequest) {
        let view = self.channels.view_tx.borrow().clone();
        match request {
            BookRequest::Read(reply) => _ = reply.send(self.book.entries(&view)),
            BookRequest::AcknowledgeLoss(name, reply) => {
                self.book.acknowledge_loss(&name);
                self.publish_view(self.options.clock.mono_ns());
                _ = reply.send(());
            }
            BookRequest::Learn(entries, reply) => {
                self.book.learn(entries, &view, self.options.clock.now_ms(), self.dead_ms_max());
                self.publish_view(self.options.clock.mono_ns());
                _ = reply.send(());
            }
        }
    }

    /// Whether the current view has all that this node itself contributes.
    fn is_own_part_published(&self) -> bool {
        let GossipChannels { view_tx, record_rx, known_rx, notices_rx, .. } = &self.channels;
        let view = view_tx.borrow().clone();
        view.local_member()
            .is_some_and(|me| me.gossip == self.options.advertise && me.record == *record_rx.borrow())
            && Arc::ptr_eq(&view.known, &known_rx.borrow())
            && view.notices == *notices_rx.borrow()
    }

    fn publish_view(&mut self, now_ns: u64) {
        let now = self.options.clock.now_ms();
        let own = self.channels.record_rx.borrow().clone();
        let me = self.options.node.clone();
        let heard = std::mem::take(&mut self.heard);
        // A process with heartbeats is alive, also under an identity that is only moments old.
        let living: BTreeSet<(&str, u64)> =
            heard.iter().filter(|(_, h)| h.live).map(|(id, h)| (&*id.node_id, h.process)).collect();
        let mut members: BTreeMap<String, (u64, Arc<Member>)> = BTreeMap::new();
        for (id, h) in heard.iter().filter(|(id, _)| *id.node_id != *me) {
            let is_live = living.contains(&(&*id.node_id, h.process));
            let Some(m) = self.member(id, h, is_live, now) else { continue };
            let rank = (m.is_alive(), id.generation_id);
            if members.get(&m.name).is_none_or(|(best, old)| rank > (old.is_alive(), *best)) {
                members.insert(m.name.clone(), (id.generation_id, m));
            }
        }
        for (m, generation) in self.members_by_record(&me, now, now_ns) {
            let rank = (m.is_alive(), generation);
            if members.get(&m.name).is_none_or(|(best, old)| rank > (old.is_alive(), *best)) {
                members.insert(m.name.clone(), (generation, Arc::new(m)));
            }
        }
        let with_record = heard.iter().filter(|(_, h)| !h.live && h.record.is_some());
        let silent = BTreeSet::from_iter(with_record.map(|(id, _)| (&*id.node_id, id.generation_id)));
        let peer_record = &self.peer_record;
        self.dead_since.retain(|(name, generation), _| {
            silent.contains(&(name.as_str(), *generation))
                || peer_record.get(name).is_some_and(|(t, _)| t.generation == *generation)
        });
        self.heard = heard;
        let mut members: BTreeMap<String, Arc<Member>> =
            members.into_iter().map(|(name, (_, m))| (name, m)).collect();
        let too_old = members.extract_if(.., |_, m| m.is_alive() && is_too_old(&m.record));
        let too_old = Vec::from_iter(too_old.map(|(_, m)| m));
        let myself = Member {
            name: me.clone(),
            generation: self.options.generation,
            gossip: self.options.advertise,
            liveness: Liveness::Alive,
            record: own,
        };
        let booked = std::mem::replace(&mut self.booked, members.clone());
        for m in members.values().filter(|m| m.is_alive() && booked.get(&m.name) != Some(m)) {
            self.book.record_alive(m, &myself, now);
        }
        self.book.complete(&mut members, myself);
        // The record of a peer comes some intervals before the peer counts as alive.
        let heard =
            self.heard.iter().filter(|(id, _)| *id.node_id != *me).filter_map(|(_, h)| h.record.as_ref());
        let peers = members.values().filter(|m| m.name != me).map(|m| &m.record).chain(heard);
        let too_old = peer_versions::notice(&too_old, &members[&me].record, peers);
        koios_telemetry::log_states!(too_old.iter().map(|notice| (&*notice.cause, &*notice.advice)));
        self.send_view(me, members, too_old);
    }

    /// Publishes a view with these members, unless it equals the current one.
    fn send_view(&self, me: String, members: BTreeMap<String, Arc<Member>>, too_old: Option<Notice>) {
        let known = self.channels.known_rx.borrow().clone();
        let notices = self.channels.notices_rx.borrow().clone();
        self.channels.view_tx.send_if_modified(|current| {
            let is_same =
                current.members == members && current.notices == notices && current.too_old == too_old;
            if is_same && Arc::ptr_eq(&current.known, &known) {
                return false;
            }
            let declared_ms = |(name, m): (&String, &Arc<Member>)| {
                let (old, new) = (&current.members.get(name)?.record.head, &m.record.head);
                let is_same =
                    old.unreplicated == new.unreplicated && old.zone_unreplicated == new.zone_unreplicated;
                let at_ms =
                    if is_same { *current.declared_ms.get(name)? } else { self.options.clock.now_ms() };
                Some((name.clone(), at_ms))
            };
            let declared_ms = members.iter().filter_map(declared_ms).collect();
            *current = Arc::new(ClusterView {
                declared_ms,
                seq: current.seq + 1,
                me,
                cluster: self.options.ring.cluster().to_owned(),
                members,
                known,
                notices,
                too_old,
                side: self.health.side.clone(),
                ..ClusterView::default()
            });
            true
        });
    }

    /// Takes a record that a node sent over a TCP connection. Records of an earlier process of that node are ignored.
    pub(super) fn add_peer_record(&mut self, peer_record: PeerRecord) {
        let known = self.peer_record.get(&peer_record.name).map(|(t, _)| t.generation);
        let fits = self.peer_record.len() < PEER_RECORDS_MAX || known.is_some();
        if peer_record.name != self.options.node && known.is_none_or(|g| g <= peer_record.generation) && fits
        {
            self.peer_record.insert(peer_record.name.clone(), (peer_record, self.options.clock.mono_ns()));
        }
    }

    /// Nodes that reported over TCP connections that they are alive, with their generations. Those that were silent for
    /// too long are dead. Nodes that gossip hears are left to gossip.
    fn members_by_record(&mut self, me: &str, now: i64, now_ns: u64) -> Vec<(Member, u64)> {
        let timeout_ns = (self.options.interval * PEER_RECORD_SILENT_INTERVALS)
            .max(PEER_RECORD_SILENT_MIN)
            .as_nanos() as u64;
        let mut out = Vec::new();
        for (name, (peer_record, at_ns)) in self.peer_record.iter().filter(|(name, _)| *name != me) {
            let key = (name.clone(), peer_record.generation);
            let liveness = if now_ns.saturating_sub(*at_ns) <= timeout_ns {
                self.dead_since.remove(&key);
                Liveness::Alive
            } else {
                Liveness::Dead { since: *self.dead_since.entry(key).or_insert(now) }
            };
            let (gossip, record) = (peer_record.gossip, peer_record.record.clone());
            let member =
                Member { name: name.clone(), generation: peer_record.generation, gossip, liveness, record };
            out.push((member, peer_record.generation));
        }
        out
    }

    /// Counts identities, lists those that are heard, and looks for another process with the same name.
    fn update_health(&mut self, now_ns: u64) {
        let bytes: u64 = self.heard.keys().map(|id| id.node_id.len() as u64 + ID_BYTES).sum();
        self.health.identity_count.store(self.heard.len() as u64, Ordering::Relaxed);
        self.health.identity_bytes.store(bytes, Ordering::Relaxed);
        let beating =
            self.heard.iter().filter(|(id, _)| self.heartbeats.is_beating(id, self.options.interval, now_ns));
        let beating = Vec::from_iter(beating.map(|(id, h)| (id.node_id.to_string(), h.process)));
        let now_ms = self.options.clock.now_ms();
        // By a clock that is ahead, each peer that restarts would seem to be back on an earlier copy of its disk.
        if self.health.clock.is_usable(&*self.options.clock) {
            let steady = self
                .heard
                .iter()
                .filter(|(id, _)| self.heartbeats.is_steady(id, self.options.interval, now_ns));
            steady.for_each(|(id, h)| self.book.record_heard(&id.node_id, h.process, now_ms));
        }
        *self.health.beating.lock() = beating;
        let own_past = |id: &&ChitchatId| {
            id.node_id == self.id.node_id && id.gossip_advertise_addr == self.id.gossip_advertise_addr
        };
        self.past = self.heard.keys().filter(own_past).map(|id| id.generation_id).max().unwrap_or(0);
        let doubles = self.heartbeats.duplicate_names(&self.id, self.options.interval, now_ns);
        self.health.duplicate_names.store(doubles.len() as u64, Ordering::Relaxed);
        let other = doubles.iter().find_map(|(a, b)| match (a == &self.id, b == &self.id) {
            (true, _) => Some(b),
            (_, true) => Some(a),
            _ => None,
        });
        // This process itself, at a previous address.
        let other =
            other.filter(|id| self.heard.get(id).is_none_or(|h| h.process != self.options.generation));
        let rival = other.map(|id| {
            let theirs = self.heard.get(id).map_or(id.generation_id, |h| h.process);
            let i_am_second =
                (self.options.generation, self.options.advertise) > (theirs, id.gossip_advertise_addr);
            DuplicateNode { gossip: id.gossip_advertise_addr, generation: theirs, i_am_second }
        });
        self.channels.rival_tx.send_if_modified(|last| {
            let news = *last != rival;
            if let (true, Some(r)) = (news, &rival) {
                let node = &self.options.node;
                tracing::error!(
                    node,
                    other = %r.gossip,
                    "another process uses the same node name. Give each node its own --node.name and --storage.path"
                );
            }
            *last = rival;
            news
        });
    }

    fn member(&mut self, id: &ChitchatId, h: &IdentityState, is_live: bool, now: i64) -> Option<Arc<Member>> {
        let (name, record) = (&*id.node_id, h.record.as_ref()?);
        let member = |liveness, record| {
            let (generation, gossip) = (h.process, id.gossip_advertise_addr);
            Arc::new(Member { name: name.to_owned(), generation, gossip, liveness, record })
        };
        let key = (name.to_owned(), id.generation_id);
        if is_live {
            self.dead_since.remove(&key);
            return Some(h.alive.get_or_init(|| member(Liveness::Alive, record.clone())).clone());
        }
        let liveness = Liveness::Dead { since: *self.dead_since.entry(key).or_insert(now) };
        // A joining node is first known, then alive: it must not appear as dead in between.
        self.book.get(name).filter(|p| p.generation >= h.process)?;
        let record =
            if self.book.was_seen_alive(name) { record.clone() } else { record.clone().from_peer_book() };
        Some(member(liveness, record))
    }
}
