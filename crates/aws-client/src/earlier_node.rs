//! Storage nodes of earlier builds, which serve newer gateways during a rolling upgrade. They need
//! a signature on each request. Behind a load balancer, each connection may lead to either kind of
//! node, so a new connection asks first.

use std::io;

use hearth_aws_protocol::sigv4::{self, SecretKey, Signer};
use hearth_node::net::NetStream;
use http::request::Parts;
use time::OffsetDateTime;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const PING: &[u8] = b"HEAD / HTTP/1.1\r\nhost: storage\r\nx-hearth-storage: ping\r\n\r\n";
/// The id of their access key. An earlier `hearth up` also gives it to its gateways.
pub(crate) const ACCESS_KEY_ID: &str = "hearth-up";
const HEAD_MAX_BYTES: usize = 4 << 10;

/// The cause of the error for a connection to such a node.
#[derive(Debug, thiserror::Error)]
#[error("it has an earlier build")]
pub(crate) struct EarlierNodeError;

/// Checks that the node of a new connection needs no signatures.
pub(crate) async fn ping(stream: &mut NetStream) -> io::Result<()> {
    stream.write_all(PING).await?;
    stream.flush().await?;
    let mut head = Vec::with_capacity(HEAD_MAX_BYTES);
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() >= HEAD_MAX_BYTES || stream.read_buf(&mut head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    // A node that rejects this gateway does so again for the request, which reports the reason.
    if !head.starts_with(b"HTTP/1.1 200 ") {
        return Err(io::Error::other(EarlierNodeError));
    }
    Ok(())
}

/// Signs a request with the key of these nodes. It is no secret, because TLS authenticates gateways.
/// `body` is ignored if the head declares its digest.
pub(crate) fn sign(
    head: &mut Parts,
    service: &str,
    body: &[u8],
    unix_ms: u64,
) -> Result<(), String> {
    let signer = Signer {
        access_key_id: ACCESS_KEY_ID,
        secret: &SecretKey::new("authenticated-by-mutual-tls"),
        session_token: None,
        region: "us-east-1",
        service,
    };
    let now = OffsetDateTime::UNIX_EPOCH + std::time::Duration::from_millis(unix_ms);
    sigv4::sign(head, body, signer, now).map_err(|error| error.to_string())
}
