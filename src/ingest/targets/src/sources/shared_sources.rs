//! The sources of targets that jobs share. One node reads those on the network for the others.

use std::sync::Arc;

use koios_peer_calls::PeerCalls;
use koios_telemetry::MetricWriter;
use parking_lot::Mutex;

use super::file_sources::FileSources;
use super::kubernetes_sources::{KubernetesChanges, KubernetesSources};
use super::polled_sources::{PolledSources, SourceTargets};
use crate::sources::setup::{SourceReaders, SourcesSetup};

/// The sources of targets of all jobs.
pub struct SharedSources {
    /// HTTP servers, DNS, clouds and registries.
    pub polled: Arc<PolledSources>,
    /// API servers.
    pub kubernetes: KubernetesSources,
    pub(super) files: FileSources,
    readers: Mutex<SourceReaders>,
    /// What all sources need.
    pub setup: Arc<SourcesSetup>,
}

impl SharedSources {
    /// No sources yet.
    pub fn new(setup: SourcesSetup) -> Arc<Self> {
        let setup = Arc::new(setup);
        Arc::new(Self {
            polled: PolledSources::new(setup.clone()),
            kubernetes: KubernetesSources::new(setup.clone()),
            files: FileSources::default(),
            readers: Mutex::default(),
            setup,
        })
    }

    /// Answers the other nodes.
    pub fn register(self: &Arc<Self>, calls: &PeerCalls) {
        let sources = self.clone();
        calls.register_blocking::<SourceTargets>(move |request| sources.polled.report(&request));
        let sources = self.clone();
        calls.register_blocking::<KubernetesChanges>(move |request| Ok(sources.kubernetes.report(&request)));
    }

    /// Starts the requests that are due. Call it once a second.
    pub fn poll(&self) {
        let mut readers = self.readers.lock();
        // Watches have their own way to take over from a leader that fails.
        let watched = self.kubernetes.keys().into_iter().map(|key| (key, false));
        readers.update(self.polled.failures().into_iter().chain(watched).collect(), &self.setup);
        self.polled.poll(&readers);
        self.kubernetes.poll(&readers);
    }

    /// Writes the metrics.
    pub fn export(&self, e: &mut MetricWriter) {
        self.polled.export(e);
        self.kubernetes.export(e);
    }
}
