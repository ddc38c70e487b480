//! The baseline for the warm path: the smallest hyper server that responds with the body of the
//! request.

use std::convert::Infallible;
use std::io::Write as _;

use anyhow::Context as _;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Collected, Full};
use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;

/// Reads the whole body of a request.
pub(crate) async fn body(request: Request<Incoming>) -> Bytes {
    let collected = request.into_body().collect().await;
    collected.map_or_else(|_| Bytes::new(), Collected::to_bytes)
}

/// Listens on a free port, and prints the address on standard output.
pub(crate) async fn announce() -> anyhow::Result<TcpListener> {
    let listener = TcpListener::bind("127.0.0.1:0")
        .await
        .context("listening")?;
    println!("{}", listener.local_addr().context("reading the address")?);
    std::io::stdout().flush().context("writing the address")?;
    Ok(listener)
}

/// Serves HTTP/1.1 until an accept fails.
pub(crate) async fn serve_http<F>(
    listener: TcpListener,
    response: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static,
) -> anyhow::Result<()>
where
    F: Future<Output = Result<Response<Full<Bytes>>, Infallible>> + Send + 'static,
{
    loop {
        let (stream, _) = listener.accept().await.context("accepting")?;
        let _ = stream.set_nodelay(true);
        let service = hyper::service::service_fn(response.clone());
        let http = hyper::server::conn::http1::Builder::new();
        tokio::spawn(http.serve_connection(TokioIo::new(stream), service));
    }
}

/// Serves until it is killed, and prints its address on standard output.
pub(crate) async fn serve() -> anyhow::Result<()> {
    let response = |request| async { Ok(Response::new(Full::new(body(request).await))) };
    serve_http(announce().await?, response).await
}
