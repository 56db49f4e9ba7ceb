//! The handlers of the calls that this node answers, by name.
//!
//! Bound: `BLOCKING_MAX` threads for each synchronous handler. Further calls of that name wait.

use std::collections::HashMap;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use koios_proto::peer as pb;
use parking_lot::RwLock;
use tokio::sync::Semaphore;
use tonic::Streaming;

use crate::NodeReports;
use crate::call::{Body, CallRefusal, PeerCall};
use crate::health_calls::HealthExchange;

const BLOCKING_MAX: usize = 8;

type Encoded = Result<Vec<u8>, CallRefusal>;

enum Handler {
    Async(Box<dyn Fn(Vec<u8>) -> BoxFuture<'static, Encoded> + Send + Sync>),
    Blocking(Arc<dyn Fn(Vec<u8>) -> Encoded + Send + Sync>, Arc<Semaphore>),
    Stream(Box<dyn Fn(Vec<u8>, Frames) -> BoxFuture<'static, Encoded> + Send + Sync>),
}

/// The bytes that follow the request of a streamed call.
pub struct Frames(pub(crate) Streaming<pb::CallRequest>);

impl Frames {
    /// The next frame. `None` may also mean that the caller gave up, so the request must say how much follows.
    ///
    /// # Errors
    /// If the connection failed.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, CallRefusal> {
        let message = self.0.message().await.map_err(|e| CallRefusal::Unavailable(e.message().to_owned()))?;
        Ok(message.map(|message| message.body))
    }
}

/// The calls that this node answers. Clones share the handlers.
#[derive(Clone, Default)]
pub struct PeerCalls {
    handlers: Arc<RwLock<HashMap<&'static str, Arc<Handler>>>>,
    pub(crate) health: HealthExchange,
}

impl PeerCalls {
    /// What the nodes say of themselves.
    pub fn reports(&self) -> &NodeReports {
        &self.health.reports
    }

    /// Answers `C` on the network threads, so `handler` must not block. It is dropped if the caller gives up.
    pub fn register<C: PeerCall, F>(&self, handler: impl Fn(C::Request) -> F + Send + Sync + 'static)
    where
        F: Future<Output = Result<C::Response, CallRefusal>> + Send + 'static,
    {
        let run = move |body| respond(decode(body).map(&handler));
        self.insert(C::NAME, Handler::Async(Box::new(run)));
    }

    /// Answers `C` on a thread that may block.
    pub fn register_blocking<C: PeerCall>(
        &self,
        handler: impl Fn(C::Request) -> Result<C::Response, CallRefusal> + Send + Sync + 'static,
    ) {
        let run = move |body| encode(handler(decode(body)?)?);
        self.insert(C::NAME, Handler::Blocking(Arc::new(run), Arc::new(Semaphore::new(BLOCKING_MAX))));
    }

    /// Answers `PeerClients::stream` of `C` on the network threads.
    pub fn register_stream<C: PeerCall, F>(
        &self,
        handler: impl Fn(C::Request, Frames) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Result<C::Response, CallRefusal>> + Send + 'static,
    {
        let run = move |body, frames| respond(decode(body).map(|request| handler(request, frames)));
        self.insert(C::NAME, Handler::Stream(Box::new(run)));
    }

    /// Calls this node's own handler.
    ///
    /// # Errors
    /// The refusal of the handler.
    pub async fn call<C: PeerCall>(&self, request: &C::Request) -> Result<C::Response, CallRefusal> {
        let body = request.encode().map_err(CallRefusal::Invalid)?;
        Body::decode(self.answer(C::NAME, body).await?).map_err(CallRefusal::failed)
    }

    /// Calls this node's own handler on the current thread.
    ///
    /// # Errors
    /// The refusal of the handler; `NoAnswer` unless it was registered with `register_blocking`.
    pub fn call_blocking<C: PeerCall>(&self, request: &C::Request) -> Result<C::Response, CallRefusal> {
        let body = request.encode().map_err(CallRefusal::Invalid)?;
        match self.handler(C::NAME).as_deref() {
            Some(Handler::Blocking(run, _)) => Body::decode(run(body)?).map_err(CallRefusal::failed),
            _ => Err(CallRefusal::NoAnswer),
        }
    }

    pub(crate) async fn answer(&self, name: &str, body: Vec<u8>) -> Encoded {
        match self.handler(name).as_deref() {
            Some(Handler::Async(run)) => run(body).await,
            Some(Handler::Blocking(run, threads)) => {
                // The work of a busy tenant waits in its own share, where it must not keep a thread from others.
                let permit = if koios_scheduler::gives_way() {
                    None
                } else {
                    threads.clone().acquire_owned().await.ok()
                };
                let run = run.clone();
                let work = koios_scheduler::compute(move || {
                    let _permit = permit;
                    run(body)
                });
                // A panic must not look like a refusal, which callers take for a decision.
                work.await.unwrap_or_else(|error| Err(CallRefusal::Unavailable(error.to_string())))
            }
            Some(Handler::Stream(_)) | None => Err(CallRefusal::NoAnswer),
        }
    }

    pub(crate) async fn answer_stream(&self, name: &str, body: Vec<u8>, frames: Frames) -> Encoded {
        match self.handler(name).as_deref() {
            Some(Handler::Stream(run)) => run(body, frames).await,
            _ => Err(CallRefusal::NoAnswer),
        }
    }

    fn handler(&self, name: &str) -> Option<Arc<Handler>> {
        self.handlers.read().get(name).cloned()
    }

    fn insert(&self, name: &'static str, handler: Handler) {
        let earlier = self.handlers.write().insert(name, Arc::new(handler));
        debug_assert!(earlier.is_none(), "BUG: the call {name} has two handlers");
    }
}

fn decode<T: Body>(body: Vec<u8>) -> Result<T, CallRefusal> {
    T::decode(body).map_err(CallRefusal::Invalid)
}

fn encode(response: impl Body) -> Encoded {
    response.into_bytes().map_err(CallRefusal::failed)
}

fn respond<T: Body>(
    work: Result<impl Future<Output = Result<T, CallRefusal>> + Send + 'static, CallRefusal>,
) -> BoxFuture<'static, Encoded> {
    async move {
        let work = work?;
        encode(work.await?)
    }
    .boxed()
}
