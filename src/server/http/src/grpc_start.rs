//! Refuses the gRPC reads of clients while the node starts. It does not know all its data and peers yet, so results would
//! lack series. After `Unavailable`, clients repeat a call at another node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use koios_store::storeapi::SIDECAR_HEADER;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};

use crate::Readiness;

/// See the module documentation. Holds the `Readiness` of the node.
#[derive(Clone)]
pub struct RefuseWhileStarting(pub Arc<AtomicU8>);

impl RefuseWhileStarting {
    /// Applies it to all calls of a service.
    pub fn around<S>(&self, service: S) -> InterceptedService<S, Self> {
        InterceptedService::new(service, self.clone())
    }
}

impl Interceptor for RefuseWhileStarting {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        // Nodes that start together ask each other for their sidecars before they are ready.
        let is_for_sidecar = request.metadata().contains_key(SIDECAR_HEADER);
        if self.0.load(Ordering::Acquire) == Readiness::Starting as u8 && !is_for_sidecar {
            return Err(Status::unavailable("this node is starting. Try again, or ask another node"));
        }
        Ok(request)
    }
}
