//! Fetches the backup of the embedded S3, DynamoDB and Kinesis. `hearth_storage::backup` is the
//! server, and defines the content.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hearth_node::config::Secret;
use hearth_node::net::{NetStream, SharedNet};
use http::header::{AUTHORIZATION, HOST};
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::stream::ChunkStream;
use super::{BackupError, PART_CHUNK_BYTES};
use crate::checksum::Sha256;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest wait for the storage to copy its databases.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_hours(1);
/// The download fails if the storage sends nothing for this long.
const SILENCE: Duration = Duration::from_secs(60);
/// The size of the SHA-256 with which the storage's backup ends.
pub(super) const CHECKSUM_BYTES: usize = 32;

/// The most machines that are tried if the configured storage node is down.
const ALTERNATIVES_MAX: usize = 16;

/// The storage node, or the storage process of `hearth up`.
#[derive(Clone, Debug)]
pub(crate) struct StorageClient {
    pub(crate) net: SharedNet,
    pub(crate) address: String,
    /// The bearer token. It is empty for a storage node, which checks the certificate.
    pub(crate) token: Secret,
    /// Whether the cluster's other machines may have storage nodes on the same port.
    pub(crate) has_alternatives: bool,
}

/// A snapshot that the storage has taken, and is about to send.
pub(crate) struct StorageSnapshot {
    /// The storage's `REGION:ACCOUNT`.
    pub(crate) scope: String,
    pub(crate) chunks: ChunkStream,
}

/// Returns the hosts of `nodes` with the port of `address`, each once, and without `address`.
fn alternatives(address: &str, nodes: &[String]) -> Vec<String> {
    let port = address.rsplit(':').next().unwrap_or(address);
    let mut found = Vec::new();
    for (host, _) in nodes.iter().filter_map(|node| node.rsplit_once(':')) {
        let other = format!("{host}:{port}");
        if found.len() < ALTERNATIVES_MAX && other != address && !found.contains(&other) {
            found.push(other);
        }
    }
    found
}

impl StorageClient {
    /// Connects to any storage node. All have the same data, because each checks the store's id.
    async fn connect(&self, nodes: &[String]) -> io::Result<NetStream> {
        let first = self.connect_to(&self.address).await;
        if first.is_err() && self.has_alternatives {
            for address in alternatives(&self.address, nodes) {
                match self.connect_to(&address).await {
                    Ok(socket) => return Ok(socket),
                    Err(error) => debug!(%address, %error, "this machine has no storage node"),
                }
            }
        }
        first
    }

    async fn connect_to(&self, address: &str) -> io::Result<NetStream> {
        timeout(CONNECT_TIMEOUT, self.net.connect(address)).await?
    }

    /// Requests a snapshot. `nodes` are the addresses of the cluster's other nodes. The storage
    /// leaves out the files that `known_files` names, one in each line. The error has
    /// the kind `ResourceBusy` if another backup is running.
    pub(crate) async fn snapshot(
        &self,
        nodes: &[String],
        known_files: Bytes,
    ) -> io::Result<StorageSnapshot> {
        let socket = Box::pin(self.connect(nodes)).await?;
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(socket)).await;
        let (mut sender, connection) = handshake.map_err(io::Error::other)?;
        let connection = AbortOnDropHandle::new(tokio::spawn(async { drop(connection.await) }));
        let request = Request::post("/")
            .header(HOST, "storage")
            .header("x-hearth-storage", "backup")
            .header(AUTHORIZATION, format!("Bearer {}", self.token.0))
            .body(Full::new(known_files));
        let responding = sender.send_request(request.map_err(io::Error::other)?);
        let response = timeout(SNAPSHOT_TIMEOUT, responding).await?;
        let (head, body) = response.map_err(io::Error::other)?.into_parts();
        let text = |name: &str| Some(head.headers.get(name)?.to_str().ok()?.to_owned());
        if head.status != StatusCode::OK {
            let reason = text("x-hearth-rejection").unwrap_or_else(|| head.status.to_string());
            let kind = match head.status {
                StatusCode::CONFLICT => io::ErrorKind::ResourceBusy,
                _ => io::ErrorKind::Other,
            };
            return Err(io::Error::new(kind, reason));
        }
        let download = Download {
            body: Some(body),
            buffer: BytesMut::new(),
            sum: Sha256::default(),
            _connection: connection,
        };
        let chunks = stream::try_unfold(download, Download::next);
        Ok(StorageSnapshot {
            scope: text("x-hearth-scope").unwrap_or_default(),
            chunks: chunks.map_err(BackupError::Storage).boxed(),
        })
    }
}

struct Download {
    /// `None` once the last chunk was returned.
    body: Option<Incoming>,
    buffer: BytesMut,
    sum: Sha256,
    _connection: AbortOnDropHandle<()>,
}

impl Download {
    /// Returns the next chunk. The last one is returned only if the checksum is right, because a
    /// storage that fails midway ends its response without an error.
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        let Some(mut body) = self.body.take() else {
            return Ok(None);
        };
        while self.buffer.len() < PART_CHUNK_BYTES + CHECKSUM_BYTES {
            let Some(frame) = timeout(SILENCE, body.frame()).await? else {
                let last = self.buffer.split().freeze();
                let (content, checksum) = last.split_at(last.len().saturating_sub(CHECKSUM_BYTES));
                if self.sum.clone().chain_update(content).finalize()[..] != *checksum {
                    return Err(io::Error::other("it stopped sending; see its log"));
                }
                return Ok(Some((last, self)));
            };
            if let Some(data) = frame.map_err(io::Error::other)?.data_ref() {
                self.buffer.extend_from_slice(data);
            }
        }
        let chunk = self.buffer.split_to(PART_CHUNK_BYTES).freeze();
        self.sum.update(&chunk);
        self.body = Some(body);
        Ok(Some((chunk, self)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_other_machine_is_tried_once_at_the_storage_port() {
        let nodes = ["a:7400", "b:7400", "[fd00::3]:7400", "b:7500"].map(str::to_owned);
        assert_eq!(alternatives("a:7600", &nodes), ["b:7600", "[fd00::3]:7600"]);
    }
}
