//! Requests the rules, targets, metadata, exemplars and statistics of an endpoint.

use std::time::Duration;

use koios_proto::thanos as pb;
use serde_json::Value;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::{EndpointClient, EndpointTransport, ONLY_SERIES, with_timeout};
use crate::storeapi::api_resources::ApiResourceRequest;
use crate::storeapi::{WithWarnings, api_resources_pb};

/// Maximum number of messages in a response.
const RESOURCE_MESSAGES_MAX: usize = 100_000;

impl EndpointClient {
    /// Requests an API resource, in the JSON format that `ApiResourceRequest` documents.
    ///
    /// # Errors
    /// When the endpoint does not answer in time, or sends more than `RESOURCE_MESSAGES_MAX` messages.
    pub async fn api_resource(
        &self,
        request: ApiResourceRequest,
        via: &[String],
        timeout: Duration,
    ) -> Result<WithWarnings<Value>, Status> {
        let channel = match &self.transport {
            EndpointTransport::Grpc(channel) | EndpointTransport::SidecarOfPeer(channel) => channel.clone(),
            EndpointTransport::LocalSidecar(source) => {
                return with_timeout(timeout, source.fetch(request, via.to_vec())).await;
            }
            EndpointTransport::RemoteRead(_) => return Err(Status::unimplemented(ONLY_SERIES)),
        };
        with_timeout(timeout, self.fetch_resource(channel, request, via, timeout)).await
    }

    async fn fetch_resource(
        &self,
        channel: Channel,
        request: ApiResourceRequest,
        via: &[String],
        timeout: Duration,
    ) -> Result<WithWarnings<Value>, Status> {
        use pb::exemplars_response::Result as Exemplars;
        use pb::metric_metadata_response::Result as Metadata;
        use pb::rules_response::Result as Rules;
        use pb::targets_response::Result as Targets;
        use pb::tsdb_statistics_response::Result as Statistics;
        match request {
            ApiResourceRequest::Rules(r) => {
                let mut client = pb::rules_client::RulesClient::new(channel)
                    .max_decoding_message_size(super::MESSAGE_BYTES_MAX);
                let stream = client.rules(self.sign(r, via, timeout)).await?.into_inner();
                let fetched = collect_stream(stream, |m| match m.result? {
                    Rules::Group(g) => Some(Ok(api_resources_pb::group_json(&g))),
                    Rules::Warning(w) => Some(Err(w)),
                });
                let fetched = fetched.await?;
                Ok(WithWarnings { found: vec![Value::Array(fetched.found)], warnings: fetched.warnings })
            }
            ApiResourceRequest::Targets(r) => {
                let mut client = pb::targets_client::TargetsClient::new(channel)
                    .max_decoding_message_size(super::MESSAGE_BYTES_MAX);
                let stream = client.targets(self.sign(r, via, timeout)).await?.into_inner();
                collect_stream(stream, |m| match m.result? {
                    Targets::Targets(t) => {
                        Some(Ok(api_resources_pb::mask_targets(api_resources_pb::targets_json(&t))))
                    }
                    Targets::Warning(w) => Some(Err(w)),
                })
                .await
            }
            ApiResourceRequest::Metadata(r) => {
                let mut client = pb::metadata_client::MetadataClient::new(channel)
                    .max_decoding_message_size(super::MESSAGE_BYTES_MAX);
                let stream = client.metric_metadata(self.sign(r, via, timeout)).await?.into_inner();
                collect_stream(stream, |m| match m.result? {
                    Metadata::Metadata(t) => Some(Ok(api_resources_pb::metadata_json(&t))),
                    Metadata::Warning(w) => Some(Err(w)),
                })
                .await
            }
            ApiResourceRequest::Exemplars(r) => {
                let mut client = pb::exemplars_client::ExemplarsClient::new(channel)
                    .max_decoding_message_size(super::MESSAGE_BYTES_MAX);
                let stream = client.exemplars(self.sign(r, via, timeout)).await?.into_inner();
                let fetched = collect_stream(stream, |m| match m.result? {
                    Exemplars::Data(d) => Some(Ok(api_resources_pb::exemplars_json(&d))),
                    Exemplars::Warning(w) => Some(Err(w)),
                });
                let fetched = fetched.await?;
                Ok(WithWarnings { found: vec![Value::Array(fetched.found)], warnings: fetched.warnings })
            }
            ApiResourceRequest::Status(r) => {
                let mut client = pb::status_client::StatusClient::new(channel)
                    .max_decoding_message_size(super::MESSAGE_BYTES_MAX);
                let stream = client.tsdb_statistics(self.sign(r, via, timeout)).await?.into_inner();
                collect_stream(stream, |m| match m.result? {
                    Statistics::Statistics(s) => Some(Ok(api_resources_pb::statistics_json(&s))),
                    Statistics::Warning(w) => Some(Err(w)),
                })
                .await
            }
        }
    }
}

/// Collects all messages of a response stream, with data and warnings separated.
async fn collect_stream<M>(
    mut stream: Streaming<M>,
    read: impl Fn(M) -> Option<Result<Value, String>>,
) -> Result<WithWarnings<Value>, Status> {
    let mut fetched = WithWarnings { found: Vec::new(), warnings: Vec::new() };
    while let Some(message) = stream.message().await? {
        match read(message) {
            Some(Ok(value)) => fetched.found.push(value),
            Some(Err(warning)) => fetched.warnings.push(warning),
            None => {}
        }
        if fetched.found.len() + fetched.warnings.len() > RESOURCE_MESSAGES_MAX {
            return Err(Status::resource_exhausted(format!(
                "the answer has more than {RESOURCE_MESSAGES_MAX} parts"
            )));
        }
    }
    Ok(fetched)
}
