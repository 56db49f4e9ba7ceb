//! Service discovery in Kubernetes, once for the cluster.
//!
//! For each API server one node, the leader, watches. The others request changed objects from it every second
//! (`api_server`) and make the targets themselves; `takeover` says when they watch in its place. All jobs that need the
//! same objects share one collection, which lives for as long as a job holds it. `Discovery` calls `poll` every second.

mod api_server;
mod saved_objects;
mod takeover;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use koios_config::{KubernetesConnection, KubernetesSd};
use koios_kubernetes::operator::{OperatorObjects, OperatorOptions};
use koios_kubernetes::{ApiClient, Collection, Scope, TargetView, WatchMetrics};
use koios_telemetry::MetricWriter;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::sources::setup::{LEADS_HELP, SourceReaders, SourcesSetup};
pub(super) use api_server::KubernetesChanges;
use api_server::{ApiServer, ChangesRequest, ChangesResponse, SharedCollection};
use saved_objects::SavedObjects;
use takeover::Takeover;

/// Below the directory of the saved target lists.
const DIRECTORY: &str = "kubernetes";
/// Unused files are deleted once in this many polls, and not at the start, when jobs may still wait for Secrets.
const CLEANUP_POLLS: u64 = 300;

pub(super) type SharedView = Arc<Mutex<TargetView>>;

/// The API servers that jobs use, with their collections of objects.
pub struct KubernetesSources {
    setup: Arc<SourcesSetup>,
    servers: Mutex<Vec<Arc<ApiServer>>>,
    views: Mutex<Vec<Weak<Mutex<TargetView>>>>,
    metrics: Arc<WatchMetrics>,
    polls: AtomicU64,
}

impl KubernetesSources {
    pub(super) fn new(setup: Arc<SourcesSetup>) -> Self {
        let (servers, views, metrics) = Default::default();
        Self { setup, servers, views, metrics, polls: AtomicU64::new(1) }
    }

    /// A view for each namespace of an entry.
    pub(super) fn open_views(&self, config: &KubernetesSd) -> Result<Vec<SharedView>, String> {
        let (server, mut views) = (self.server(&config.connection), self.views.lock());
        views.retain(|view| view.strong_count() > 0);
        let open = |namespace: &String| {
            let new = TargetView::new(config, namespace, |scope| self.collection(&server, scope));
            let same = views.iter().filter_map(Weak::upgrade).find(|view| view.lock().is_same(&new));
            same.unwrap_or_else(|| {
                let new = Arc::new(Mutex::new(new));
                views.push(Arc::downgrade(&new));
                new
            })
        };
        Ok(koios_kubernetes::namespaces(config).map_err(|e| e.to_string())?.iter().map(open).collect())
    }

    /// The objects of the Prometheus operator.
    pub fn open_operator(&self, options: &OperatorOptions) -> OperatorObjects {
        let server = self.server(&options.connection);
        OperatorObjects::new(options, server.client.clone(), self.setup.tasks.clone(), |scope| {
            self.collection(&server, scope)
        })
    }

    fn server(&self, connection: &KubernetesConnection) -> Arc<ApiServer> {
        let mut servers = self.servers.lock();
        if let Some(server) = servers.iter().find(|server| server.client.connection == *connection) {
            return server.clone();
        }
        // Only the names of files, because followers of the configuration have copies in another directory.
        let mut identity = connection.name.clone();
        identity.extend(connection.http.files().iter().filter_map(|path| path.file_name()?.to_str()));
        let key = xxh3_64(identity.as_bytes());
        let server = Arc::new(ApiServer {
            key,
            leader_key: if connection.name.is_empty() {
                key ^ xxh3_64(&koios_kubernetes::own_ca())
            } else {
                key
            },
            client: ApiClient::new(connection.clone(), self.metrics.clone(), self.setup.clock.clone()).into(),
            collections: Mutex::default(),
            leader: Mutex::default(),
        });
        servers.push(server.clone());
        server
    }

    /// `None` also if two connections have the key. They differ in a secret, and peers could not tell them apart.
    fn server_by_key(&self, key: u64) -> Option<Arc<ApiServer>> {
        let servers = self.servers.lock();
        let mut found = servers.iter().filter(|server| server.key == key);
        found.next().cloned().filter(|_| found.next().is_none())
    }

    fn collection(&self, server: &ApiServer, scope: Scope) -> Arc<Collection> {
        if let Some(shared) = server.collections.lock().get(&scope.path) {
            return shared.collection.clone();
        }
        let file = format!("{:016x}-{:016x}.json", server.key, xxh3_64(scope.path.as_bytes()));
        let mut saved = SavedObjects::new(self.setup.dir.join(DIRECTORY).join(file));
        let collection = Arc::new(Collection { scope, state: Arc::default() });
        if self.server_by_key(server.key).is_some() {
            saved.load(&collection);
        }
        let takeover = Takeover::new(self.setup.clock.mono_ns());
        let shared =
            SharedCollection { collection: collection.clone(), saved, takeover, watch: Default::default() };
        server.collections.lock().insert(collection.scope.path.clone(), shared);
        collection
    }

    /// The `leader_key` of each API server.
    pub(super) fn keys(&self) -> Vec<u64> {
        self.servers.lock().iter().map(|server| server.leader_key).collect()
    }

    pub(super) fn poll(&self, readers: &SourceReaders) {
        self.servers.lock().retain(|server| {
            let mut collections = server.collections.lock();
            collections.retain(|_, shared| Arc::strong_count(&shared.collection) > 1);
            !collections.is_empty()
        });
        let servers = self.servers.lock().clone();
        servers
            .iter()
            .for_each(|server| server.poll(&self.setup, readers, self.server_by_key(server.key).is_some()));
        if self.polls.fetch_add(1, Ordering::Relaxed).is_multiple_of(CLEANUP_POLLS) {
            let mut used = BTreeSet::new();
            for server in servers {
                used.extend(server.collections.lock().values().map(|shared| shared.saved.path.clone()));
            }
            let files = std::fs::read_dir(self.setup.dir.join(DIRECTORY)).into_iter().flatten().flatten();
            for path in
                files.map(|file| file.path()).filter(|path| !used.contains(&path.with_extension("json")))
            {
                let _ = std::fs::remove_file(path);
            }
        }
    }

    /// The changed objects for a peer.
    pub(super) fn report(&self, request: &ChangesRequest) -> ChangesResponse {
        self.server_by_key(request.server).map(|server| server.respond(request)).unwrap_or_default()
    }

    pub(super) fn export(&self, e: &mut MetricWriter) {
        self.metrics.export(e);
        let (servers, mut watches) = (self.servers.lock().clone(), BTreeMap::<&str, bool>::new());
        for server in &servers {
            let is_watching = server.collections.lock().values().any(|shared| !shared.watch.is_empty());
            *watches.entry(&server.client.connection.name).or_default() |= is_watching;
        }
        for (url, is_watching) in watches {
            e.gauge(
                "koios_sd_leads",
                LEADS_HELP,
                &[("mechanism", "kubernetes"), ("url", url)],
                is_watching.into(),
            );
        }
    }
}
