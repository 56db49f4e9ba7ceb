//! Reads from Prometheus, Mimir and Koios by remote read.
//!
//! Prometheus and Koios add their external labels to the series of a remote read, but not to those of a query. By default
//! they are removed again, so that queries give the same answers after the transfer. Koios leaves them out when it is
//! asked to. With Prometheus, a series that has such a label itself must keep it, so those are read separately.

use std::collections::BTreeMap;

use koios_chunk::SeriesChunks;
use koios_model::{Labels, MatchType, Matcher};
use koios_remote_api::SampleAccount;
use koios_remote_api::read::client::{FrameReader, ReadResponseLimits, decode_sampled, encode_request};
use koios_remote_api::read::{ReadQuery, ResponseType};
use reqwest::header::{CONTENT_ENCODING, CONTENT_TYPE};
use reqwest::{Method, Response};
use serde::Deserialize;
use serde_json::Value;

use super::Collector;
use crate::selection::{has_label, literal_regex};
use crate::server::{Server, content_type};
use crate::{Fault, Reporter, Result, Selection};

/// Maximum decompressed size of a response that is not streamed, bytes.
const SAMPLED_BYTES_MAX: u64 = 256 << 20;
/// Maximum number of external labels that series have too. Each doubles the number of requests.
const SHARED_LABELS_MAX: usize = 6;
const NO_REMOTE_READ: &str = "It has no remote read. For Mimir, end the URL with /prometheus. For Thanos, name its \
    gRPC port, as in grpc://thanos-query:10901";

/// What is known of a server with remote read.
pub(super) struct RemoteRead {
    /// Whether `/api/v1/labels` looks at all of a time range. Mimir may shorten the range without a warning.
    pub has_exact_labels: bool,
    /// The parameters of the URL, which only Koios knows.
    params: Vec<(&'static str, String)>,
    /// The external labels that are removed.
    external: Labels,
    /// The names of those that stored series have too.
    shared: Vec<String>,
}

/// The response for a path that not every server has; null if this one has not.
async fn optional_json(server: &Server, path: &str) -> Result<Value> {
    let read = async { server.json(server.get(path, &[]).await?).await };
    read.await.or_else(|error| if error.fault() == Fault::Temporary { Err(error) } else { Ok(Value::Null) })
}

/// The external labels in the text of a configuration as Prometheus prints it.
fn external_labels(yaml: &str) -> Option<Labels> {
    #[derive(Deserialize)]
    struct Global {
        #[serde(default)]
        external_labels: BTreeMap<String, String>,
    }
    // The rest may be large, and has nothing of use.
    let section = yaml.lines().skip_while(|line| *line != "global:").skip(1);
    let section = Vec::from_iter(section.take_while(|line| line.is_empty() || line.starts_with(' ')));
    koios_config::yaml::read::<Global>(&section.join("\n"))
        .ok()
        .map(|global| Labels::from_pairs(global.external_labels))
}

impl RemoteRead {
    pub async fn open(server: &Server, selection: &Selection, reporter: &dyn Reporter) -> Result<Self> {
        let mut api = Self {
            has_exact_labels: true,
            params: Vec::new(),
            external: Labels::empty(),
            shared: Vec::new(),
        };
        let nothing =
            ReadQuery { matchers: vec![Matcher::equal("__name__", "koios_probe")], ..ReadQuery::default() };
        match api.request(server, &nothing).await {
            Err(error) if error.fault() == Fault::NoRoute => return Err(error.advise(NO_REMOTE_READ)),
            Err(error) if error.fault() == Fault::Permanent => return Err(error),
            _ => {}
        }
        let build = optional_json(server, "/status/buildinfo").await?;
        if build["data"]["application"] == "Koios" {
            let external = selection.keeps_external_labels.to_string();
            api.params = vec![("partial_response", "false".to_owned()), ("external_labels", external)];
            return Ok(api);
        }
        let config = optional_json(server, "/status/config").await?;
        let external =
            config["data"]["yaml"].as_str().filter(|yaml| !yaml.is_empty()).and_then(external_labels);
        api.has_exact_labels = external.is_some();
        if external.is_none() && build["data"]["application"].is_null() && !selection.keeps_external_labels {
            reporter.note(
                "warning: the source does not show its configuration, so series keep its external labels",
            );
        }
        api.external = external.filter(|_| !selection.keeps_external_labels).unwrap_or_default();
        if api.external.is_empty() {
            return Ok(api);
        }
        let stored = server.json(server.get("/labels", &[]).await?).await?;
        let names = stored["data"].as_array().into_iter().flatten().filter_map(Value::as_str);
        api.shared = names.filter(|name| api.external.get(name).is_some()).map(str::to_owned).collect();
        if api.shared.len() > SHARED_LABELS_MAX {
            let why = "too many of its external labels are labels of series too. Set --keep-external-labels";
            return Err(server.error(Fault::Permanent, why));
        }
        let why = "are left out, as in its queries. --keep-external-labels adds them to each series";
        reporter.note(&format!("the external labels of the source, {}, {why}", api.external));
        Ok(api)
    }

    pub async fn read(
        &self,
        server: &Server,
        matchers: Vec<Matcher>,
        collector: &mut Collector<'_>,
    ) -> Result {
        // Prometheus takes equality with an external label for the absence of that label.
        let as_in_queries = |m: Matcher| match m.kind {
            MatchType::Equal if self.external.get(&m.name) == Some(&m.value) => {
                Matcher::new(MatchType::Regex, &m.name, literal_regex(&m.value)).unwrap_or(m)
            }
            _ => m,
        };
        let matchers = Vec::from_iter(matchers.into_iter().map(as_in_queries));
        for subset in 0..1_u32 << self.shared.len() {
            let is_own =
                |name: &str| self.shared.iter().zip(0..).any(|(n, bit)| n == name && subset >> bit & 1 == 1);
            let condition =
                |name: &String| if is_own(name) { has_label(name) } else { Matcher::equal(name, "") };
            let matchers = matchers.iter().cloned().chain(self.shared.iter().map(condition)).collect();
            let (mint, maxt) = collector.range;
            let response =
                self.request(server, &ReadQuery { mint, maxt, matchers, ..ReadQuery::default() }).await?;
            let account = collector.sorter.batch.account.clone();
            let add = |series: SeriesChunks| {
                let labels = series.labels.filtered(|name| self.external.get(name).is_none() || is_own(name));
                collector.add(labels, series.chunks)
            };
            receive(server, response, account, add).await?;
        }
        Ok(())
    }

    async fn request(&self, server: &Server, query: &ReadQuery) -> Result<Response> {
        let request = server.request(Method::POST, "/read", &self.params).await?;
        let request =
            request.header(CONTENT_TYPE, "application/x-protobuf").header(CONTENT_ENCODING, "snappy");
        let body = encode_request(query, ResponseType::Chunks);
        let response =
            server.send(request.header("X-Prometheus-Remote-Read-Version", "0.1.0").body(body)).await?;
        match content_type(&response) {
            kind if kind.contains("protobuf") => Ok(response),
            kind => {
                Err(server
                    .error(Fault::NoRoute, format!("a remote read was answered with the type {kind:?}")))
            }
        }
    }
}

/// Passes the series of a response of either type to `add`.
async fn receive(
    server: &Server,
    mut response: Response,
    account: SampleAccount,
    mut add: impl FnMut(SeriesChunks) -> Result,
) -> Result {
    if !content_type(&response).contains("streamed") {
        let limits = ReadResponseLimits { series: u64::MAX, bytes: SAMPLED_BYTES_MAX };
        let all = decode_sampled(&server.body(response).await?, &limits, Some(&account));
        return all.map_err(|e| server.error(Fault::Refused, e))?.into_iter().try_for_each(add);
    }
    // A server that fails in the middle of a response appends its message to the frames.
    let damaged = |e| server.error(Fault::Temporary, e);
    let mut frames = FrameReader::new(ReadResponseLimits { series: u64::MAX, bytes: u64::MAX })
        .with_account(Some(account));
    while let Some(piece) = server.piece(&mut response).await? {
        frames.push(&piece).map_err(damaged)?;
        frames.take().into_iter().try_for_each(&mut add)?;
    }
    frames.finish().map(drop).map_err(damaged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_labels_are_those_of_the_global_section() {
        let yaml = "global:\n  scrape_interval: 1m\n  external_labels:\n    a: \"1\"\n    b: 'x: y'\nruntime:\n  gogc: 75\n";
        assert_eq!(external_labels(yaml), Some(Labels::from_pairs([("a", "1"), ("b", "x: y")])));
        assert_eq!(external_labels("global:\n  scrape_interval: 1m\n"), Some(Labels::empty()));
    }
}
