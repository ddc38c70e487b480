//! The runtime client of a web function, which the worker runs itself (ADR 85). It takes each event,
//! sends it as an HTTP request to the server in the sandbox, and posts the response.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Fuse};
use hearth_core::limits::STREAMED_RESPONSE_MAX_BYTES;
use hearth_core::web::{START_TIMEOUT, ServerSettings};
use hearth_link::web::{RESPONSE_HEAD_MAX_BYTES, START_CHECK, decode_request, response_head};
use http::{HeaderValue, Request};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::fault::{self, FunctionFailure};
use crate::pool::invocation::RuntimeEvent;
use crate::pool::sandbox::{PostedResult, Sandbox};
use crate::sandbox::driver::SandboxControl;

/// AWS's error type for a server that does not listen in time.
const NOT_LISTENING: &str = "Application.TimeoutListenError";
/// AWS's error type for a server that sends no valid response.
const NO_RESPONSE: &str = "Runtime.OriginRequestError";

/// The time for which an idle connection is reused. Servers close theirs after 2 seconds or more,
/// and a request that meets such a close would fail.
const REUSE_US: u64 = 1_000_000;
/// The largest body that is sent together with its head. Larger ones, and those of unknown length,
/// are streamed.
const BUFFERED_MAX_BYTES: u64 = 64 << 10;
/// The maximum number of header lines in a response.
const RESPONSE_HEADERS_MAX: usize = 500;
/// The delay of a connection's error. If the server has crashed, its exit is reported instead.
const EXIT_WAIT: Duration = Duration::from_millis(100);

/// The future that reads and writes a connection.
type ConnectionDriver = Fuse<BoxFuture<'static, hyper::Result<()>>>;

struct Connection {
    sender: SendRequest<Full<Bytes>>,
    /// It is polled by the request that uses the connection, which saves a task and its wake-ups.
    driver: ConnectionDriver,
}

struct Server {
    sandbox: Arc<Sandbox>,
    port: u16,
    /// The idle connections with the times of their last use, oldest first. At most one for each slot.
    idle: Mutex<Vec<(Connection, u64)>>,
}

/// Forwards the sandbox's invocations until it terminates.
pub(crate) async fn serve(
    sandbox: &Arc<Sandbox>,
    control: &dyn SandboxControl,
    settings: &ServerSettings,
) {
    if let Err(failure) = wait_until_listening(sandbox, control, settings).await {
        sandbox.log.drain().await;
        // Harmless: It is rejected only if the sandbox was stopped in the meantime.
        let _ = sandbox.on_init_error(failure);
        return;
    }

    let server = Arc::new(Server {
        sandbox: Arc::clone(sandbox),
        port: settings.port,
        idle: Mutex::default(),
    });
    let mut requests = JoinSet::new();
    // Harmless: Both fail only when the sandbox terminates.
    while let Ok(next) = sandbox.on_next()
        && let Ok(event) = next.await
    {
        while requests.try_join_next().is_some() {}
        let forward = Arc::clone(&server).forward(event);
        if sandbox.is_shared() {
            requests.spawn(forward);
        } else {
            forward.await;
        }
    }
    while requests.join_next().await.is_some() {}
}

/// Waits until the server accepts a connection. The time in which the sandbox had no CPU does not count.
async fn wait_until_listening(
    sandbox: &Sandbox,
    control: &dyn SandboxControl,
    settings: &ServerSettings,
) -> Result<(), FunctionFailure> {
    let (port, limit_s) = (settings.port, settings.start_timeout_s);
    let (started_us, starved_us) = (sandbox.clock.monotonic_us(), control.starved_us());
    while let Err(error) = control.connect(port).await {
        let age_us = sandbox.clock.monotonic_us() - started_us;
        let limit_us = u64::from(limit_s) * 1_000_000;
        if age_us >= limit_us.saturating_add_signed((control.starved_us() - starved_us).max(0)) {
            let text = format!(
                "The server did not listen on port {port} within {limit_s} seconds: {error}. Make it listen on AWS_LAMBDA_HTTP_ENDPOINT, set PORT to its port, or raise {START_TIMEOUT}."
            );
            return Err(FunctionFailure::InitError {
                document: fault::document(NOT_LISTENING, text),
                error_type: NOT_LISTENING.to_owned(),
            });
        }
        tokio::time::sleep(Duration::from_micros((age_us / 20).clamp(2_000, 50_000))).await;
    }
    Ok(())
}

/// Runs work that needs a connection's progress. An error of the connection reaches the work itself.
async fn drive<T>(driver: &mut ConnectionDriver, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    tokio::select! {
        biased;
        output = &mut work => output,
        _ = driver => work.await,
    }
}

impl Server {
    async fn forward(self: Arc<Self>, event: RuntimeEvent) {
        let (sandbox, id) = (&self.sandbox, &event.request_id);
        let posted = match self.exchange(id, event.payload, event.trace_id).await {
            Ok(posted) => posted,
            Err(error) => {
                tokio::time::sleep(EXIT_WAIT).await;
                let text = format!("The server sent no valid response: {error}");
                PostedResult::Error(fault::document(NO_RESPONSE, text))
            }
        };
        if sandbox.check_current(id) == Ok(true) {
            sandbox.log.drain().await;
        }
        // Harmless: It is rejected only if the invocation has already failed.
        let _ = sandbox.on_posted(id, posted);
    }

    /// Sends a request and reads its response. The wait for the head outlasts a timeout, so that a
    /// sandbox whose server hangs is replaced as one with any stuck slot is.
    async fn exchange(&self, id: &str, payload: Bytes, trace: String) -> io::Result<PostedResult> {
        if payload == START_CHECK {
            return Ok(PostedResult::Response(Bytes::new()));
        }
        let mut request: Request<_> = decode_request(&payload).ok_or(io::ErrorKind::InvalidData)?;
        drop(payload);
        // Harmless: Text with control characters cannot be sent in any header.
        if let Ok(trace) = HeaderValue::try_from(trace) {
            request.headers_mut().insert("x-amzn-trace-id", trace);
        }

        let mut connection = self.connect().await?;
        let Connection { sender, driver } = &mut connection;
        let exchange = async {
            sender.ready().await?;
            let response = sender.send_request(request.map(Full::new)).await?;
            let (parts, body) = response.into_parts();
            let head = response_head(parts.status, &parts.headers);
            self.read_body(id, head, body).await
        };
        let (posted, is_complete) = drive(driver, exchange).await.map_err(io::Error::other)?;
        if is_complete {
            let now_us = self.sandbox.clock.monotonic_us();
            self.idle.lock().push((connection, now_us));
        }
        Ok(posted)
    }

    /// Returns the result, and whether the whole body was read. A stream ends early if its client has
    /// left or its time is up. The server then sees its connection close.
    async fn read_body(
        &self,
        id: &str,
        mut head: Vec<u8>,
        mut body: Incoming,
    ) -> hyper::Result<(PostedResult, bool)> {
        let size = body.size_hint().exact();
        if size.is_some_and(|bytes| bytes <= BUFFERED_MAX_BYTES) {
            head.extend_from_slice(&body.collect().await?.to_bytes());
            return Ok((PostedResult::Response(head.into()), true));
        }

        // Harmless: The invocation has timed out, or its caller wants no body.
        let Ok((_guard, Some(parts))) = self.sandbox.begin_stream(id) else {
            return Ok((PostedResult::Streamed(0), false));
        };
        parts.send(head.into(), "").await;
        let mut length = 0;
        loop {
            let frame = tokio::select! {
                biased;
                () = parts.closed() => return Ok((PostedResult::Streamed(length), false)),
                frame = body.frame() => frame.transpose()?,
            };
            let Some(Ok(data)) = frame.map(hyper::body::Frame::into_data) else {
                return Ok((PostedResult::Streamed(length), true));
            };
            length += data.len();
            if length > STREAMED_RESPONSE_MAX_BYTES {
                return Ok((PostedResult::TooLarge(STREAMED_RESPONSE_MAX_BYTES), false));
            }
            parts.send(data, "").await;
        }
    }

    /// Returns the newest idle connection if it is usable, or else a new one.
    async fn connect(&self) -> io::Result<Connection> {
        while let Some(mut connection) = self.take_idle() {
            (&mut connection.driver).now_or_never();
            if connection.sender.is_ready() {
                return Ok(connection);
            }
        }

        let launched = &self.sandbox.launched;
        let control = launched.control.get().ok_or(io::ErrorKind::NotConnected)?;
        let stream = control.connect(self.port).await.inspect_err(|error| {
            // The server has stopped listening, so the sandbox is retired.
            if error.kind() == io::ErrorKind::ConnectionRefused {
                launched.is_outdated.store(true, Ordering::Relaxed);
            }
        })?;
        let mut client = http1::Builder::new();
        client.title_case_headers(true);
        client.max_buf_size(RESPONSE_HEAD_MAX_BYTES);
        client.max_headers(RESPONSE_HEADERS_MAX);
        let handshake = client.handshake(TokioIo::new(stream)).await;
        let (sender, driver) = handshake.map_err(io::Error::other)?;
        let driver = driver.boxed().fuse();
        Ok(Connection { sender, driver })
    }

    fn take_idle(&self) -> Option<Connection> {
        let now_us = self.sandbox.clock.monotonic_us();
        let mut idle = self.idle.lock();
        let expired = idle.partition_point(|(_, used_us)| used_us + REUSE_US < now_us);
        idle.drain(..expired);
        idle.pop().map(|(connection, _)| connection)
    }
}
