//! Messages that nodes exchange on the gRPC port outside of HTTP/2: a length of four bytes, big-endian, and the content.

use std::io;

use koios_peer_calls::peer_connector::ByteStream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// No frame is long enough for another first byte. Neither TLS nor HTTP/2 begins with it.
pub const FIRST_BYTE: u8 = 0;
/// Largest greeting or request, bytes.
pub const SMALL: u32 = 4096;

/// Writes one message.
pub async fn write(stream: &mut impl ByteStream, content: &[u8]) -> io::Result<()> {
    stream.write_all(&[&(content.len() as u32).to_be_bytes()[..], content].concat()).await?;
    stream.flush().await
}

/// Reads one message.
pub async fn read(stream: &mut impl ByteStream, bytes_max: u32) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await?;
    if length > bytes_max {
        return Err(io::Error::other(format!("a message has {length} bytes; the limit is {bytes_max}")));
    }
    let mut content = vec![0; length as usize];
    stream.read_exact(&mut content).await?;
    Ok(content)
}

/// Writes a small message as JSON.
pub async fn send(stream: &mut impl ByteStream, message: &impl Serialize) -> io::Result<()> {
    write(stream, &serde_json::to_vec(message)?).await
}

/// Reads what `send` has written.
pub async fn receive<T: DeserializeOwned>(stream: &mut impl ByteStream) -> io::Result<T> {
    Ok(serde_json::from_slice(&read(stream, SMALL).await?)?)
}
