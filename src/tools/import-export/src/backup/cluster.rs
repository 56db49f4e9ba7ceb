//! What a backup asks of a cluster, and the same over HTTP.

use bytes::Bytes;
use koios_compact::series_holdings::BlockComparison;
use koios_model::BlockId;
use koios_store::block_import::backup_list::{
    BACKUP_PATH, BackupList, CompareRequest, CompareResponse, HeldBlock, RESTORE_PATH,
};
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::server::{Server, retrying};
use crate::{Fault, Reporter, Result, ServerAddress, TransferError};

/// A cluster, through any of its nodes.
pub trait Cluster {
    /// Has the nodes write their recent samples, and lists all that they store.
    fn list(&self) -> impl Future<Output = Result<BackupList>>;
    /// Some bytes of a file. The fault is `Refused` if another node may have them.
    fn piece(
        &self,
        block: &HeldBlock,
        file: &str,
        offset: u64,
        length: u64,
    ) -> impl Future<Output = Result<Vec<u8>>>;
    /// Says which samples of a block the cluster lacks.
    fn compare(&self, request: &CompareRequest) -> impl Future<Output = Result<CompareResponse>>;
    /// Has the nodes delete what they have written for `list`. The next backup does that too.
    fn end(&self) -> impl Future<Output = ()>;
}

/// Compares the next batch of a block. Returns false if there was none.
pub(super) async fn compare_next(
    cluster: &impl Cluster,
    request: &mut CompareRequest,
    comparison: &mut BlockComparison,
) -> Result<bool> {
    request.batch = comparison.next_batch().map_err(damaged(request.block.ulid))?;
    let Some(batch) = &request.batch else { return Ok(false) };
    comparison.take(batch, &cluster.compare(request).await?.lacking);
    Ok(true)
}

/// For `map_err` after reading a block.
pub(super) fn damaged<E: std::fmt::Display>(id: BlockId) -> impl Fn(E) -> TransferError {
    move |why| TransferError::Block { id, why: why.to_string() }
}

/// The cluster at an address.
pub struct HttpCluster<'a> {
    pub(super) server: Server,
    pub(super) reporter: &'a dyn Reporter,
}

impl<'a> HttpCluster<'a> {
    /// Its requests are about all tenants, so they name none.
    pub fn new(address: ServerAddress, reporter: &'a dyn Reporter) -> Self {
        Self { server: Server::new(ServerAddress { tenant: None, ..address }), reporter }
    }

    /// Returns `data` of the response.
    pub(super) async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        params: &[(&str, String)],
        body: Bytes,
    ) -> Result<T> {
        let server = &self.server;
        let send = async || {
            let request = server.request(Method::POST, path, params).await?;
            let request = request.header("Content-Type", "application/octet-stream").body(body.clone());
            server.json(server.send(request).await?).await
        };
        let mut reply = retrying(self.reporter, send).await.map_err(super::needs_this_version)?;
        let unknown = |why| {
            server.error(Fault::Permanent, format!("{why}. Use the version of Koios that the node has"))
        };
        serde_json::from_value(reply["data"].take()).map_err(unknown)
    }
}

impl Cluster for HttpCluster<'_> {
    async fn list(&self) -> Result<BackupList> {
        self.post(BACKUP_PATH, &[], Bytes::new()).await
    }

    async fn piece(&self, block: &HeldBlock, file: &str, offset: u64, length: u64) -> Result<Vec<u8>> {
        let server = &self.server;
        let params = [
            ("node", block.node.clone()),
            ("block", block.id.clone()),
            ("file", file.to_owned()),
            ("offset", offset.to_string()),
            ("length", length.to_string()),
        ];
        retrying(self.reporter, async || server.body(server.get(BACKUP_PATH, &params).await?).await).await
    }

    async fn compare(&self, request: &CompareRequest) -> Result<CompareResponse> {
        self.post(RESTORE_PATH, &[("step", "compare".to_owned())], json!(request).to_string().into()).await
    }

    async fn end(&self) {
        if let Ok(request) = self.server.request(Method::DELETE, BACKUP_PATH, &[]).await {
            let _ = self.server.send(request).await;
        }
    }
}
