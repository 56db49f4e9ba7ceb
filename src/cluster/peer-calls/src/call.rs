//! What a call between nodes is: its name, its request and response, and why a node refuses it.

use std::fmt::Display;
use std::marker::PhantomData;

use koios_proto::prost::Message;
use koios_proto::prost::bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Status;

use crate::ChannelPurpose;

/// A call between nodes. `peer_call!` declares one.
pub trait PeerCall: 'static {
    /// The name on the wire. Nodes of different versions must agree on it.
    const NAME: &'static str;
    /// How the call is sent.
    const KIND: CallKind;
    /// What the caller sends; `()` if nothing.
    type Request: Body;
    /// What the caller gets; `()` if nothing.
    type Response: Body;
}

/// Declares types that implement `PeerCall`, each as `Type = Kind("name", Request) -> Response;`.
#[macro_export]
macro_rules! peer_call {
    ($($(#[$doc:meta])* $vis:vis $call:ident = $kind:ident($name:expr, $request:ty) -> $response:ty;)+) => {$(
        $(#[$doc])*
        $vis struct $call;

        impl $crate::PeerCall for $call {
            const NAME: &'static str = $name;
            const KIND: $crate::CallKind = $crate::CallKind::$kind;
            type Request = $request;
            type Response = $response;
        }
    )+};
}

/// How a call is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// Sent a second time if its connection ends.
    Read,
    /// Sent at most once.
    Action,
    /// Like `Read`, but part of a query, so it takes the connection of queries.
    Query,
    /// Like `Read`, but with samples, so it takes the connection of writes.
    Write,
}

impl CallKind {
    pub(crate) fn channel(self) -> ChannelPurpose {
        match self {
            Self::Read | Self::Action => ChannelPurpose::Control,
            Self::Query => ChannelPurpose::Queries,
            Self::Write => ChannelPurpose::Writes,
        }
    }
}

/// A request or a response. Every serde type is one, as JSON.
pub trait Body: Sized + Send + Sync + 'static {
    /// The bytes on the wire.
    ///
    /// # Errors
    /// If the value has no JSON form.
    fn encode(&self) -> serde_json::Result<Vec<u8>>;

    /// Like `encode`, without a copy where the value is bytes already.
    ///
    /// # Errors
    /// If the value has no JSON form.
    fn into_bytes(self) -> serde_json::Result<Vec<u8>> {
        self.encode()
    }

    /// Reads the bytes on the wire.
    ///
    /// # Errors
    /// If the bytes are not a value of this type.
    fn decode(bytes: Vec<u8>) -> serde_json::Result<Self>;

    /// The body as a JSON value, to be merged with others. That of a `Json` keeps the fields that this version lacks.
    ///
    /// # Errors
    /// If the body is not JSON.
    fn into_value(self) -> serde_json::Result<serde_json::Value> {
        serde_json::from_slice(&self.into_bytes()?)
    }
}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Body for T {
    fn encode(&self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(self)
    }

    fn decode(bytes: Vec<u8>) -> serde_json::Result<Self> {
        serde_json::from_slice(&bytes)
    }
}

/// A `T` that stays encoded, for callers that pass it on or parse it on another thread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Json<T>(Vec<u8>, PhantomData<fn() -> T>);

impl<T: Serialize> Json<T> {
    /// A value as JSON text.
    ///
    /// # Errors
    /// If the value has no JSON form.
    pub fn new(value: &T) -> Result<Self, CallRefusal> {
        serde_json::to_vec(value).map(|bytes| Self(bytes, PhantomData)).map_err(CallRefusal::failed)
    }
}

impl<T: DeserializeOwned> Json<T> {
    /// Decodes the value.
    ///
    /// # Errors
    /// If the bytes are not a value of this type.
    pub fn parse(&self) -> serde_json::Result<T> {
        serde_json::from_slice(&self.0)
    }
}

impl<T: 'static> Body for Json<T> {
    fn encode(&self) -> serde_json::Result<Vec<u8>> {
        Ok(self.0.clone())
    }

    fn into_bytes(self) -> serde_json::Result<Vec<u8>> {
        Ok(self.0)
    }

    fn decode(bytes: Vec<u8>) -> serde_json::Result<Self> {
        Ok(Self(bytes, PhantomData))
    }
}

/// A protobuf message. Its fields of type `Bytes` share the received buffer.
pub struct Protobuf<T>(pub T);

impl<T: Message + Default + 'static> Body for Protobuf<T> {
    fn encode(&self) -> serde_json::Result<Vec<u8>> {
        Ok(self.0.encode_to_vec())
    }

    fn decode(bytes: Vec<u8>) -> serde_json::Result<Self> {
        Message::decode(Bytes::from(bytes)).map(Self).map_err(serde::de::Error::custom)
    }
}

/// A response in a file format of its own, such as a profile or the text of `/metrics`.
#[derive(Debug, PartialEq, Eq)]
pub struct Binary(pub Vec<u8>);

impl Body for Binary {
    fn encode(&self) -> serde_json::Result<Vec<u8>> {
        Ok(self.0.clone())
    }

    fn into_bytes(self) -> serde_json::Result<Vec<u8>> {
        Ok(self.0)
    }

    fn decode(bytes: Vec<u8>) -> serde_json::Result<Self> {
        Ok(Self(bytes))
    }
}

/// A line of JSON that is followed by bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WithData<T> {
    /// Describes the data.
    pub header: T,
    /// Any bytes.
    pub data: Vec<u8>,
}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Body for WithData<T> {
    fn encode(&self) -> serde_json::Result<Vec<u8>> {
        Ok([&serde_json::to_vec(&self.header)?[..], b"\n", &self.data].concat())
    }

    fn decode(mut bytes: Vec<u8>) -> serde_json::Result<Self> {
        let end = bytes.iter().position(|byte| *byte == b'\n').unwrap_or(bytes.len());
        let header = serde_json::from_slice(&bytes[..end])?;
        bytes.drain(..bytes.len().min(end + 1));
        Ok(Self { header, data: bytes })
    }
}

/// Why a node does not answer a call. Each variant names the `CallError` that the caller gets.
#[derive(Debug, thiserror::Error)]
pub enum CallRefusal {
    /// The node does not know the call, or has nothing to say about the request: `Unknown`.
    #[error("no such report")]
    NoAnswer,
    /// The request cannot be read: `Refused`.
    #[error("invalid request: {0}")]
    Invalid(#[source] serde_json::Error),
    /// The node cannot or may not do what is requested: `Refused`.
    #[error("{0}")]
    Failed(String),
    /// The node may answer later: `Unreachable`.
    #[error("{0}")]
    Unavailable(String),
}

impl CallRefusal {
    /// `Failed` with the text of an error.
    pub fn failed(error: impl Display) -> Self {
        Self::Failed(error.to_string())
    }

    pub(crate) fn into_status(self, name: &str) -> Status {
        match self {
            Self::NoAnswer => Status::not_found(format!("no report {name:?}")),
            Self::Invalid(_) => Status::invalid_argument(self.to_string()),
            Self::Failed(why) => Status::failed_precondition(why),
            Self::Unavailable(why) => Status::unavailable(why),
        }
    }
}
