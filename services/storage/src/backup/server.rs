//! Sends backups over HTTP. `router` decides who may have one.

use std::collections::HashSet;
use std::convert::Infallible;
use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, future, stream};
use hearth_node::blocking;
use http::{HeaderValue, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};
use tracing::{info, warn};

use super::export;
use crate::router::{Rejection, SCOPE, internal};
use crate::s3::Contents;
use crate::services::{StorageBody, boxed};
use crate::store::{BACKGROUND, Store, Transaction, params};

/// A backup is abandoned if its client reads nothing for this long.
const STALL_LIMIT: Duration = Duration::from_mins(5);
/// The size of a chunk of a backup, and the number of chunks that may wait for the client.
const CHUNK_BYTES: usize = 256 << 10;
const CHUNKS_MAX: usize = 4;
/// The limit of a request, which lists up to a million names.
const REQUEST_MAX_BYTES: usize = 40 << 20;

/// Reads the names of the contents that the client has, one in each line.
async fn read_known(body: Incoming) -> Result<HashSet<String>, Rejection> {
    let reject = |reason: String| Rejection(StatusCode::BAD_REQUEST, reason);
    let read =
        tokio::time::timeout(STALL_LIMIT, Limited::new(body, REQUEST_MAX_BYTES).collect()).await;
    let read = read.map_err(|elapsed| reject(elapsed.to_string()))?;
    let bytes = read.map_err(|error| reject(error.to_string()))?.to_bytes();
    let text = str::from_utf8(&bytes).map_err(|error| reject(error.to_string()))?;
    Ok(text.lines().map(str::to_owned).collect())
}

/// Takes and sends backups, one at a time.
pub(crate) struct BackupSender {
    store: Store,
    contents: Contents,
    running: Arc<Mutex<()>>,
}

impl BackupSender {
    pub(crate) fn new(store: Store, contents: Contents) -> Self {
        Self {
            store,
            contents,
            running: Arc::default(),
        }
    }

    /// Takes a snapshot, and responds with its backup. If writing fails later, the body ends without
    /// its checksum.
    pub(crate) async fn respond(
        &self,
        request: Incoming,
    ) -> Result<Response<StorageBody>, Rejection> {
        let known = read_known(request).await?;
        let Ok(running) = Arc::clone(&self.running).try_lock_owned() else {
            let reason = "another backup is running: try again when it has finished";
            return Err(Rejection(StatusCode::CONFLICT, reason.to_owned()));
        };
        // Unlike the snapshot, a read waits for the end of a failover.
        let probe = |tx: &Transaction<'_>| tx.first::<(i64,)>("SELECT 1", params![]);
        let probed = self.store.read(BACKGROUND, probe).await;
        probed.map_err(|error| Rejection(StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?;
        let (store, contents) = (self.store.clone(), self.contents.clone());
        let ((sender, mut chunks), runtime) = (mpsc::channel(CHUNKS_MAX), Handle::current());
        let writing = blocking::run(move || {
            let mut out = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter { sender, runtime });
            let written = export::write(&store, &contents, &known, &mut out);
            // The lock is released before the body ends, so the client can start the next backup at
            // once.
            drop(running);
            // Do not flush again after a failure, which would wait for the client once more.
            drop(out.into_parts());
            match &written {
                Ok(()) => info!("a backup was sent"),
                Err(error) => warn!(%error, "a backup failed"),
            }
            written
        });
        let failure = stream::once(writing).filter_map(|ended| {
            let written = ended.unwrap_or_else(|error| Err(io::Error::other(error)));
            future::ready(written.err().map(Err))
        });
        let chunks = stream::poll_fn(move |cx| chunks.poll_recv(cx)).map(Ok);
        let mut chunks: BoxStream<'static, io::Result<Bytes>> =
            stream::select(chunks, failure).boxed();
        // The first chunk is sent as soon as the snapshot exists.
        let first = chunks.next().await.transpose();
        let first = first.map_err(|error| internal(format!("the snapshot failed: {error}")))?;
        // Harmless: a failure is logged above, and the client finds that the checksum is missing.
        let rest = chunks.filter_map(|chunk| future::ready(chunk.ok()));
        let frames = stream::iter(first)
            .chain(rest)
            .map(|c| Ok::<_, Infallible>(Frame::data(c)));
        let mut response = Response::new(boxed(StreamBody::new(frames)));
        let scope = HeaderValue::from_str(self.store.scope()).map_err(internal)?;
        response.headers_mut().insert(SCOPE, scope);
        Ok(response)
    }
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
