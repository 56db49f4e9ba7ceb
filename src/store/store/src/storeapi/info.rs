//! StoreAPI info service: the producers of this endpoint's data, their time ranges, and the API resources it offers.

use koios_model::Labels;
use koios_proto::thanos as pb;
use koios_proto::thanos::info as ipb;
use koios_proto::thanos::info::info_server::{Info, InfoServer};
use koios_tenant::TenantAccess;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use crate::endpoints::site::SiteInfo;
use crate::storeapi::api_resources::ApiResource;
use crate::storeapi::client::{EndpointInfo, KOIOS_HEADER};
use crate::storeapi::series_frames::labels_to_pb;
use crate::storeapi::{ApiSource, ApiSources, SIDECAR_HEADER, SINCE_HEADER, SLOTS_HEADER, TsdbInfo};

/// Maximum number of producers that are listed. If there are more, none is listed, and clients ask this endpoint
/// whatever their matchers are.
const STREAMS_MAX: usize = 10_000;

/// Describes this cluster as a site, to a client with this access. `None` if it is a plain store to that client.
pub type DescribeSite = Box<dyn Fn(Option<&TenantAccess>) -> Option<SiteInfo> + Send + Sync>;

/// Serves the description of this endpoint.
pub struct InfoService {
    sources: ApiSources,
    site: DescribeSite,
}

impl InfoService {
    /// A service for these sources.
    pub fn new(sources: ApiSources, site: DescribeSite) -> Self {
        Self { sources, site }
    }

    /// The service for a gRPC server.
    pub fn into_server(self) -> InfoServer<Self> {
        InfoServer::new(self)
    }
}

fn label_set(labels: &Labels) -> pb::LabelSet {
    pb::LabelSet { labels: labels_to_pb(labels) }
}

fn store_info(streams: &[TsdbInfo]) -> ipb::StoreInfo {
    let tsdb = |s: &TsdbInfo| ipb::TsdbInfo {
        labels: Some(label_set(&s.labels)),
        min_time: s.mint,
        max_time: s.maxt,
    };
    ipb::StoreInfo {
        // No data yet: a range that overlaps with none.
        min_time: streams.iter().map(|s| s.mint).min().unwrap_or(i64::MAX),
        max_time: streams.iter().map(|s| s.maxt).max().unwrap_or(i64::MIN),
        supports_sharding: true,
        supports_without_replica_labels: true,
        tsdb_infos: streams.iter().map(tsdb).collect(),
        supports_projections: false,
    }
}

/// Adds the API resources that are offered.
fn with_offers(info: ipb::InfoResponse, offers: &[ApiResource], range: (i64, i64)) -> ipb::InfoResponse {
    let has = |offer| offers.contains(&offer);
    ipb::InfoResponse {
        rules: has(ApiResource::Rules).then_some(ipb::RulesInfo {}),
        targets: has(ApiResource::Targets).then_some(ipb::TargetsInfo {}),
        metric_metadata: has(ApiResource::Metadata).then_some(ipb::MetricMetadataInfo {}),
        exemplars: has(ApiResource::Exemplars)
            .then_some(ipb::ExemplarsInfo { min_time: range.0, max_time: range.1 }),
        status: has(ApiResource::Status).then_some(ipb::StatusInfo {}),
        ..info
    }
}

/// Description of this node's sidecar only.
fn sidecar_info(known: EndpointInfo) -> ipb::InfoResponse {
    let stream = |l: &Labels| TsdbInfo { labels: l.clone(), mint: known.mint, maxt: known.maxt };
    let streams: Vec<TsdbInfo> = known.label_sets.iter().map(stream).collect();
    let info = ipb::InfoResponse {
        label_sets: known.label_sets.iter().map(label_set).collect(),
        component_type: known.kind,
        store: known.has_store.then(|| ipb::StoreInfo {
            min_time: known.mint,
            max_time: known.maxt,
            ..store_info(&streams)
        }),
        ..ipb::InfoResponse::default()
    };
    with_offers(info, &known.offers, (known.mint, known.maxt))
}

#[tonic::async_trait]
impl Info for InfoService {
    async fn info(&self, request: Request<ipb::InfoRequest>) -> Result<Response<ipb::InfoResponse>, Status> {
        let (cluster, resources) = match self.sources.of(&request)? {
            ApiSource::Cluster(cluster, resources) => (cluster, resources),
            ApiSource::Sidecar(source) => {
                let marked = |metadata: &mut tonic::metadata::MetadataMap| {
                    metadata.insert(SIDECAR_HEADER, MetadataValue::from_static("1"));
                };
                let known = source.info().await.map_err(|mut away| {
                    marked(away.metadata_mut());
                    away
                })?;
                let since = known.continuous_since;
                let mut response = Response::new(sidecar_info(known));
                marked(response.metadata_mut());
                if let Some(since) = since {
                    response.metadata_mut().insert(SINCE_HEADER, MetadataValue::from(since));
                }
                return Ok(response);
            }
        };
        let mut streams = cluster.tsdb_infos();
        let mut store = store_info(&streams);
        if streams.len() > STREAMS_MAX {
            streams.clear();
            store.tsdb_infos.clear();
        }
        // Thanos ignores an empty set, and would then take the others for all that there is.
        if streams.iter().any(|s| s.labels.is_empty()) {
            streams.clear();
        }
        let site = request.metadata().get(SLOTS_HEADER).and_then(|_| (self.site)(request.extensions().get()));
        let site = site.filter(|site| site.producers.len() <= STREAMS_MAX);
        let info = ipb::InfoResponse {
            label_sets: streams.iter().map(|s| label_set(&s.labels)).collect(),
            component_type: "query".to_owned(),
            store: Some(store),
            query: Some(ipb::QueryApiInfo {}),
            koios_site: site.and_then(|site| serde_json::to_vec(&site).ok()).unwrap_or_default(),
            ..ipb::InfoResponse::default()
        };
        let range = (0, i64::MAX);
        let offers = if super::is_for_tenant(&request) { Vec::new() } else { resources.available() };
        let mut response = Response::new(with_offers(info, &offers, range));
        for key in [KOIOS_HEADER, SLOTS_HEADER] {
            response.metadata_mut().insert(key, MetadataValue::from_static("1"));
        }
        Ok(response)
    }
}
