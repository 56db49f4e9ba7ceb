//! Reads from any component of Thanos by its StoreAPI.
//!
//! Series keep their external labels, because queries of Thanos show them too. Only raw samples are read. The client of
//! `koios_store` holds a whole response in memory, as a query needs it, so this one takes the messages one by one.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use koios_chunk::replicas::HOUR;
use koios_client::http_client::read_secret;
use koios_config::SecretSource;
use koios_model::Matcher;
use koios_model::timestamp::rfc3339;
use koios_proto::thanos as pb;
use koios_proto::thanos::info::InfoRequest;
use koios_proto::thanos::info::info_client::InfoClient;
use koios_proto::thanos::series_response::Result as Part;
use koios_proto::thanos::store_client::StoreClient;
use koios_store::storeapi::matchers_to_pb;
use koios_store::storeapi::series_frames::{chunk_from_pb, labels_from_pb};
use reqwest::{Method, Url};
use tonic::metadata::MetadataMap;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Extensions, Request, Status, Streaming};

use super::Collector;
use crate::server::Server;
use crate::{Fault, Reporter, Result, Selection, TransferError};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a message, bytes.
const MESSAGE_BYTES_MAX: usize = 128 << 20;

/// A connection to a component of Thanos.
pub(super) struct StoreApi {
    channel: Channel,
    /// Time of its oldest sample, if it tells one. Milliseconds.
    pub oldest_ms: Option<i64>,
    has_warned: Cell<bool>,
}

fn failure(server: &Server, status: &Status) -> TransferError {
    let fault = match status.code() {
        Code::ResourceExhausted | Code::InvalidArgument | Code::OutOfRange => Fault::Refused,
        Code::Unauthenticated | Code::PermissionDenied | Code::Unimplemented => Fault::Permanent,
        _ => Fault::Temporary,
    };
    let cause = std::iter::successors(std::error::Error::source(status), |error| error.source()).last();
    server.error(fault, cause.map_or_else(|| status.message().to_owned(), ToString::to_string))
}

/// A request with the credentials that one over HTTP would have.
async fn authorized<T>(server: &Server, message: T) -> Result<Request<T>> {
    let http = server.request(Method::GET, "", &[]).await?.build();
    let headers = http.map_err(|e| server.error(Fault::Permanent, e.without_url()))?.headers().clone();
    Ok(Request::from_parts(MetadataMap::from_headers(headers), Extensions::default(), message))
}

fn connect(server: &Server) -> std::result::Result<Channel, Box<dyn std::error::Error>> {
    let (url, tls) = (Url::parse(&server.address.url)?, &server.address.config.tls);
    let scheme = match url.scheme() {
        "grpc" => "http",
        "grpcs" => "https",
        _ => return Err("write grpc://HOST:PORT, or grpcs://HOST:PORT for TLS".into()),
    };
    let address =
        format!("{scheme}://{}:{}", url.host_str().unwrap_or_default(), url.port().unwrap_or(10901));
    let mut endpoint = Endpoint::from_shared(address)?.connect_timeout(CONNECT_TIMEOUT);
    if scheme == "https" {
        let pem =
            |source: &Option<SecretSource>, what| source.as_ref().map(|s| read_secret(s, what)).transpose();
        let mut config = match pem(&tls.ca, "CA")? {
            Some(ca) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca)),
            None => ClientTlsConfig::new().with_native_roots(),
        };
        if let Some((cert, key)) = pem(&tls.cert, "certificate")?.zip(pem(&tls.key, "key")?) {
            config = config.identity(Identity::from_pem(cert, key));
        }
        endpoint = endpoint.tls_config(tls.server_name.iter().fold(config, ClientTlsConfig::domain_name))?;
    }
    Ok(endpoint.connect_lazy())
}

impl StoreApi {
    pub async fn open(server: &Server, selection: &Selection, reporter: &dyn Reporter) -> Result<Self> {
        if server.address.tenant.is_some() {
            let why = "the StoreAPI has no tenants. Choose one with --match='{tenant_id=\"NAME\"}'";
            return Err(server.error(Fault::Permanent, why));
        }
        let channel = connect(server).map_err(|e| server.error(Fault::Permanent, e))?;
        let request = authorized(server, InfoRequest {}).await?;
        let info = server.wait(InfoClient::new(channel.clone()).info(request)).await?;
        let info = info.map_err(|e| failure(server, &e).advise("Name the gRPC port of Thanos"))?.into_inner();
        let store = info.store.ok_or_else(|| server.error(Fault::Permanent, "it has no StoreAPI"))?;
        let names = info.label_sets.iter().flat_map(|set| &set.labels).map(|label| &label.name);
        let kept = names.filter(|name| name.ends_with("replica") && !selection.dropped_labels.contains(name));
        for name in BTreeSet::from_iter(kept) {
            let why = "so each replica stays a series of its own. To merge them, set";
            reporter.note(&format!(
                "warning: the source has the external label {name:?}, {why} --drop-label={name}"
            ));
        }
        Ok(Self { channel, oldest_ms: Some(store.min_time).filter(|t| *t > 0), has_warned: Cell::new(false) })
    }

    pub async fn read(
        &self,
        server: &Server,
        matchers: &[Matcher],
        collector: &mut Collector<'_>,
        reporter: &dyn Reporter,
    ) -> Result {
        let (range, samples_before) = (collector.range, collector.sorter.samples);
        let mut stream = self.request(server, matchers, range, 0).await?;
        while let Some(all) = next_series(server, &mut stream).await? {
            for series in all {
                let chunks = series.chunks.into_iter().filter_map(|chunk| chunk_from_pb(chunk).transpose());
                let chunks = chunks.collect::<std::result::Result<_, _>>();
                collector.add(
                    labels_from_pb(&series.labels),
                    chunks.map_err(|e| server.error(Fault::Permanent, e))?,
                )?;
            }
        }
        if collector.sorter.samples > samples_before || self.has_warned.get() {
            return Ok(());
        }
        let mut stream = self.request(server, matchers, range, HOUR).await?;
        while let Some(all) = next_series(server, &mut stream).await? {
            if all.iter().flat_map(|series| &series.chunks).any(|chunk| chunk.count.is_some()) {
                let why = "which is left out. Koios can read it in the bucket of Thanos";
                reporter.note(&format!(
                    "warning: around {} the source has only downsampled data, {why}",
                    rfc3339(range.0)
                ));
                self.has_warned.set(true);
                break;
            }
        }
        Ok(())
    }

    async fn request(
        &self,
        server: &Server,
        matchers: &[Matcher],
        (min_time, max_time): (i64, i64),
        resolution_ms: i64,
    ) -> Result<Streaming<pb::SeriesResponse>> {
        let request = pb::SeriesRequest {
            min_time,
            max_time,
            matchers: matchers_to_pb(matchers),
            max_resolution_window: resolution_ms,
            aggregates: vec![if resolution_ms == 0 { pb::Aggr::Raw } else { pb::Aggr::Count }.into()],
            partial_response_disabled: true,
            partial_response_strategy: pb::PartialResponseStrategy::Abort.into(),
            ..pb::SeriesRequest::default()
        };
        let mut client = StoreClient::new(self.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let response = server.wait(client.series(authorized(server, request).await?)).await?;
        Ok(response.map_err(|e| failure(server, &e))?.into_inner())
    }
}

/// The series of the next message.
async fn next_series(
    server: &Server,
    stream: &mut Streaming<pb::SeriesResponse>,
) -> Result<Option<Vec<pb::Series>>> {
    let Some(message) = server.wait(stream.message()).await?.map_err(|e| failure(server, &e))? else {
        return Ok(None);
    };
    match message.result {
        Some(Part::Series(one)) => Ok(Some(vec![one])),
        Some(Part::Batch(batch)) => Ok(Some(batch.series)),
        Some(Part::Warning(why)) => {
            Err(server.error(Fault::Temporary, format!("the answer is incomplete: {why}")))
        }
        Some(Part::Hints(_)) | None => Ok(Some(Vec::new())),
    }
}
