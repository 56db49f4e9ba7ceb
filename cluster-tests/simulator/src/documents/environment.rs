//! The network, the disks, the bucket and the time that the drivers of a simulation share.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use koios_cluster::document::Document;
use koios_cluster::{ClusterError, ClusterView, Liveness, Member};
use koios_documents::{Environment, Mirror, ObjectError};
use koios_model::Clock;
use koios_peer_calls::{Body, CallError, Json, NodeReports};
use koios_test_members::{member, view_of};
use parking_lot::Mutex;

use crate::rng::Rng;

/// Path of the document in the bucket.
pub const KEY: &str = "document";

/// A machine, whether a process runs on it or not.
#[derive(Default)]
pub struct Machine {
    pub generation: u64,
    /// What the process responds to a fetch; `None` while it is down.
    pub response: Option<Box<dyn Fn() -> Vec<u8> + Send>>,
    pub reports: NodeReports,
    pub file: Option<Vec<u8>>,
    pub is_full: bool,
    /// Machines hear each other if this is equal.
    pub side: u64,
}

/// All that is outside the processes.
pub struct Outside {
    pub now_ms: i64,
    pub rng: Rng,
    pub machines: Vec<Machine>,
    pub objects: BTreeMap<String, Bytes>,
    /// Percent of the calls and of the requests to the bucket that fail.
    pub failures: u64,
    pub fetches: u64,
}

impl Outside {
    pub fn hears(&self, node: usize, peer: usize) -> bool {
        self.machines[peer].response.is_some() && self.machines[peer].side == self.machines[node].side
    }

    pub fn view(&self, node: usize) -> ClusterView {
        let of = |peer: usize| Member {
            generation: self.machines[peer].generation,
            liveness: if self.hears(node, peer) { Liveness::Alive } else { Liveness::Dead { since: 0 } },
            ..member(&peer.to_string(), "z", 1)
        };
        view_of(&node.to_string(), (0..self.machines.len()).map(of))
    }
}

/// The way from one process to the outside.
#[derive(Clone)]
pub struct Access {
    pub node: usize,
    pub outside: Arc<Mutex<Outside>>,
    pub reports: NodeReports,
}

impl Access {
    async fn until(&self, end_ms: i64) {
        let poll = |context: &mut std::task::Context<'_>| {
            // Each step of the simulation polls everything.
            context.waker().wake_by_ref();
            if self.now_ms() >= end_ms { Poll::Ready(()) } else { Poll::Pending }
        };
        poll_fn(poll).await;
    }

    /// One way of a request. False if it is lost.
    async fn travel(&self) -> bool {
        let (delay_ms, is_lost) = {
            let Outside { rng, failures, .. } = &mut *self.outside.lock();
            (if rng.chance(*failures) { rng.within(0, 1500) } else { 1 }, rng.chance(*failures))
        };
        self.until(self.now_ms() + delay_ms).await;
        !is_lost
    }
}

impl Clock for Access {
    fn now_ms(&self) -> i64 {
        self.outside.lock().now_ms
    }

    fn mono_ns(&self) -> u64 {
        self.now_ms() as u64 * 1_000_000
    }
}

impl Environment for Access {
    fn view(&self) -> Arc<ClusterView> {
        self.outside.lock().view(self.node).into()
    }

    fn reports(&self) -> &NodeReports {
        &self.reports
    }

    fn clock(&self) -> &dyn Clock {
        self
    }

    async fn sleep(&self, pause: Duration) {
        self.until(self.now_ms() + pause.as_millis() as i64).await;
    }

    async fn tick(&self, interval: Duration) {
        let interval_ms = interval.as_millis() as i64;
        self.until((self.now_ms() / interval_ms + 1) * interval_ms).await;
    }

    async fn fetch<D: Document>(
        &self,
        peer: &Member,
        _: Duration,
    ) -> Result<Json<Option<D::Shared>>, CallError> {
        let (peer, has_arrived) = (peer.name.parse().expect("BUG: not a number"), self.travel().await);
        let response = {
            let mut outside = self.outside.lock();
            outside.fetches += 1;
            let is_heard = has_arrived && outside.hears(self.node, peer);
            outside.machines[peer].response.as_ref().filter(|_| is_heard).map(|respond| respond())
        };
        match (response, self.travel().await) {
            (Some(response), true) => Ok(Body::decode(response).expect("BUG: bytes are refused")),
            _ => Err(CallError::Unreachable("lost".to_owned())),
        }
    }

    fn write<D: Document>(&self, content: &D) -> Result<usize, ClusterError> {
        let machine = &mut self.outside.lock().machines[self.node];
        if machine.is_full {
            return Err(ClusterError::State { path: D::FILE.to_owned(), detail: "full".to_owned() });
        }
        Ok(machine.file.insert(serde_json::to_vec(content).expect("BUG: no JSON")).len())
    }
}

#[async_trait]
impl Mirror for Access {
    fn key(&self) -> &str {
        KEY
    }

    fn is_lister(&self) -> bool {
        self.node == 0
    }

    fn check_writable(&self) -> Result<(), ObjectError> {
        Ok(())
    }

    async fn find(&self, key: &str) -> Result<Option<Bytes>, ObjectError> {
        let object = self.outside.lock().objects.get(key).cloned();
        if self.travel().await { Ok(object) } else { Err("lost".into()) }
    }

    async fn put(&self, key: &str, object: Bytes) -> Result<(), ObjectError> {
        if self.travel().await {
            self.outside.lock().objects.insert(key.to_owned(), object);
            return Ok(());
        }
        Err("lost".into())
    }
}
