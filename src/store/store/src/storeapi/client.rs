//! StoreAPI client for one endpoint: a Thanos component or another Koios cluster.
//!
//! Owns the connection, the endpoint's description (`EndpointInfo`), the check whether a request concerns it, its
//! series as chunks, and its API resources. The sidecar of a peer is reached through that peer in the same way, and
//! this node's own sidecar by direct calls. `endpoints` decides which endpoints exist, and the querier when they are
//! asked. Responses are checked, not trusted. Bounds: the caller's timeout and limits for series and bytes; `CONNECT_TIMEOUT`
//! to connect.

mod resources;
mod tls;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use koios_chunk::{Aggregate, Chunk, SeriesChunks};
use koios_model::{Labels, MatchType, Matcher, ReplicaSlot};
use koios_proto::prost::Message;
use koios_proto::site::site_client::SiteClient;
use koios_proto::site::{SiteReply, SiteRequest};
use koios_proto::thanos as pb;
use koios_proto::thanos::info::info_client::InfoClient;
use koios_proto::thanos::info::{InfoRequest, InfoResponse};
use koios_proto::thanos::store_client::StoreClient;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

pub use self::tls::TlsSettings;
use crate::endpoints::EndpointError;
use crate::endpoints::remote_source::RemoteSource;
use crate::endpoints::site::SiteInfo;
use crate::served_block::REPLICA_LABEL;
use crate::storeapi::api_resources::ApiResource;
use crate::storeapi::series_frames::{aggregates_to_pb, chunk_from_pb, frame_labels, labels_from_pb};
use crate::storeapi::{
    PeerAccess, RequestSigner, SIDECAR_HEADER, SINCE_HEADER, SLOTS_HEADER, STORED_MERGED_SLOT,
    STORED_SLOT_LABEL, SeriesRequest, SidecarSource, VIA_HEADER, WithWarnings, matchers_to_pb,
};
use koios_peer_calls::cancelled_calls::may_cancel;
use koios_peer_calls::peer_connector::Dialer;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Keepalive interval, and how long its answer may take before the connection is closed.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// Requested maximum number of series per response message.
const BATCH: i64 = 64;
/// Largest description or API resource, bytes. Thanos sends all targets in one message.
const MESSAGE_BYTES_MAX: usize = 512 << 20;
const ONLY_SERIES: &str = "remote read has only series";
/// Metadata key that marks a Koios endpoint.
pub const KOIOS_HEADER: &str = "x-koios";

/// What an endpoint reported about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointInfo {
    /// Component type, as Thanos names it.
    pub kind: String,
    /// External labels of its producers; empty means that it may have any series.
    pub label_sets: Vec<Labels>,
    /// Time of its oldest sample, milliseconds.
    pub mint: i64,
    /// Time of its newest sample, milliseconds.
    pub maxt: i64,
    /// Whether it serves series.
    pub has_store: bool,
    /// If it is another Koios cluster: the label that carries its slots, which can be deduplicated exactly.
    pub slot_label: Option<&'static str>,
    /// API resources that it offers.
    pub offers: Vec<ApiResource>,
    /// Since when it has collected samples without a restart, wall-clock milliseconds. Only sidecars of Koios nodes
    /// know it.
    pub continuous_since: Option<i64>,
    /// If it is a Koios cluster that evaluates parts of queries.
    pub site: Option<Arc<SiteInfo>>,
    /// The name of its group of equal endpoints. This is from the configuration.
    pub group: Option<String>,
}

impl EndpointInfo {
    fn from_pb(info: InfoResponse, slot_label: Option<&'static str>, continuous_since: Option<i64>) -> Self {
        let labels = |set: &pb::LabelSet| labels_from_pb(&set.labels);
        let offered = [
            info.rules.is_some(),
            info.targets.is_some(),
            info.metric_metadata.is_some(),
            info.exemplars.is_some(),
            info.status.is_some(),
        ];
        let store = info.store;
        // A Koios cluster without external labels lists its producers only here.
        let producers = store.iter().flat_map(|s| &s.tsdb_infos).flat_map(|tsdb| &tsdb.labels);
        let producers = producers.filter(|_| slot_label.is_some() && info.label_sets.is_empty());
        Self {
            kind: info.component_type,
            label_sets: info.label_sets.iter().chain(producers).map(labels).collect(),
            mint: store.as_ref().map_or(i64::MAX, |s| s.min_time),
            maxt: store.as_ref().map_or(i64::MIN, |s| s.max_time),
            has_store: store.is_some(),
            slot_label,
            offers: ApiResource::ALL.into_iter().zip(offered).filter(|(_, is)| *is).map(|(o, _)| o).collect(),
            continuous_since,
            site: serde_json::from_slice(&info.koios_site).ok().map(Arc::new),
            group: None,
        }
    }

    /// Whether `other` has the same data for the times that it announces.
    pub fn has_copy_in(&self, other: &Self) -> bool {
        self.group.is_some()
            && self.group == other.group
            && self.label_sets.iter().all(|set| other.label_sets.contains(set))
            && self.label_sets.is_empty() == other.label_sets.is_empty()
    }

    /// Whether the endpoint may have matching data: the time ranges overlap, and at least one of its label sets
    /// contradicts no matcher.
    pub fn may_match(&self, request: &SeriesRequest) -> bool {
        // Another Koios cluster matches only stored labels for us, and its series may have the name of its slot label.
        let is_slot = |name: &str| self.slot_label == Some(STORED_SLOT_LABEL) && name == REPLICA_LABEL;
        let fits = |set: &Labels| {
            request.matchers.iter().all(|m| is_slot(&m.name) || set.get(&m.name).is_none_or(|v| m.matches(v)))
        };
        let labels = self.label_sets.is_empty() || self.label_sets.iter().any(fits);
        self.has_store && self.mint <= request.maxt && request.mint <= self.maxt && labels
    }

    /// The matchers to send. Stores refuse a request whose matchers all concern external labels.
    fn matchers_to_send(&self, request: &SeriesRequest) -> Vec<pb::LabelMatcher> {
        let mut out = matchers_to_pb(&request.matchers);
        let external = |name: &str| self.label_sets.iter().any(|set| set.get(name).is_some());
        if request.matchers.iter().all(|m| external(&m.name)) {
            let any = Matcher::new(MatchType::NotEqual, "__name__", "").expect("BUG: no regexp to be wrong");
            out.extend(matchers_to_pb(&[any]));
        }
        out
    }
}

/// Limits for one response.
pub struct ResponseLimits<'a> {
    /// Maximum time to wait.
    pub timeout: Duration,
    /// Maximum number of series.
    pub series_max: u64,
    /// Accounts for this many received bytes; returns false when that exceeds the limit.
    pub take: &'a (dyn Fn(u64) -> bool + Send + Sync),
}

impl ResponseLimits<'_> {
    fn charge_bytes(&self, chunks: &[Chunk]) -> Result<(), Status> {
        if (self.take)(chunks.iter().map(|c| c.data.len() as u64 + 16).sum()) {
            Ok(())
        } else {
            Err(Status::resource_exhausted("the response is larger than the query may fetch"))
        }
    }

    fn check_series(&self, series: usize) -> Result<(), Status> {
        if series as u64 <= self.series_max {
            Ok(())
        } else {
            Err(Status::resource_exhausted("the response has more series than the query may fetch"))
        }
    }
}

/// How an endpoint is reached.
#[derive(Clone)]
enum EndpointTransport {
    Grpc(Channel),
    /// The sidecar of the peer at the other end of the connection.
    SidecarOfPeer(Channel),
    LocalSidecar(Arc<dyn SidecarSource>),
    RemoteRead(Arc<dyn RemoteSource>),
}

/// Client of one endpoint.
#[derive(Clone)]
pub struct EndpointClient {
    address: String,
    transport: EndpointTransport,
    /// Signs requests to peers.
    signer: Option<RequestSigner>,
    /// The address that is connected to: `address`, or another node of that site.
    node: String,
    /// How often the endpoint has moved to a new connection.
    moves: u64,
    tls: Option<TlsSettings>,
    received_bytes: Arc<AtomicU64>,
}

impl std::fmt::Debug for EndpointClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.address)
    }
}

fn endpoint(address: &str) -> Result<Endpoint, EndpointError> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|e| EndpointError::unusable(address, e))?;
    Ok(may_cancel(endpoint)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_INTERVAL))
}

impl EndpointClient {
    /// A client for `address` (`host:port`). It connects at the first request.
    ///
    /// # Errors
    /// When the address is invalid, or the TLS settings cannot be used.
    pub fn new(address: &str, tls: Option<TlsSettings>) -> Result<Self, EndpointError> {
        let endpoint = endpoint(address)?.connect_timeout(CONNECT_TIMEOUT);
        let channel = match &tls {
            Some(tls) => tls.channel(endpoint, address)?,
            None => endpoint.connect_lazy(),
        };
        Ok(Self { tls, ..Self::over(address, EndpointTransport::Grpc(channel)) })
    }

    fn over(address: &str, transport: EndpointTransport) -> Self {
        let (signer, moves, tls, received_bytes) = Default::default();
        Self {
            address: address.to_owned(),
            node: address.to_owned(),
            moves,
            transport,
            signer,
            tls,
            received_bytes,
        }
    }

    /// A client for an entry of the configuration that has no usable address. Nothing can listen where it would connect.
    pub(crate) fn without_address(name: &str) -> Self {
        let channel = Channel::from_static("http://127.0.0.1:0").connect_lazy();
        Self { node: String::new(), ..Self::over(name, EndpointTransport::Grpc(channel)) }
    }

    pub(crate) fn has_address(&self) -> bool {
        !self.node.is_empty()
    }

    /// A client for the same endpoint with a new connection to one of its nodes. `None` if that is no address, or if the
    /// endpoint is not reached by one.
    pub(crate) fn to_node(&self, node: &str) -> Option<Self> {
        let EndpointTransport::Grpc(_) = self.transport else { return None };
        let Self { node, transport, .. } = Self::new(node, self.tls.clone()).ok()?;
        Some(Self { node, moves: self.moves + 1, transport, ..self.clone() })
    }

    /// Differs between the clients of an endpoint before and after `to_node`.
    pub(crate) fn route(&self) -> (&str, u64) {
        (&self.node, self.moves)
    }

    /// A client for the same endpoint and node with other TLS settings.
    pub(crate) fn with_tls(&self, tls: Option<TlsSettings>) -> Result<Self, EndpointError> {
        let Self { tls, transport, .. } = Self::new(&self.node, tls)?;
        Ok(Self { tls, transport, ..self.clone() })
    }

    /// The address that it connects to.
    pub fn node(&self) -> &str {
        &self.node
    }

    /// A client for the sidecar of the peer at `address`.
    ///
    /// # Errors
    /// As `new`.
    pub fn to_sidecar_of(address: &str, access: Option<PeerAccess>) -> Result<Self, EndpointError> {
        let dialer = Dialer::new(
            address.parse::<std::net::SocketAddr>().map_err(|e| EndpointError::unusable(address, e))?,
            CONNECT_TIMEOUT,
        );
        let (signer, connector) = access.map(|access| (access.signer, access.connector)).unzip();
        let transport = EndpointTransport::SidecarOfPeer(dialer.channel(&endpoint(address)?, connector));
        Ok(Self { signer, ..Self::over(address, transport) })
    }

    /// A client for this node's own sidecar; `address` is the address of this node.
    pub fn local_sidecar(address: &str, source: Arc<dyn SidecarSource>) -> Self {
        Self::over(address, EndpointTransport::LocalSidecar(source))
    }

    pub(crate) fn remote_read(source: Arc<dyn RemoteSource>) -> Self {
        Self::over(source.name(), EndpointTransport::RemoteRead(source.clone()))
    }

    /// The server, if it is asked by remote read.
    pub fn remote_source(&self) -> Option<&dyn RemoteSource> {
        if let EndpointTransport::RemoteRead(source) = &self.transport { Some(&**source) } else { None }
    }

    /// Address of the endpoint.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Requests the endpoint's description.
    ///
    /// # Errors
    /// When it does not answer in time. `FailedPrecondition` when the peer that was asked for its sidecar has none.
    pub async fn info(&self, timeout: Duration) -> Result<EndpointInfo, Status> {
        let channel = match &self.transport {
            EndpointTransport::Grpc(channel) | EndpointTransport::SidecarOfPeer(channel) => channel,
            EndpointTransport::LocalSidecar(source) => return with_timeout(timeout, source.info()).await,
            EndpointTransport::RemoteRead(_) => return Err(Status::unimplemented(ONLY_SERIES)),
        };
        let mut client = InfoClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let response = with_timeout(timeout, client.info(self.sign(InfoRequest {}, &[], timeout))).await?;
        let marks = [(SLOTS_HEADER, STORED_SLOT_LABEL), (KOIOS_HEADER, REPLICA_LABEL)];
        let slot_label =
            marks.into_iter().find(|(key, _)| response.metadata().contains_key(*key)).map(|mark| mark.1);
        let since = response.metadata().get(SINCE_HEADER).and_then(|v| v.to_str().ok()?.parse().ok());
        Ok(EndpointInfo::from_pb(response.into_inner(), slot_label, since))
    }

    fn sign<T>(&self, message: T, via: &[String], timeout: Duration) -> Request<T> {
        let mut call = Request::new(message);
        call.set_timeout(timeout);
        if let Ok(via) = MetadataValue::try_from(via.join(",")) {
            call.metadata_mut().insert(VIA_HEADER, via);
        }
        call.metadata_mut().insert(SLOTS_HEADER, MetadataValue::from_static("1"));
        if matches!(self.transport, EndpointTransport::SidecarOfPeer(_)) {
            call.metadata_mut().insert(SIDECAR_HEADER, MetadataValue::from_static("1"));
        }
        koios_peer_calls::continue_request(call.metadata_mut());
        if let Some(signer) = &self.signer {
            signer(call.metadata_mut());
        }
        call
    }

    /// Requests series. Of downsampled chunks only the aggregates `wanted` are returned.
    ///
    /// # Errors
    /// When the endpoint does not answer in time, or the response is invalid or too large.
    pub async fn series(
        &self,
        info: &EndpointInfo,
        request: &SeriesRequest,
        wanted: &[Aggregate],
        limits: &ResponseLimits<'_>,
    ) -> Result<WithWarnings<SeriesChunks>, Status> {
        let channel = match &self.transport {
            EndpointTransport::Grpc(channel) | EndpointTransport::SidecarOfPeer(channel) => channel,
            EndpointTransport::LocalSidecar(source) => {
                return read_local_sidecar(&**source, request, limits).await;
            }
            EndpointTransport::RemoteRead(source) => {
                return source.series(request, limits).await.map_err(|e| Status::unavailable(e.to_string()));
            }
        };
        let call = pb::SeriesRequest {
            min_time: request.mint,
            max_time: request.maxt,
            matchers: info.matchers_to_send(request),
            max_resolution_window: request.max_resolution_ms,
            aggregates: match request.max_resolution_ms {
                0 => vec![pb::Aggr::Raw.into()],
                _ => aggregates_to_pb(wanted),
            },
            partial_response_strategy: pb::PartialResponseStrategy::Warn.into(),
            skip_chunks: request.labels_only,
            response_batch_size: BATCH,
            ..pb::SeriesRequest::default()
        };
        with_timeout(limits.timeout, async {
            let mut client = StoreClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
            let mut stream = client.series(self.sign(call, &request.via, limits.timeout)).await?.into_inner();
            let mut fetched = WithWarnings { found: Vec::new(), warnings: Vec::new() };
            while let Some(response) = stream.message().await? {
                self.merge_response(self.counted(response), info, &mut fetched, limits)?;
            }
            fetched.found.iter_mut().for_each(|s| sort_dedup_chunks(&mut s.chunks));
            Ok(fetched)
        })
        .await
    }

    fn merge_response(
        &self,
        response: pb::SeriesResponse,
        info: &EndpointInfo,
        fetched: &mut WithWarnings<SeriesChunks>,
        limits: &ResponseLimits<'_>,
    ) -> Result<(), Status> {
        use pb::series_response::Result as Part;
        let frames = match response.result {
            Some(Part::Series(one)) => vec![one],
            Some(Part::Batch(batch)) => batch.series,
            Some(Part::Warning(warning)) => {
                fetched.warnings.push(warning);
                return Ok(());
            }
            Some(Part::Hints(_)) | None => return Ok(()),
        };
        for frame in frames {
            let labels =
                frame_labels(&frame).map_err(|e| Status::internal(format!("a series is damaged: {e}")))?;
            let (labels, slot) = extract_replica_slot(labels, info.slot_label);
            let mut chunks = Vec::with_capacity(frame.chunks.len());
            for chunk in frame.chunks {
                let read = chunk_from_pb(chunk).map_err(|e| Status::data_loss(format!("{labels}: {e}")))?;
                chunks.extend(read);
            }
            limits.charge_bytes(&chunks)?;
            match fetched.found.last_mut() {
                Some(last) if last.labels == labels && last.slot == slot => last.chunks.extend(chunks),
                _ => fetched.found.push(SeriesChunks { labels, slot, chunks }),
            }
            limits.check_series(fetched.found.len())?;
        }
        Ok(())
    }

    /// Requests the label names (`name` empty) or the values of label `name`.
    ///
    /// # Errors
    /// When the endpoint does not answer in time.
    pub async fn label_values(
        &self,
        request: &SeriesRequest,
        name: &str,
        timeout: Duration,
    ) -> Result<WithWarnings<String>, Status> {
        let channel = match &self.transport {
            EndpointTransport::Grpc(channel) | EndpointTransport::SidecarOfPeer(channel) => channel,
            EndpointTransport::LocalSidecar(source) => {
                return with_timeout(timeout, source.label_values(request.clone(), name)).await;
            }
            EndpointTransport::RemoteRead(_) => return Err(Status::unimplemented(ONLY_SERIES)),
        };
        let mut client = StoreClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        let matchers = matchers_to_pb(&request.matchers);
        let (start, end) = (request.mint, request.maxt);
        if name.is_empty() {
            let call = pb::LabelNamesRequest { start, end, matchers, ..Default::default() };
            let response = client.label_names(self.sign(call, &request.via, timeout));
            let response = self.counted(with_timeout(timeout, response).await?.into_inner());
            return Ok(WithWarnings { found: response.names, warnings: response.warnings });
        }
        let label = name.to_owned();
        let call = pb::LabelValuesRequest { label, start, end, matchers, ..Default::default() };
        let response = client.label_values(self.sign(call, &request.via, timeout));
        let response = self.counted(with_timeout(timeout, response).await?.into_inner());
        Ok(WithWarnings { found: response.values, warnings: response.warnings })
    }

    /// Asks a site to evaluate parts of a query, or for the version of its data.
    ///
    /// # Errors
    /// When it does not answer in time, or with more than `bytes_max`.
    pub async fn evaluate(
        &self,
        request: SiteRequest,
        via: &[String],
        timeout: Duration,
        bytes_max: usize,
    ) -> Result<SiteReply, Status> {
        let EndpointTransport::Grpc(channel) = &self.transport else {
            return Err(Status::unimplemented("it is no site"));
        };
        let mut client = SiteClient::new(channel.clone()).max_decoding_message_size(bytes_max);
        let reply = with_timeout(timeout, client.evaluate(self.sign(request, via, timeout))).await?;
        Ok(self.counted(reply.into_inner()))
    }

    fn counted<M: Message>(&self, message: M) -> M {
        self.received_bytes.fetch_add(message.encoded_len() as u64, Ordering::Relaxed);
        message
    }

    /// Size of the series, rows and labels that it has sent so far.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }
}

/// Reads series from this node's own sidecar.
async fn read_local_sidecar(
    source: &dyn SidecarSource,
    request: &SeriesRequest,
    limits: &ResponseLimits<'_>,
) -> Result<WithWarnings<SeriesChunks>, Status> {
    let fetched = with_timeout(limits.timeout, source.series(request.clone())).await?;
    limits.check_series(fetched.found.len())?;
    fetched.found.iter().try_for_each(|s| limits.charge_bytes(&s.chunks))?;
    Ok(fetched)
}

/// Sorts the chunks by time and removes duplicates.
fn sort_dedup_chunks(chunks: &mut Vec<Chunk>) {
    chunks.sort_by(|a, b| (a.min_time, a.max_time, &a.data).cmp(&(b.min_time, b.max_time, &b.data)));
    chunks.dedup();
}

/// Separates the replica slot from the labels of another Koios cluster's series.
fn extract_replica_slot(labels: Labels, slot_label: Option<&str>) -> (Labels, ReplicaSlot) {
    let slot = slot_label.and_then(|name| match labels.get(name)? {
        STORED_MERGED_SLOT => Some(ReplicaSlot::MERGED),
        number => number.parse().ok().filter(|number| *number < ReplicaSlot::MAX).map(ReplicaSlot),
    });
    match slot {
        Some(slot) => (labels.without(slot_label.as_slice()), slot),
        None => (labels, ReplicaSlot::FOREIGN),
    }
}

async fn with_timeout<T>(
    timeout: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let waited = tokio::time::timeout(timeout, call).await;
    waited.unwrap_or_else(|_| Err(Status::deadline_exceeded(format!("no answer within {timeout:?}"))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(sets: &[&[(&str, &str)]]) -> EndpointInfo {
        EndpointInfo {
            kind: "sidecar".into(),
            label_sets: sets.iter().map(|s| Labels::from_pairs(s.iter().copied())).collect(),
            mint: 100,
            maxt: 200,
            has_store: true,
            slot_label: None,
            offers: Vec::new(),
            continuous_since: None,
            group: None,
            site: None,
        }
    }

    fn request(mint: i64, maxt: i64, name: &str, value: &str) -> SeriesRequest {
        let matchers = vec![Matcher::new(MatchType::Equal, name, value).unwrap()];
        SeriesRequest { mint, maxt, matchers, ..SeriesRequest::default() }
    }

    #[test]
    fn the_slots_of_another_cluster_keep_their_order() {
        let slot = |value| {
            extract_replica_slot(Labels::from_pairs([(STORED_SLOT_LABEL, value)]), Some(STORED_SLOT_LABEL)).1
        };
        assert!(["0", STORED_MERGED_SLOT, "1", "7", "8"].map(slot).is_sorted_by(|a, b| a < b));
        assert_eq!(STORED_MERGED_SLOT.parse(), Ok(0u8));
    }

    #[test]
    fn who_is_concerned() {
        let eu = info(&[&[("cluster", "eu"), ("replica", "a")], &[("cluster", "us")]]);
        assert!(eu.may_match(&request(0, 100, "job", "x")) && eu.may_match(&request(200, 300, "job", "x")));
        assert!(!eu.may_match(&request(0, 99, "job", "x")) && !eu.may_match(&request(201, 300, "job", "x")));
        assert!(
            eu.may_match(&request(0, 300, "cluster", "us"))
                && !eu.may_match(&request(0, 300, "cluster", "ap"))
        );
        assert!(
            eu.may_match(&request(0, 300, "replica", "zz")),
            "a label that one set does not have excludes nothing"
        );
        assert!(info(&[]).may_match(&request(0, 300, "cluster", "ap")), "it may have anything");
        assert_eq!(eu.matchers_to_send(&request(0, 1, "job", "x")).len(), 1);
        assert_eq!(
            eu.matchers_to_send(&request(0, 1, "cluster", "eu")).len(),
            2,
            "stores want one on their own labels"
        );
    }

    #[test]
    fn slots_of_another_koios_stay_slots() {
        let labels = Labels::from_pairs([("a", "b"), (REPLICA_LABEL, "1")]);
        assert_eq!(
            extract_replica_slot(labels.clone(), Some(REPLICA_LABEL)),
            (Labels::from_pairs([("a", "b")]), ReplicaSlot(1))
        );
        assert_eq!(extract_replica_slot(labels.clone(), None), (labels, ReplicaSlot::FOREIGN));
        let named = Labels::from_pairs([(REPLICA_LABEL, "a")]);
        assert_eq!(extract_replica_slot(named.clone(), Some(REPLICA_LABEL)), (named, ReplicaSlot::FOREIGN));
    }
}
