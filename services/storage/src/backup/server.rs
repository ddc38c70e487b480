//! Sends backups over HTTP. A storage node does that on its own port. The servers of `hearth up`
//! share a port on loopback for it, which accepts a bearer token.

use std::convert::Infallible;
use std::io::{self, BufWriter, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use bytes::Bytes;
use futures::{StreamExt as _, future, stream};
use hearth_node::config::Secret;
use hearth_node::{NodeEnv, blocking};
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use super::{SNAPSHOT, Snapshot, StorageLayout};
use crate::dynamodb::Tables;
use crate::json::JsonFrontend;
use crate::node::router::{NodeResponse, Rejection, SCOPE, boxed, internal};
use crate::s3::S3Frontend;
use crate::{Server, StartError, server};

/// A backup is abandoned if its client reads nothing for this long.
const STALL_LIMIT: Duration = Duration::from_mins(5);
/// The size of a chunk of a backup, and the number of chunks that may wait for the client.
const CHUNK_BYTES: usize = 256 << 10;
const CHUNKS_MAX: usize = 4;

/// The running servers that a snapshot has to coordinate with.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Frontends {{ .. }}")]
pub(crate) struct Frontends {
    pub(crate) s3: Option<S3Frontend>,
    pub(crate) dynamodb: Option<JsonFrontend<Tables>>,
}

/// Takes and sends backups, one at a time.
pub(crate) struct BackupSender {
    pub(crate) frontends: Frontends,
    pub(crate) layout: StorageLayout,
    pub(crate) running: Arc<Mutex<()>>,
}

impl BackupSender {
    /// Takes a snapshot, and responds with its backup. If writing fails, the body ends without its
    /// checksum.
    pub(crate) async fn respond(&self) -> Result<NodeResponse, Rejection> {
        let Ok(running) = Arc::clone(&self.running).try_lock_owned() else {
            let reason = "another backup is running: try again when it has finished";
            return Err(Rejection(StatusCode::CONFLICT, reason.to_owned()));
        };
        let Frontends { s3, dynamodb } = &self.frontends;
        let files = s3.as_ref().and_then(S3Frontend::defer_deletions);
        let only_atomic = match dynamodb {
            Some(dynamodb) => Some(dynamodb.only_atomic().await),
            None => None,
        };
        let layout = self.layout.clone();
        let taken = blocking::run(move || Snapshot::take(layout, files, running, only_atomic));
        let taken = taken.await.map_err(internal)?;
        let snapshot = taken.map_err(|error| internal(format!("the snapshot failed: {error}")))?;
        let ((sender, mut chunks), runtime) = (mpsc::channel(CHUNKS_MAX), Handle::current());
        let writing = blocking::run(move || {
            let mut out = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter { sender, runtime });
            // The snapshot is dropped before the body ends, so the client can start the next backup
            // at once.
            let written = snapshot.write(&mut out);
            // Do not flush again after a failure, which would wait for the client once more.
            drop(out.into_parts());
            match written {
                Ok(()) => info!("a backup was sent"),
                Err(error) => warn!(%error, "a backup failed"),
            }
        });
        let chunks = stream::poll_fn(move |cx| chunks.poll_recv(cx));
        let writing = stream::once(writing).filter_map(|_| future::ready(None));
        let frames = stream::select(chunks, writing).map(|c| Ok::<_, Infallible>(Frame::data(c)));
        let mut response = boxed(Response::new(StreamBody::new(frames)));
        let scope = HeaderValue::from_str(&self.layout.scope).map_err(internal)?;
        response.headers_mut().insert(SCOPE, scope);
        Ok(response)
    }
}

/// The options of the backup server of `hearth up`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BackupServerOptions {
    /// The port on loopback. 0 picks a free one.
    pub port: u16,
    /// The parent of the directories `s3`, `dynamodb` and `kinesis`.
    pub data_dir: PathBuf,
    /// The `REGION:ACCOUNT` of the servers.
    pub scope: String,
    pub token: Secret,
}

/// Starts the server that sends the backups of `servers`.
///
/// # Errors
/// The port is not free.
pub async fn serve(
    options: BackupServerOptions,
    servers: &[Server],
    node_env: &NodeEnv,
) -> Result<Server, StartError> {
    let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, options.port));
    let listener = node_env.net.listen(addr).await?;
    let addr = listener.local_addr();
    let all = || servers.iter().map(|server| &server.frontends);
    let sender = Arc::new(BackupSender {
        frontends: Frontends {
            s3: all().find_map(|one| one.s3.clone()),
            dynamodb: all().find_map(|one| one.dynamodb.clone()),
        },
        layout: StorageLayout {
            copies: options.data_dir.join(SNAPSHOT),
            data: options.data_dir,
            scope: options.scope,
        },
        running: Arc::default(),
    });
    let expected = format!("Bearer {}", options.token.0);
    let service = service_fn(move |request: Request<Incoming>| {
        let sent = request.headers().get(AUTHORIZATION);
        let sent = sent.map_or(&[][..], HeaderValue::as_bytes);
        let is_allowed = verify_slices_are_equal(sent, expected.as_bytes()).is_ok();
        let sender = Arc::clone(&sender);
        async move {
            let response = if is_allowed {
                sender.respond().await
            } else {
                Err(Rejection(StatusCode::FORBIDDEN, "wrong token".to_owned()))
            };
            Ok::<_, Infallible>(response.unwrap_or_else(Rejection::into_response))
        }
    });
    let (token, tasks) = (CancellationToken::new(), TaskTracker::new());
    tasks.spawn(server::run(
        listener,
        move |_| service.clone(),
        token.clone(),
    ));
    tasks.close();
    Ok(Server {
        addr,
        token,
        tasks,
        frontends: Frontends::default(),
    })
}

/// Passes the bytes that a blocking thread writes to the body of a response.
struct ChunkWriter {
    sender: mpsc::Sender<Bytes>,
    runtime: Handle,
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self
            .sender
            .send_timeout(Bytes::copy_from_slice(bytes), STALL_LIMIT);
        let sent = self.runtime.block_on(sent);
        sent.map_err(|_| io::Error::other("the client stopped reading"))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
