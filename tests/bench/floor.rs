//! A lower bound for the warm path: a gateway and a worker that only forward bytes.
//!
//! They have no signatures, TLS, gRPC, quotas, sandboxes, timeouts, usage, logs or metrics. Each is
//! a process with one thread. The link between them has raw frames, which are written in batches.
//! The function is the real one, with AWS's runtime client. So Hearth's design cannot cost less
//! than this on the same machine.

use std::collections::{HashMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;

use anyhow::Context as _;
use bytes::{BufMut as _, Bytes};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::sync::{mpsc, oneshot};

use crate::echo::{announce, body, serve_http};

/// The number of the function's processes: four for each CPU of the test machine, as in Hearth.
const RUNTIMES: usize = 8;
/// The maximum number of frames queued for the link. Each load connection has at most one.
const FRAMES_MAX: usize = 4_096;

/// A message between the gateway and worker processes: the id of an invocation, and its event or
/// its response.
type Frame = (u64, Bytes);
/// The queue of frames to the other process.
type Link = mpsc::Sender<Frame>;

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

/// Reads frames until the link closes.
async fn read(link: OwnedReadHalf, mut on_frame: impl FnMut(Frame)) -> anyhow::Result<()> {
    let mut link = BufReader::new(link);
    loop {
        let (id, length) = (link.read_u64().await?, link.read_u64().await?);
        let mut payload = Vec::with_capacity(usize::try_from(length)?);
        let mut rest = (&mut link).take(length);
        while rest.limit() > 0 {
            anyhow::ensure!(rest.read_buf(&mut payload).await? > 0, "the link ended");
        }
        on_frame((id, payload.into()));
    }
}

/// Writes all waiting frames with one call.
async fn write(mut link: OwnedWriteHalf, mut frames: mpsc::Receiver<Frame>) -> anyhow::Result<()> {
    let (mut batch, mut bytes) = (Vec::new(), Vec::new());
    while frames.recv_many(&mut batch, FRAMES_MAX).await > 0 {
        for (id, payload) in batch.drain(..) {
            bytes.put_u64(id);
            bytes.put_u64(payload.len() as u64);
            bytes.put_slice(&payload);
        }
        link.write_all(&bytes).await?;
        bytes.clear();
    }
    Ok(())
}

/// Serves clients until it is killed, and prints its address on standard output.
pub(crate) async fn gateway(worker: &str) -> anyhow::Result<()> {
    let stream = TcpStream::connect(worker).await.context("connecting")?;
    stream.set_nodelay(true)?;
    let (from_worker, to_worker) = stream.into_split();
    let (link, frames) = mpsc::channel(FRAMES_MAX);
    tokio::spawn(write(to_worker, frames));
    // The last invocation id that was assigned, and the clients that wait for a response, by
    // invocation id.
    let pending = Arc::new(Mutex::new((0, HashMap::new())));
    let waiting = Arc::clone(&pending);
    let answer = move |request: Request<Incoming>| {
        let (link, pending) = (link.clone(), Arc::clone(&pending));
        async move {
            let event = body(request).await;
            let (reply, response) = oneshot::channel::<Bytes>();
            {
                let (id, clients) = &mut *locked(&pending);
                *id += 1;
                clients.insert(*id, reply);
                let _ = link.try_send((*id, event));
            }
            Ok(Response::new(Full::new(
                response.await.unwrap_or_else(|_| Bytes::new()),
            )))
        }
    };
    tokio::spawn(serve_http(announce().await?, answer));
    read(from_worker, |(id, response)| {
        if let Some(reply) = locked(&waiting).1.remove(&id) {
            let _ = reply.send(response);
        }
    })
    .await
}

/// The events that wait for a runtime, and the runtimes that wait for an event.
#[derive(Default)]
struct Pool {
    events: VecDeque<Frame>,
    idle: Vec<oneshot::Sender<Frame>>,
}

impl Pool {
    /// Gives events to the runtimes that ran most recently, because the CPU's caches still have
    /// their memory.
    fn deliver(&mut self) {
        while !self.events.is_empty()
            && let Some(runtime) = self.idle.pop()
            && let Some(event) = self.events.pop_front()
        {
            let _ = runtime.send(event);
        }
    }
}

/// Handles the two requests of the Runtime API that an invocation needs.
async fn runtime_api(
    request: Request<Incoming>,
    pool: Arc<Mutex<Pool>>,
    link: Link,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let response = if request.method() == Method::POST {
        let id = request.uri().path().rsplit('/').nth(1);
        let id = id.and_then(|id| id.parse().ok()).unwrap_or_default();
        let _ = link.try_send((id, body(request).await));
        let accepted = Response::builder().status(StatusCode::ACCEPTED);
        accepted.body(Full::default())
    } else {
        let (runtime, event) = oneshot::channel();
        locked(&pool).idle.push(runtime);
        locked(&pool).deliver();
        let (id, event) = event.await.expect("the pool keeps idle runtimes");
        Response::builder()
            .header("lambda-runtime-aws-request-id", id)
            .header("lambda-runtime-deadline-ms", 4_000_000_000_000_u64)
            .header("lambda-runtime-invoked-function-arn", "floor")
            .body(Full::new(event))
    };
    Ok(response.expect("the headers are valid"))
}

/// Runs a custom runtime for one gateway, and prints its address on standard output.
pub(crate) async fn worker(bootstrap: &str) -> anyhow::Result<()> {
    let (stream, _) = announce().await?.accept().await.context("accepting")?;
    stream.set_nodelay(true)?;
    let (from_gateway, to_gateway) = stream.into_split();
    let (link, frames) = mpsc::channel(FRAMES_MAX);
    tokio::spawn(write(to_gateway, frames));
    let api = TcpListener::bind("127.0.0.1:0").await?;
    let mut runtime = Command::new(bootstrap);
    runtime
        .env("AWS_LAMBDA_RUNTIME_API", api.local_addr()?.to_string())
        .env("AWS_LAMBDA_FUNCTION_NAME", "floor")
        .env("AWS_LAMBDA_FUNCTION_VERSION", "1")
        .env("AWS_LAMBDA_FUNCTION_MEMORY_SIZE", "128")
        .kill_on_drop(true);
    let runtimes = (0..RUNTIMES).map(|_| runtime.spawn());
    let _runtimes: Vec<_> = runtimes
        .collect::<Result<_, _>>()
        .context(bootstrap.to_owned())?;
    let pool = Arc::new(Mutex::new(Pool::default()));
    let shared = Arc::clone(&pool);
    let response = move |request| runtime_api(request, Arc::clone(&shared), link.clone());
    tokio::spawn(serve_http(api, response));
    read(from_gateway, |event| {
        let mut pool = locked(&pool);
        pool.events.push_back(event);
        pool.deliver();
    })
    .await
}
