//! Requests to a gateway, signed as an SDK signs them, and a connection that costs the machine as
//! little as possible.

use anyhow::{Context as _, bail};
use hearth_aws_protocol::sigv4::{SecretKey, Signer, sign};
use hearth_node::NodeEnv;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cluster::ReadyFile;

/// A service with a JSON protocol. A header of its requests names the operation.
#[derive(Clone, Copy, Debug)]
pub struct JsonService {
    /// The service's name in signatures.
    pub name: &'static str,
    /// The text before the operation in the header.
    pub prefix: &'static str,
    /// The version of the protocol.
    pub version: &'static str,
}

/// Amazon SQS.
pub const SQS: JsonService = JsonService {
    name: "sqs",
    prefix: "AmazonSQS",
    version: "1.0",
};

/// Amazon EventBridge.
pub const EVENTS: JsonService = JsonService {
    name: "events",
    prefix: "AWSEvents",
    version: "1.1",
};

/// Returns a request to Lambda as bytes. The request can be sent any number of times within the
/// signature's five minutes.
pub fn signed(ready: &ReadyFile, method: &str, path: &str, body: &[u8]) -> anyhow::Result<Vec<u8>> {
    signed_for(ready, "lambda", method, path, body)
}

/// Returns a request to a service, as [`signed`] does.
pub fn signed_for(
    ready: &ReadyFile,
    service: &str,
    method: &str,
    path: &str,
    body: &[u8],
) -> anyhow::Result<Vec<u8>> {
    let head = ::http::Request::builder()
        .method(method)
        .uri(path)
        .header("content-type", "application/json");
    sign_head(ready, service, head, body)
}

/// Returns a call of an operation, as [`signed`] does.
pub fn signed_call(
    ready: &ReadyFile,
    service: JsonService,
    operation: &str,
    input: &serde_json::Value,
) -> anyhow::Result<Vec<u8>> {
    let kind = format!("application/x-amz-json-{}", service.version);
    let target = format!("{}.{operation}", service.prefix);
    let head = ::http::Request::post("/")
        .header("content-type", kind)
        .header("x-amz-target", target);
    sign_head(ready, service.name, head, input.to_string().as_bytes())
}

fn sign_head(
    ready: &ReadyFile,
    service: &str,
    head: ::http::request::Builder,
    body: &[u8],
) -> anyhow::Result<Vec<u8>> {
    let host = ready.endpoint.trim_start_matches("http://");
    let (mut parts, ()) = head
        .header("host", host)
        .body(())
        .context("building a request")?
        .into_parts();
    let secret = SecretKey::new(&*ready.secret_access_key);
    let signer = Signer {
        access_key_id: &ready.access_key_id,
        secret: &secret,
        session_token: None,
        region: &ready.region,
        service,
    };
    let now = i128::from(NodeEnv::system().clock.unix_ms()) * 1_000_000;
    let now = time::OffsetDateTime::from_unix_timestamp_nanos(now).context("reading the clock")?;
    sign(&mut parts, body, signer, now).context("signing")?;
    let mut head = format!(
        "{} {} HTTP/1.1\r\ncontent-length: {}\r\n",
        parts.method,
        parts.uri,
        body.len()
    );
    for (name, value) in &parts.headers {
        let name = match name.as_str() {
            // ElasticMQ recognizes this header only with this capitalization.
            "x-amz-target" => "X-Amz-Target",
            name => name,
        };
        head.push_str(&format!(
            "{name}: {}\r\n",
            value.to_str().context("a header of ours is text")?
        ));
    }
    head.push_str("\r\n");
    let mut request = head.into_bytes();
    request.extend_from_slice(body);
    Ok(request)
}

/// One keep-alive connection.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    buffer: Vec<u8>,
}

/// A response.
#[derive(Clone, Debug)]
pub struct RawResponse {
    /// HTTP status.
    pub status: u16,
    /// The body.
    pub body: Vec<u8>,
    /// The response head, unchanged.
    pub head: String,
}

impl Connection {
    /// Connects to `addr` (`host:port`, or a URL with it).
    pub async fn open(addr: &str) -> anyhow::Result<Self> {
        let addr = addr.trim_start_matches("http://");
        let stream = TcpStream::connect(addr)
            .await
            .with_context(|| format!("connecting to {addr}"))?;
        stream.set_nodelay(true).context("setting TCP_NODELAY")?;
        Ok(Self {
            stream,
            buffer: Vec::with_capacity(16_384),
        })
    }

    /// Sends a request and reads its response. The response must have `content-length`.
    pub async fn send(&mut self, request: &[u8]) -> anyhow::Result<RawResponse> {
        self.stream.write_all(request).await.context("sending")?;
        self.buffer.clear();
        let head_end = loop {
            if let Some(end) = find(&self.buffer, b"\r\n\r\n") {
                break end + 4;
            }
            self.fill().await?;
        };
        let head = String::from_utf8_lossy(&self.buffer[..head_end]).into_owned();
        let status = head
            .split(' ')
            .nth(1)
            .and_then(|s| s.parse().ok())
            .context("an answer without a status")?;
        let length: usize = head
            .lines()
            .filter_map(|line| line.split_once(':'))
            .find(|(name, _)| name.eq_ignore_ascii_case("content-length"))
            .map_or(Ok(0), |(_, value)| value.trim().parse())
            .context("reading content-length")?;
        while self.buffer.len() < head_end + length {
            self.fill().await?;
        }
        Ok(RawResponse {
            status,
            body: self.buffer[head_end..head_end + length].to_vec(),
            head,
        })
    }

    async fn fill(&mut self) -> anyhow::Result<()> {
        if self
            .stream
            .read_buf(&mut self.buffer)
            .await
            .context("reading")?
            == 0
        {
            bail!("the connection was closed");
        }
        Ok(())
    }
}

fn find(haystack: &[u8], needle: &[u8]) -> Option<usize> {
    haystack
        .windows(needle.len())
        .position(|window| window == needle)
}
