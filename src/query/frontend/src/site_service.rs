//! Serves other Koios clusters that have this one as a site: rows of a query, and the version of the data below them.
//!
//! Both come in one reply, so that a refresh of a dashboard takes one round trip. `ClientAdmission` bounds them.

use std::sync::Arc;
use std::time::Duration;

use koios_proto::site::site_server::{Site, SiteServer};
use koios_proto::site::{SiteReply, SiteRequest};
use koios_query::coordinator::sites::site_wire::encode_versions;
use koios_scheduler::request_queue::RequestKind;
use koios_store::storeapi::client_admission::ClientAdmission;
use koios_store::storeapi::visited_clusters;
use koios_tenant::TenantAccess;
use tonic::{Request, Response, Status};

use crate::frontend::{Frontend, PEER_TIMEOUT};
use crate::range_query::WINDOWS_MAX;
use crate::version::VersionRequest;

/// Further requests wait until their time is over.
const REQUESTS_MAX: usize = 32;

/// See the module documentation.
pub struct SiteService {
    frontend: Arc<Frontend>,
    admission: ClientAdmission,
}

impl SiteService {
    /// The service for a gRPC server.
    pub fn server(frontend: Arc<Frontend>) -> SiteServer<Self> {
        let admission = ClientAdmission::new(REQUESTS_MAX, frontend.clock.clone());
        SiteServer::new(Self { frontend, admission }).max_encoding_message_size(usize::MAX)
    }

    /// As `SiteReply::versions`.
    async fn versions(&self, request: Option<&VersionRequest>) -> Option<Vec<u64>> {
        let mut version =
            self.frontend.version(&self.frontend.querier.view(), request?, &[], PEER_TIMEOUT).await.ok()?;
        // The caller does not learn whether steps over such blocks can be joined.
        if !version.kinds.is_plain() {
            version.steps.clear();
        }
        version.steps.push(version.whole);
        Some(version.steps)
    }
}

#[tonic::async_trait]
impl Site for SiteService {
    async fn evaluate(&self, request: Request<SiteRequest>) -> Result<Response<SiteReply>, Status> {
        let (querier, via) = (&self.frontend.querier, visited_clusters(request.metadata()));
        let tenants = request.extensions().get::<TenantAccess>().map(|access| access.scope.clone());
        if request.get_ref().cluster != (querier.coordinator().endpoints.cluster)() {
            return Err(Status::invalid_argument("this node belongs to another cluster"));
        }
        let kind = match &request.get_ref().query {
            None => RequestKind::Small,
            Some(query) if query.reads_old_data => RequestKind::Blocks,
            Some(_) => RequestKind::Head,
        };
        // The caller ends the request when its time is over.
        let _permit = self.admission.admit(&request, kind, Duration::MAX).await?;
        let SiteRequest { query, version, .. } = request.into_inner();
        let is_valid = |asked: &VersionRequest| asked.steps.is_valid() && asked.windows.len() <= WINDOWS_MAX;
        let asked = VersionRequest::of_site(&version).filter(is_valid);
        let before = self.versions(asked.as_ref()).await.unwrap_or_default();
        let Some(query) = query else {
            return Ok(Response::new(SiteReply {
                versions: encode_versions(&before),
                ..SiteReply::default()
            }));
        };
        let trace = koios_query::QueryTrace::default();
        let reply = querier.evaluate_share(query, tenants, via, trace.clone()).await?;
        // After a failure the rows may have the values of another replica.
        let after =
            self.versions(asked.as_ref().filter(|_| !before.is_empty() && !trace.has_failures())).await;
        let after = after.filter(|after| after.len() == before.len()).unwrap_or_default();
        let versions =
            before.into_iter().zip(after).map(|(before, after)| if before == after { before } else { 0 });
        Ok(Response::new(SiteReply { versions: encode_versions(&Vec::from_iter(versions)), ..reply }))
    }
}
