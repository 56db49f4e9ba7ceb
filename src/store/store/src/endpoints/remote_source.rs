//! The entries of `remote_read:` as endpoints.
//!
//! Such a server does not describe itself, so it may have any series of any time, and every failure
//! is reported. It has series only: no label values, and no API resources.

use std::sync::Arc;

use async_trait::async_trait;
use koios_chunk::SeriesChunks;
use koios_model::Labels;

use crate::endpoints::Endpoint;
use crate::storeapi::client::{EndpointClient, EndpointInfo, ResponseLimits};
use crate::storeapi::{SeriesRequest, WithWarnings};

/// A server that is asked by remote read.
#[async_trait]
pub trait RemoteSource: Send + Sync {
    /// Its name for users, without secrets.
    fn name(&self) -> &str;

    /// The last time for which the cluster needs it. A server with history is also asked for some hours that the cluster has.
    fn last_needed_ms(&self) -> i64;

    /// Turns a request into the one that the server gets. `external` are the external labels of the cluster. Returns
    /// those for which it has added matchers, or `None` if the request does not concern the server.
    fn narrow(&self, request: &mut SeriesRequest, external: &Labels) -> Option<Labels>;

    /// Sends a request that `narrow` has made.
    ///
    /// # Errors
    /// Why there is no whole response.
    async fn series(
        &self,
        request: &SeriesRequest,
        limits: &ResponseLimits<'_>,
    ) -> Result<WithWarnings<SeriesChunks>, Box<dyn std::error::Error + Send + Sync>>;
}

impl Endpoint {
    pub(super) fn of_remote(source: Arc<dyn RemoteSource>) -> Self {
        let info = EndpointInfo {
            kind: "remote_read".to_owned(),
            label_sets: Vec::new(),
            mint: i64::MIN,
            maxt: i64::MAX,
            has_store: true,
            slot_label: None,
            offers: Vec::new(),
            continuous_since: None,
            site: None,
            group: None,
        };
        Self { info: Some(info), ..Self::new(EndpointClient::remote_read(source)) }
    }
}
