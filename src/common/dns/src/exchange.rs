//! One question to one name server (RFC 1035): over UDP with EDNS (RFC 6891), and over TCP if the answer is truncated.

use std::io::{Error, ErrorKind, Result};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_resolver::proto::op::{Edns, Message, MessageType, Query, ResponseCode};
use hickory_resolver::proto::rr::RData;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::settings::ResolverSettings;

/// Size of an answer over UDP that is asked for, as in Prometheus. Without EDNS, Consul silently leaves out records.
const PAYLOAD_BYTES: u16 = 4096;
/// The bit TC in the third byte of a message.
const TRUNCATED: u8 = 2;

/// The records of the type that was asked for; `None` if the name does not exist.
pub(crate) type Answer = Option<Vec<RData>>;

/// The error has the kind `TimedOut` if the server is silent.
pub(crate) async fn ask(server: SocketAddr, query: &Query, settings: &ResolverSettings) -> Result<Answer> {
    let mut request = Message::query();
    request.metadata.recursion_desired = true;
    let mut edns = Edns::new();
    edns.set_max_payload(PAYLOAD_BYTES);
    request.add_query(query.clone()).set_edns(edns);
    let mut response = send(server, &request, settings).await?;
    // The server does not know EDNS.
    if matches!(response.metadata.response_code, ResponseCode::FormErr | ResponseCode::NotImp) {
        request.edns = None;
        response = send(server, &request, settings).await?;
    }
    let header = &response.metadata;
    let is_referral = response.answers.is_empty() && !header.authoritative && !header.recursion_available;
    match header.response_code {
        ResponseCode::NXDomain => Ok(None),
        ResponseCode::NoError if is_referral => Err(Error::other("it does not look up this name")),
        ResponseCode::NoError => {
            let records = response.answers.into_iter().filter(|r| r.record_type() == query.query_type());
            Ok(Some(records.map(|record| record.data).collect()))
        }
        code => Err(Error::other(format!("it answers \"{code}\""))),
    }
}

async fn send(server: SocketAddr, request: &Message, settings: &ResolverSettings) -> Result<Message> {
    let (bytes, limit) = (request.to_vec().map_err(Error::other)?, settings.timeout);
    if !settings.is_tcp_only
        && let Some(response) = in_time(limit, over_udp(server, request, &bytes, limit / 2)).await?
    {
        return Ok(response);
    }
    let response = in_time(limit, over_tcp(server, request, &bytes)).await;
    response.map_err(|e| Error::new(e.kind(), format!("over TCP: {e}")))
}

async fn in_time<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    let silent = |_| Error::new(ErrorKind::TimedOut, format!("no valid answer within {limit:?}"));
    timeout(limit, work).await.map_err(silent)?
}

/// `None` if the answer is truncated. The question is sent again after each `pause`, because datagrams get lost.
async fn over_udp(
    server: SocketAddr,
    request: &Message,
    bytes: &[u8],
    pause: Duration,
) -> Result<Option<Message>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    // Some servers send more than was asked for.
    let mut buffer = Vec::with_capacity(u16::MAX.into());
    loop {
        socket.send(bytes).await?;
        let receive = async {
            loop {
                buffer.clear();
                socket.recv_buf(&mut buffer).await?;
                // A truncated message may end within a record, so it is not parsed.
                if buffer.starts_with(&bytes[..2])
                    && buffer.get(2).is_some_and(|flags| flags & TRUNCATED != 0)
                {
                    return Ok(None);
                }
                // Other datagrams may be forged, and must not end the wait for the real one.
                if let Some(response) = response_to(request, &buffer) {
                    return Ok(Some(response));
                }
            }
        };
        if let Ok(result) = timeout(pause, receive).await {
            return result;
        }
    }
}

async fn over_tcp(server: SocketAddr, request: &Message, bytes: &[u8]) -> Result<Message> {
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&[&(bytes.len() as u16).to_be_bytes(), bytes].concat()).await?;
    let mut buffer = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut buffer).await?;
    let response = response_to(request, &buffer).filter(|response| !response.metadata.truncation);
    response.ok_or_else(|| Error::other("the answer is invalid or truncated"))
}

fn response_to(request: &Message, bytes: &[u8]) -> Option<Message> {
    let response = Message::from_vec(bytes).ok()?;
    let header = &response.metadata;
    // An error need not repeat the question.
    let is_error = !matches!(header.response_code, ResponseCode::NoError | ResponseCode::NXDomain);
    let is_response = header.id == request.metadata.id && header.message_type == MessageType::Response;
    (is_response && (is_error || response.queries == request.queries)).then_some(response)
}
