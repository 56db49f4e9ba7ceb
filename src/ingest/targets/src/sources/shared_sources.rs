//! The sources of targets that jobs share. One node of each zone reads those on the network for the others.

use std::sync::Arc;

use koios_peer_calls::PeerCalls;
use koios_telemetry::MetricWriter;

use super::file_sources::FileSources;
use super::kubernetes_sources::{KubernetesChanges, KubernetesSources};
use super::polled_sources::{PolledSources, SourceTargets};
use crate::sources::setup::SourcesSetup;

/// The sources of targets of all jobs.
pub struct SharedSources {
    /// HTTP servers, DNS, clouds and registries.
    pub polled: Arc<PolledSources>,
    /// API servers.
    pub kubernetes: KubernetesSources,
    pub(super) files: FileSources,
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
            setup,
        })
    }

    /// Answers the other nodes of the zone.
    pub fn register(self: &Arc<Self>, calls: &PeerCalls) {
        let sources = self.clone();
        calls.register_blocking::<SourceTargets>(move |request| sources.polled.report(&request));
        let sources = self.clone();
        calls.register_blocking::<KubernetesChanges>(move |request| Ok(sources.kubernetes.report(&request)));
    }

    /// Starts the requests that are due. Call it once a second.
    pub fn poll(&self) {
        self.polled.poll();
        self.kubernetes.poll();
    }

    /// Writes the metrics.
    pub fn export(&self, e: &mut MetricWriter) {
        self.polled.export(e);
        self.kubernetes.export(e);
    }
}
