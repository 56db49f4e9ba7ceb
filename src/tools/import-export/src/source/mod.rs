//! Reads raw samples from a running server, by the API that it has.
//!
//! | server | API |
//! |---|---|
//! | Prometheus, Mimir, Koios | remote read (`remote_read`) |
//! | Thanos | StoreAPI (`store_api`) |
//! | VictoriaMetrics | `/api/v1/export` (`victoria_metrics`) |
//!
//! Invariant: a window is complete or an error. Servers are asked not to answer with a part of their data.

mod grpc_transport;
mod remote_read;
mod store_api;
pub mod victoria_metrics;

use koios_chunk::Chunk;
use koios_model::Labels;
use koios_model::timestamp::rfc3339;
use koios_remote_api::WriteLimits;
use koios_remote_api::import::{ImportError, REFUSED_SERIES, TIME_MS_MIN, check_labels};
use koios_remote_api::read::checked_chunks::{checked, count_samples, repacked};
use koios_remote_api::read::chunked_response::can_be_sent;

use self::remote_read::RemoteRead;
use self::store_api::StoreApi;
use crate::selection::selector_text;
use crate::server::{Server, retrying};
use crate::sorter::{MEMORY_BYTES, Record, Sorter};
use crate::text::SLICE_MS;
use crate::{Fault, Reporter, Result, Selection, ServerAddress};

/// The earliest time at which VictoriaMetrics is asked for series, milliseconds. It takes 0 for the last minutes.
const VICTORIA_METRICS_MS_MIN: i64 = 1000;

enum Api {
    RemoteRead(RemoteRead),
    Store(StoreApi),
    VictoriaMetrics,
}

/// A server with samples.
pub(crate) struct Source {
    server: Server,
    api: Api,
}

/// Takes the series of one window from a server.
struct Collector<'a> {
    selection: &'a Selection,
    /// First and last time, inclusive.
    range: (i64, i64),
    limits: Option<WriteLimits>,
    sorter: Sorter,
}

impl Collector<'_> {
    /// Keeps the valid samples in the range.
    fn add(&mut self, labels: Labels, sent: Vec<Chunk>) -> Result {
        let (batch, mut chunks) = (&mut self.sorter.batch, Vec::with_capacity(sent.len()));
        for chunk in batch.of_series(|account| checked(&labels, sent, self.range, account)) {
            if can_be_sent(std::slice::from_ref(&chunk)) {
                chunks.push(chunk);
            } else {
                chunks.extend(repacked(&chunk, self.range).map_err(|why| ImportError::series(&labels, why))?);
            }
        }
        let Some((first, last)) = chunks.first().zip(chunks.last()) else { return Ok(()) };
        let (labels, replica) = self.selection.rename(labels);
        if let Some(Err(why)) = self.limits.map(|limits| check_labels(&labels, &limits)) {
            batch.skip(REFUSED_SERIES, count_samples(&chunks), Some((first.min_time, last.max_time)), || {
                why.to_string()
            });
            return Ok(());
        }
        self.sorter.push(Record { slice: 0, labels, replica, chunks })
    }
}

impl Source {
    /// Finds out which API the server has.
    pub async fn open(
        address: ServerAddress,
        selection: &Selection,
        reporter: &dyn Reporter,
    ) -> Result<Self> {
        let server = Server::new(address);
        let find_api = async || {
            Ok(if server.address.url.starts_with("grpc") {
                Api::Store(StoreApi::open(&server, selection, reporter).await?)
            } else if victoria_metrics::is_server(&server).await? {
                Api::VictoriaMetrics
            } else {
                Api::RemoteRead(RemoteRead::open(&server, selection, reporter).await?)
            })
        };
        let api = retrying(reporter, find_api).await?;
        Ok(Self { server, api })
    }

    /// The selected samples in an inclusive time range.
    pub async fn read(
        &self,
        selection: &Selection,
        range: (i64, i64),
        limits: Option<WriteLimits>,
        reporter: &dyn Reporter,
    ) -> Result<Sorter> {
        let mut collector = Collector { selection, range, limits, sorter: Sorter::new(MEMORY_BYTES) };
        for matchers in selection.server_selectors() {
            match &self.api {
                Api::RemoteRead(api) => api.read(&self.server, matchers, &mut collector).await?,
                Api::Store(api) => api.read(&self.server, &matchers, &mut collector, reporter).await?,
                Api::VictoriaMetrics => {
                    victoria_metrics::read(&self.server, &matchers, &mut collector).await?
                }
            }
        }
        Ok(collector.sorter)
    }

    /// A time from `start` on before which the server has no selected sample. It may be after `end`.
    pub async fn first_time(
        &self,
        selection: &Selection,
        start: Option<i64>,
        end: i64,
        reporter: &dyn Reporter,
    ) -> Result<i64> {
        let unknown =
            || self.server.error(Fault::Permanent, "it does not tell its oldest sample. Set --start");
        let earliest = match &self.api {
            Api::Store(api) => return start.or(api.oldest_ms).ok_or_else(unknown),
            Api::RemoteRead(api) if !api.has_exact_labels => return start.ok_or_else(unknown),
            Api::RemoteRead(_) => TIME_MS_MIN,
            Api::VictoriaMetrics => {
                victoria_metrics::first_accepted(&self.server, start.unwrap_or(0).max(0), reporter).await?
            }
        };
        let mut first = start.map_or(earliest, |start| start.max(earliest));
        // A server may say that a long range has series although no part of it has, so this is no bisection.
        let mut step_ms = end.saturating_sub(first) / 2;
        while step_ms >= SLICE_MS && first <= end {
            let ask = async || self.may_have_series(selection, first, end.min(first + step_ms)).await;
            // With a start, the search only saves time.
            let found = if start.is_some() { ask().await } else { retrying(reporter, ask).await };
            match found {
                Ok(false) => first += step_ms,
                Ok(true) => step_ms /= 2,
                Err(error) if error.fault() == Fault::Refused => step_ms /= 2,
                Err(_) if start.is_some() => break,
                Err(error) if error.fault() == Fault::Temporary => return Err(error),
                Err(error) => return Err(error.advise("Set --start")),
            }
        }
        // A server that claims series for all times, perhaps those of its remote read, would be read for 2,000 years.
        if start.is_none() && first == TIME_MS_MIN { Err(unknown()) } else { Ok(first) }
    }

    async fn may_have_series(&self, selection: &Selection, first: i64, last: i64) -> Result<bool> {
        let mut params = vec![("end", rfc3339(last)), ("limit", "1".to_owned())];
        // The label names of VictoriaMetrics are those of all times, and the series of Prometheus 2 have no limit.
        let (path, first) = if let Api::VictoriaMetrics = self.api {
            params.extend(selection.server_selectors().iter().map(|set| ("match[]", selector_text(set))));
            ("/series", first.max(VICTORIA_METRICS_MS_MIN))
        } else {
            ("/labels", first)
        };
        params.push(("start", rfc3339(first)));
        let reply = self.server.json(self.server.get(path, &params).await?).await?;
        let is_empty = |list: &str| reply[list].as_array().is_none_or(Vec::is_empty);
        Ok(!is_empty("data") || !is_empty("warnings") || reply["isPartial"] == true)
    }
}
