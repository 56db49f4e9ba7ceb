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
}

/// A source of API resources.
#[async_trait]
pub trait ApiResourceSource: Send + Sync + 'static {
    /// Fetches a resource: one entry per source that has it, with warnings about missing data. `via` names the Koios
    /// clusters through which the request came.
    ///
    /// # Errors
    /// Only errors that fail the whole request.
    async fn fetch(&self, ask: ApiResourceRequest, via: Vec<String>) -> Result<WithWarnings<Value>, Status>;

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

    async fn respond<T, M: Send + 'static>(
        &self,
        request: Request<T>,
        strategy: impl Fn(&T) -> pb::PartialResponseStrategy,
        ask: impl Fn(T) -> ApiResourceRequest,
        found: impl Fn(&Value) -> Vec<M>,
        warning: impl Fn(String) -> M,
    ) -> Result<Response<ResourceStream<M>>, Status> {
        let side = self.sources.of(&request)?;
        let via = visited_clusters(request.metadata());
        let question = request.into_inner();
        let abort = is_abort_strategy(false, strategy(&question));
        let fetched = side.facts().fetch(ask(question), via).await?;
        check_warnings(&fetched.warnings, abort)?;
        let mut parts: Vec<M> = fetched.found.iter().flat_map(found).collect();
        parts.extend(fetched.warnings.into_iter().map(warning));
        Ok(Response::new(Box::pin(stream::iter(parts.into_iter().map(Ok)))))
    }
}

#[tonic::async_trait]
impl Rules for ApiResourceService {
    type RulesStream = ResourceStream<pb::RulesResponse>;

    async fn rules(&self, r: Request<pb::RulesRequest>) -> Result<Response<Self::RulesStream>, Status> {
        use pb::rules_response::Result as Part;
        let part = |p| pb::RulesResponse { result: Some(p) };
        let groups = |v: &Value| wire::groups(v).into_iter().map(|g| part(Part::Group(g))).collect();
        self.respond(
            r,
            |r| r.partial_response_strategy(),
            ApiResourceRequest::Rules,
            groups,
            |w| part(Part::Warning(w)),
        )
        .await
    }
}

#[tonic::async_trait]
impl Targets for ApiResourceService {
    type TargetsStream = ResourceStream<pb::TargetsResponse>;

    async fn targets(&self, r: Request<pb::TargetsRequest>) -> Result<Response<Self::TargetsStream>, Status> {
        use pb::targets_response::Result as Part;
        let part = |p| pb::TargetsResponse { result: Some(p) };
        let targets = |v: &Value| vec![part(Part::Targets(wire::targets(v)))];
        self.respond(
            r,
            |r| r.partial_response_strategy(),
            ApiResourceRequest::Targets,
            targets,
            |w| part(Part::Warning(w)),
        )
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
        use pb::metric_metadata_response::Result as Part;
        let part = |p| pb::MetricMetadataResponse { result: Some(p) };
        let metadata = |v: &Value| vec![part(Part::Metadata(wire::metadata(v)))];
        self.respond(
            r,
            |r| r.partial_response_strategy(),
            ApiResourceRequest::Metadata,
            metadata,
            |w| part(Part::Warning(w)),
        )
        .await
    }
}

#[tonic::async_trait]
impl Exemplars for ApiResourceService {
    type ExemplarsStream = ResourceStream<pb::ExemplarsResponse>;

    async fn exemplars(
        &self,
        r: Request<pb::ExemplarsRequest>,
    ) -> Result<Response<Self::ExemplarsStream>, Status> {
        use pb::exemplars_response::Result as Part;
        let part = |p| pb::ExemplarsResponse { result: Some(p) };
        let data = |v: &Value| wire::exemplars(v).into_iter().map(|d| part(Part::Data(d))).collect();
        self.respond(
            r,
            |r| r.partial_response_strategy(),
            ApiResourceRequest::Exemplars,
            data,
            |w| part(Part::Warning(w)),
        )
        .await
    }
}

#[tonic::async_trait]
impl StatusRpc for ApiResourceService {
    type TSDBStatisticsStream = ResourceStream<pb::TsdbStatisticsResponse>;

    async fn tsdb_statistics(
        &self,
        r: Request<pb::TsdbStatisticsRequest>,
    ) -> Result<Response<Self::TSDBStatisticsStream>, Status> {
        use pb::tsdb_statistics_response::Result as Part;
        let part = |p| pb::TsdbStatisticsResponse { result: Some(p) };
        let all = |v: &Value| vec![part(Part::Statistics(wire::statistics(v)))];
        self.respond(
            r,
            |r| r.partial_response_strategy(),
            ApiResourceRequest::Status,
            all,
            |w| part(Part::Warning(w)),
        )
        .await
    }
}
