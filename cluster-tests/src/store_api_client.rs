//! Client for a node's StoreAPI that behaves like a Thanos Querier.

use koios_proto::thanos as pb;
use koios_proto::thanos::store_client::StoreClient;
use koios_store::storeapi::series_frames::frame_labels;
use tonic::Status;
use tonic::transport::Channel;

use crate::Node;

/// Client for one node.
pub struct StoreApiClient {
    /// The connection, also for other services.
    pub channel: Channel,
}

/// The response to a request for series, in the order received.
#[derive(Debug, Default)]
pub struct StoreApiResponse {
    /// Received frames.
    pub series: Vec<pb::Series>,
    /// Warnings about missing data.
    pub warnings: Vec<String>,
    /// Number of messages with several frames.
    pub batches: usize,
}

impl StoreApiClient {
    /// Connects to a running node.
    pub async fn to(node: &Node) -> Self {
        let address = format!("http://{}:{}", node.spec.ip, node.spec.ports[1]);
        Self { channel: Channel::from_shared(address).expect("address").connect().await.expect("connection") }
    }

    /// Requests series.
    ///
    /// # Errors
    /// Those of the node, at once or within the response.
    pub async fn series(&self, request: pb::SeriesRequest) -> Result<StoreApiResponse, Status> {
        use pb::series_response::Result as Part;
        let mut client = StoreClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let mut stream = client.series(request).await?.into_inner();
        let mut came = StoreApiResponse::default();
        while let Some(message) = stream.message().await? {
            match message.result.expect("a part") {
                Part::Series(one) => came.series.push(one),
                Part::Batch(batch) => {
                    came.batches += 1;
                    came.series.extend(batch.series);
                }
                Part::Warning(words) => came.warnings.push(words),
                Part::Hints(_) => {}
            }
        }
        Ok(came)
    }

    /// Requests label names.
    ///
    /// # Errors
    /// Those of the node.
    pub async fn names(&self, request: pb::LabelNamesRequest) -> Result<pb::LabelNamesResponse, Status> {
        Ok(StoreClient::new(self.channel.clone()).label_names(request).await?.into_inner())
    }

    /// Requests the values of a label.
    ///
    /// # Errors
    /// Those of the node.
    pub async fn values(&self, request: pb::LabelValuesRequest) -> Result<pb::LabelValuesResponse, Status> {
        Ok(StoreClient::new(self.channel.clone()).label_values(request).await?.into_inner())
    }
}

/// Builds a label matcher for a StoreAPI request.
pub fn matcher(kind: pb::label_matcher::Type, name: &str, value: &str) -> pb::LabelMatcher {
    pb::LabelMatcher { r#type: kind.into(), name: name.to_owned(), value: value.to_owned() }
}

/// The label sets as text.
pub fn shown(series: &[pb::Series]) -> Vec<String> {
    series.iter().map(|s| frame_labels(s).expect("labels").to_string()).collect()
}
