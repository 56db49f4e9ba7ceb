//! API resources of the whole cluster for the gRPC services of `koios_store`. An invalid request returns
//! `INVALID_ARGUMENT`.

use async_trait::async_trait;
use koios_store::storeapi::WithWarnings;
use koios_store::storeapi::api_resources::{ApiResource, ApiResourceRequest, ApiResourceSource};
use serde_json::Value;
use tonic::Status;

use crate::api_resources::ClusterApiResources;

/// Serves API resources of the whole cluster.
pub struct ClusterResourceSource(pub ClusterApiResources);

#[async_trait]
impl ApiResourceSource for ClusterResourceSource {
    async fn fetch(
        &self,
        resource: ApiResourceRequest,
        via: Vec<String>,
    ) -> Result<WithWarnings<Value>, Status> {
        let resources = ClusterApiResources { is_external: true, ..self.0.clone() };
        resources.fetch(resource, via).await.map_err(|e| Status::invalid_argument(e.message))
    }

    fn available(&self) -> Vec<ApiResource> {
        ApiResource::ALL.into()
    }
}
