//! The OTLP server of a sandbox. Both ports accept OTLP/HTTP and OTLP/gRPC.

use std::convert::Infallible;
use std::io::Read as _;
use std::time::Duration;

use bytes::Bytes;
use flate2::read::GzDecoder;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use hearth_traces::SpanError;
use hearth_traces::otlp::{self, Encoding, REQUEST_MAX_BYTES};
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;
use tonic::body::Body;

use super::Receiver;
use crate::sandbox::driver::{RuntimeApiListener, RuntimeApiStream};

const GRPC_PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
/// The bytes before a gRPC message: a flag for compression, and the length.
const GRPC_PREFIX_BYTES: usize = 5;
/// More connections wait in the kernel's backlog.
const CONNECTIONS_MAX: usize = 32;
const STREAMS_MAX: u32 = 4;
const BUFFER_BYTES: u16 = u16::MAX;
/// The default timeout of OTLP's exporters.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// A request, with the channel for its response.
type Exchange = (Request<Incoming>, oneshot::Sender<Response<Body>>);

/// Handles one request at a time, so that a sandbox needs memory for only one body.
pub(super) async fn serve(receiver: &Receiver<'_>, mut listener: impl RuntimeApiListener) {
    let mut accepted = listener.accept().await;
    // The state is allocated only now, because most sandboxes never connect.
    let (sender, mut requests) = mpsc::channel::<Exchange>(1);
    let accepting = async {
        let mut connections = FuturesUnordered::new();
        // Harmless: `accept` retries transient errors, so it fails only on a closed socket.
        while let Ok(stream) = accepted {
            connections.push(serve_connection(stream, sender.clone()).boxed());
            let mut next = std::pin::pin!(receiver.pace().then(|()| listener.accept()));
            accepted = loop {
                tokio::select! {
                    next = &mut next, if connections.len() < CONNECTIONS_MAX => break next,
                    Some(()) = connections.next() => {}
                }
            };
        }
    };
    let handling = async {
        while let Some((request, response)) = requests.recv().await {
            // Harmless: Sending fails only if the client has disconnected.
            drop(response.send(respond(receiver, request).await));
            receiver.pace().await;
        }
    };
    futures::future::select(Box::pin(accepting), Box::pin(handling)).await;
}

async fn serve_connection(stream: Box<dyn RuntimeApiStream>, requests: mpsc::Sender<Exchange>) {
    let service = service_fn(move |request| {
        let (requests, (sender, response)) = (requests.clone(), oneshot::channel());
        async move {
            // Harmless: If the handler is gone, `response` returns an error.
            drop(requests.send((request, sender)).await);
            response.await
        }
    });
    // The tasks of HTTP/2 streams complete when the connection or the handler is dropped.
    let mut server = auto::Builder::new(TokioExecutor::new());
    server.http1().max_buf_size(BUFFER_BYTES.into());
    server
        .http2()
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(u32::from(BUFFER_BYTES));
    // Harmless: The function's exporter sees the failure of its connection.
    drop(server.serve_connection(TokioIo::new(stream), service).await);
}

async fn respond(receiver: &Receiver<'_>, request: Request<Incoming>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let header = |name| {
        head.headers
            .get(name)
            .map_or(&[][..], HeaderValue::as_bytes)
    };
    let body = tokio::time::timeout(BODY_TIMEOUT, read(receiver, body)).await;
    let body = body.unwrap_or(Err(SpanError::ParseError));
    if head.uri.path() == GRPC_PATH {
        return grpc_response(body.and_then(|body| {
            let message = body.get(GRPC_PREFIX_BYTES..).ok_or(SpanError::ParseError)?;
            export(receiver, message, Encoding::Protobuf, body[0] == 1)
        }));
    }
    if head.method != Method::POST || head.uri.path() != otlp::PATH {
        return response(
            StatusCode::NOT_FOUND,
            "text/plain",
            "Hearth accepts only traces.",
        );
    }
    let Some(encoding) = Encoding::from_content_type(header(CONTENT_TYPE)) else {
        return response(StatusCode::UNSUPPORTED_MEDIA_TYPE, "text/plain", "");
    };
    let is_compressed = header(CONTENT_ENCODING) == b"gzip";
    match body.and_then(|body| export(receiver, &body, encoding, is_compressed)) {
        Ok(body) => response(StatusCode::OK, encoding.content_type(), body),
        Err(error) => response(StatusCode::BAD_REQUEST, "text/plain", error.to_string()),
    }
}

async fn read(receiver: &Receiver<'_>, mut body: Incoming) -> Result<Vec<u8>, SpanError> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| SpanError::ParseError)?;
        let Some(data) = frame.data_ref() else {
            continue;
        };
        receiver.charge(data.len());
        if bytes.len() + data.len() > REQUEST_MAX_BYTES {
            return Err(SpanError::TooLarge);
        }
        bytes.extend_from_slice(data);
    }
    Ok(bytes)
}

/// Stores the spans of a message, and returns the response's message.
fn export(
    receiver: &Receiver<'_>,
    message: &[u8],
    encoding: Encoding,
    is_compressed: bool,
) -> Result<Vec<u8>, SpanError> {
    let mut plain = Vec::new();
    if is_compressed {
        let read = GzDecoder::new(message)
            .take(REQUEST_MAX_BYTES as u64 + 1)
            .read_to_end(&mut plain);
        receiver.charge(plain.len());
        read.map_err(|_| SpanError::ParseError)?;
    }
    let message = if is_compressed { &plain } else { message };
    let parsed = otlp::parse(message, encoding, receiver.sandbox.clock.unix_ms());
    Ok(otlp::response(&receiver.store(parsed)?, encoding))
}

fn response(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(body.into())));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Frames the message by hand, because tonic's server would decode a request without checking the
/// memory that it needs.
fn grpc_response(result: Result<Vec<u8>, SpanError>) -> Response<Body> {
    let message = match result {
        Ok(message) => message,
        Err(error) => return Status::invalid_argument(error.to_string()).into_http(),
    };
    let length = u32::try_from(message.len())
        .expect("a response has only a count and one error")
        .to_be_bytes();
    let framed = Bytes::from([&[0][..], &length, &message].concat());
    let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from(0))]);
    let body = Full::new(framed).with_trailers(async { Some(Ok::<_, Infallible>(trailers)) });
    response(StatusCode::OK, "application/grpc", "").map(|_| Body::new(body))
}
