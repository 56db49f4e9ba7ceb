//! API resources: rules, targets, metadata, exemplars and TSDB status, with the requests of Thanos' services.
//!
//! Owns the request type, the trait of their sources, and the gRPC services. Responses are JSON in the format of
//! Prometheus' HTTP API, because a Prometheus and the cluster's own API return that. Protobuf messages exist only on
//! the network (`api_resources_pb`). Does not merge the responses of several sources; the caller does that. Invariant:
//! missing data leads to a warning, or to an error if the client asks for that.

use std::pin::Pin;

use async_trait::async_trait;
use futures::{Stream, stream};
use koios_proto::thanos as pb;
use pb::exemplars_server::{Exemplars, ExemplarsServer};
use pb::metadata_server::{Metadata, MetadataServer};
use pb::rules_server::{Rules, RulesServer};
use pb::status_server::{Status as StatusRpc, StatusServer};
use pb::targets_server::{Targets, TargetsServer};
use serde_json::Value;
use tonic::{Request, Response, Status};

use super::api_resources_pb as wire;
use super::server::{check_warnings, is_abort_strategy};
use super::{ApiSources, WithWarnings, visited_clusters};

/// A kind of API resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ApiResource {
    /// Rule groups with their alerts.
    Rules,
    /// The content of `/api/v1/targets`.
    Targets,
    /// Metadata of metric families.
    Metadata,
    /// The content of `/api/v1/query_exemplars`.
    Exemplars,
    /// TSDB status: size statistics of the heads.
    Status,
}

impl ApiResource {
    /// All kinds of API resources.
    pub const ALL: [Self; 5] = [Self::Rules, Self::Targets, Self::Metadata, Self::Exemplars, Self::Status];

    /// Name for warnings.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Rules => "rules",
            Self::Targets => "targets",
            Self::Metadata => "metadata",
            Self::Exemplars => "exemplars",
            Self::Status => "TSDB statistics",
        }
    }
}

/// A request for an API resource. Each variant documents the JSON format of its response.
#[derive(Clone, Debug, PartialEq)]
pub enum ApiResourceRequest {
    /// A list of rule groups as in `/api/v1/rules`.
    Rules(pb::RulesRequest),
    /// `{"active": […], "dropped": […]}`, with entries as in `/api/v1/targets`.
    Targets(pb::TargetsRequest),
    /// As `data` of `/api/v1/metadata`.
    Metadata(pb::MetricMetadataRequest),
    /// As `data` of `/api/v1/query_exemplars`.
    Exemplars(pb::ExemplarsRequest),
    /// By name of the head; each value as `data` of `/api/v1/status/tsdb`.
    Status(pb::TsdbStatisticsRequest),
}

impl ApiResourceRequest {
    /// Kind of the requested resource.
    pub fn resource(&self) -> ApiResource {
        match self {
            Self::Rules(_) => ApiResource::Rules,
            Self::Targets(_) => ApiResource::Targets,
            Self::Metadata(_) => ApiResource::Metadata,
            Self::Exemplars(_) => ApiResource::Exemplars,
            Self::Status(_) => ApiResource::Status,
        }
    }

    fn strategy(&self) -> pb::PartialResponseStrategy {
        match self {
            Self::Rules(r) => r.partial_response_strategy(),
            Self::Targets(r) => r.partial_response_strategy(),
            Self::Metadata(r) => r.partial_response_strategy(),
            Self::Exemplars(r) => r.partial_response_strategy(),
            Self::Status(r) => r.partial_response_strategy(),
        }
    }
}

/// A source of API resources.
#[async_trait]
pub trait ApiResourceSource: Send + Sync + 'static {
    /// Fetches a resource: one entry per source that has it, with warnings about missing data. `via` names the Koios
    /// clusters through which the request came.
    ///
    /// # Errors
    /// Only errors that fail the whole request.
    async fn fetch(
        &self,
        request: ApiResourceRequest,
        via: Vec<String>,
    ) -> Result<WithWarnings<Value>, Status>;

    /// The resources that this source offers.
    fn available(&self) -> Vec<ApiResource>;
}

/// The gRPC services for the five API resources.
#[derive(Clone)]
pub struct ApiResourceService {
    sources: ApiSources,
}

type ResourceStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl ApiResourceService {
    /// Services for these sources.
    pub fn new(sources: ApiSources) -> Self {
        Self { sources }
    }

    /// The rules service for a gRPC server.
    pub fn rules(&self) -> RulesServer<Self> {
        RulesServer::new(self.clone())
    }

    /// The targets service for a gRPC server.
    pub fn targets(&self) -> TargetsServer<Self> {
        TargetsServer::new(self.clone())
    }

    /// The metadata service for a gRPC server.
    pub fn metadata(&self) -> MetadataServer<Self> {
        MetadataServer::new(self.clone())
    }

    /// The exemplars service for a gRPC server.
    pub fn exemplars(&self) -> ExemplarsServer<Self> {
        ExemplarsServer::new(self.clone())
    }

    /// The status service for a gRPC server.
    pub fn status(&self) -> StatusServer<Self> {
        StatusServer::new(self.clone())
    }

    /// Fetches a resource. `encode` converts the JSON of one source to the parts of the response, and `message` wraps each.
    async fn respond<T, P: 'static, M: Send + 'static>(
        &self,
        request: Request<T>,
        resource: fn(T) -> ApiResourceRequest,
        encode: fn(&Value) -> Vec<P>,
        warning: fn(String) -> P,
        message: fn(Option<P>) -> M,
    ) -> Result<Response<ResourceStream<M>>, Status> {
        let (source, via) = (self.sources.of(&request)?, visited_clusters(request.metadata()));
        let request = resource(request.into_inner());
        let abort = is_abort_strategy(false, request.strategy());
        let fetched = source.resources().fetch(request, via).await?;
        check_warnings(&fetched.warnings, abort)?;
        let messages = koios_scheduler::compute(move || {
            let parts =
                fetched.found.iter().flat_map(encode).chain(fetched.warnings.into_iter().map(warning));
            Vec::from_iter(parts.map(|part| Ok(message(Some(part)))))
        });
        Ok(Response::new(Box::pin(stream::iter(
            messages.await.map_err(|e| Status::internal(e.to_string()))?,
        ))))
    }
}

#[tonic::async_trait]
impl Rules for ApiResourceService {
    type RulesStream = ResourceStream<pb::RulesResponse>;

    async fn rules(&self, r: Request<pb::RulesRequest>) -> Result<Response<Self::RulesStream>, Status> {
        use pb::rules_response::Result::{Group, Warning};
        let encode = |v: &Value| wire::groups(v).into_iter().map(Group).collect();
        self.respond(r, ApiResourceRequest::Rules, encode, Warning, |result| pb::RulesResponse { result })
            .await
    }
}

#[tonic::async_trait]
impl Targets for ApiResourceService {
    type TargetsStream = ResourceStream<pb::TargetsResponse>;

    async fn targets(&self, r: Request<pb::TargetsRequest>) -> Result<Response<Self::TargetsStream>, Status> {
        use pb::targets_response::Result::{Targets, Warning};
        let encode = |v: &Value| vec![Targets(wire::targets(v))];
        self.respond(r, ApiResourceRequest::Targets, encode, Warning, |result| pb::TargetsResponse { result })
            .await
    }
}

#[tonic::async_trait]
impl Metadata for ApiResourceService {
    type MetricMetadataStream = ResourceStream<pb::MetricMetadataResponse>;

    async fn metric_metadata(
        &self,
        r: Request<pb::MetricMetadataRequest>,
    ) -> Result<Response<Self::MetricMetadataStream>, Status> {
        use pb::metric_metadata_response::Result::{Metadata, Warning};
        let encode = |v: &Value| vec![Metadata(wire::metadata(v))];
        let message = |result| pb::MetricMetadataResponse { result };
        self.respond(r, ApiResourceRequest::Metadata, encode, Warning, message).await
    }
}

#[tonic::async_trait]
impl Exemplars for ApiResourceService {
    type ExemplarsStream = ResourceStream<pb::ExemplarsResponse>;

    async fn exemplars(
        &self,
        r: Request<pb::ExemplarsRequest>,
    ) -> Result<Response<Self::ExemplarsStream>, Status> {
        use pb::exemplars_response::Result::{Data, Warning};
        let encode = |v: &Value| wire::exemplars(v).into_iter().map(Data).collect();
        let message = |result| pb::ExemplarsResponse { result };
        self.respond(r, ApiResourceRequest::Exemplars, encode, Warning, message).await
    }
}

#[tonic::async_trait]
impl StatusRpc for ApiResourceService {
    type TSDBStatisticsStream = ResourceStream<pb::TsdbStatisticsResponse>;

    async fn tsdb_statistics(
        &self,
        r: Request<pb::TsdbStatisticsRequest>,
    ) -> Result<Response<Self::TSDBStatisticsStream>, Status> {
        use pb::tsdb_statistics_response::Result::{Statistics, Warning};
        let encode = |v: &Value| vec![Statistics(wire::statistics(v))];
        let message = |result| pb::TsdbStatisticsResponse { result };
        self.respond(r, ApiResourceRequest::Status, encode, Warning, message).await
    }
}
