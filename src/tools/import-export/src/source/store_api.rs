//! Reads from any component of Thanos by its StoreAPI.
//!
//! Series keep their external labels, because queries of Thanos show them too. Only raw samples are read. The client of
//! `koios_store` holds a whole response in memory, as a query needs it, so this one takes the messages one by one.

use std::cell::Cell;
use std::collections::BTreeSet;

use koios_chunk::replicas::HOUR;
use koios_model::Matcher;
use koios_model::timestamp::rfc3339;
use koios_proto::thanos as pb;
use koios_proto::thanos::info::InfoRequest;
use koios_proto::thanos::info::info_client::InfoClient;
use koios_proto::thanos::series_response::Result as Part;
use koios_proto::thanos::store_client::StoreClient;
use koios_remote_api::read::checked_chunks::count_damaged;
use koios_store::storeapi::matchers_to_pb;
use koios_store::storeapi::series_frames::{chunk_from_pb, frame_labels};
use tonic::{Code, Status, Streaming};

use super::Collector;
use super::grpc_transport::GrpcTransport;
use crate::server::Server;
use crate::{Fault, Reporter, Result, Selection, TransferError};

/// Maximum size of a message, bytes.
const MESSAGE_BYTES_MAX: usize = 128 << 20;

/// What is known of a component of Thanos.
pub(super) struct StoreApi {
    /// Time of its oldest sample, if it tells one. Milliseconds.
    pub oldest_ms: Option<i64>,
    has_warned: Cell<bool>,
}

fn failure(server: &Server, status: &Status) -> TransferError {
    let causes = || std::iter::successors(std::error::Error::source(status), |error| error.source());
    if let Some(TransferError::Server { why, fault, .. }) =
        causes().find_map(|error| error.downcast_ref::<TransferError>())
    {
        return server.error(*fault, why);
    }
    let fault = match status.code() {
        Code::ResourceExhausted | Code::InvalidArgument | Code::OutOfRange => Fault::Refused,
        Code::Unauthenticated | Code::PermissionDenied => Fault::Permanent,
        Code::Unimplemented => Fault::NoRoute,
        _ => Fault::Temporary,
    };
    server.error(fault, causes().last().map_or_else(|| status.message().to_owned(), ToString::to_string))
}

impl StoreApi {
    pub async fn open(server: &Server, selection: &Selection, reporter: &dyn Reporter) -> Result<Self> {
        if server.address.tenant.is_some() {
            let why = "the StoreAPI has no tenants. Choose one with --match='{tenant_id=\"NAME\"}'";
            return Err(server.error(Fault::Permanent, why));
        }
        let info = server.wait(InfoClient::new(GrpcTransport(server)).info(InfoRequest {})).await?;
        let advised = |error: TransferError| match error.fault() {
            Fault::Permanent => error,
            _ => error.advise("Check that this is the gRPC port of Thanos, and whether it needs grpcs://"),
        };
        let info = info.map_err(|e| advised(failure(server, &e)))?.into_inner();
        let store = info.store.ok_or_else(|| server.error(Fault::Permanent, "it has no StoreAPI"))?;
        let names = info.label_sets.iter().flat_map(|set| &set.labels).map(|label| &label.name);
        let kept = names.filter(|name| name.ends_with("replica") && !selection.dropped_labels.contains(name));
        for name in BTreeSet::from_iter(kept) {
            let why = "so each replica stays a series of its own. To merge them, set";
            reporter.note(&format!(
                "warning: the source has the external label {name:?}, {why} --drop-label={name}"
            ));
        }
        Ok(Self { oldest_ms: Some(store.min_time).filter(|t| *t > 0), has_warned: Cell::new(false) })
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
                let damaged = |e| failure(server, &Status::internal(format!("a series is damaged: {e}")));
                let (labels, mut chunks) = (frame_labels(&series).map_err(damaged)?, Vec::new());
                for chunk in series.chunks {
                    let times = (chunk.min_time, chunk.max_time);
                    match chunk_from_pb(chunk) {
                        Ok(chunk) => chunks.extend(chunk),
                        Err(why) => collector
                            .sorter
                            .batch
                            .of_series(|account| count_damaged(account, &labels, 1, times, &why.to_string())),
                    }
                }
                collector.add(labels, chunks)?;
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
        let mut client = StoreClient::new(GrpcTransport(server)).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let response = server.wait(client.series(request)).await?;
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
