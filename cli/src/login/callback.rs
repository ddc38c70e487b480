//! The loopback server to which the provider redirects the browser (RFC 8252, section 7.3).

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use reqwest::Url;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

pub(super) const PATH: &str = "/callback";
const HEAD_MAX_BYTES: u64 = 64 << 10;
/// Browsers open spare connections, and send nothing on them.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECTIONS_MAX: usize = 32;

/// Waits for the redirect that has this `state`, and returns its parameters. Other requests, which
/// any web page can send, are rejected.
pub(super) async fn receive(
    listener: TcpListener,
    state: &str,
) -> std::io::Result<BTreeMap<String, String>> {
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                connections.push(tokio::time::timeout(CONNECTION_TIMEOUT, serve(accepted?.0, state)));
            }
            Some(served) = connections.next() => {
                // Harmless: a connection that times out is not the redirect, so the wait continues.
                if let Ok(Some(parameters)) = served {
                    return Ok(parameters);
                }
            }
        }
    }
}

// Harmless: a broken request is not the redirect, and the wait continues.
async fn serve(mut stream: TcpStream, state: &str) -> Option<BTreeMap<String, String>> {
    let mut lines = BufReader::new((&mut stream).take(HEAD_MAX_BYTES)).lines();
    let first = lines.next_line().await.ok()??;
    while !lines.next_line().await.ok()??.is_empty() {}
    let url = Url::parse(&format!("http://127.0.0.1{}", first.split(' ').nth(1)?)).ok()?;
    let parameters: BTreeMap<String, String> = url.query_pairs().into_owned().collect();
    let is_expected =
        url.path() == PATH && parameters.get("state").is_some_and(|sent| sent == state);
    let (status, text) = if is_expected {
        (
            "200 OK",
            "You can close this page. The terminal shows the result.\n",
        )
    } else {
        (
            "400 Bad Request",
            "This is not the sign-in that `hearth login` is waiting for.\n",
        )
    };
    let response = format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/plain\r\ncache-control: no-store\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{text}",
        text.len()
    );
    // Harmless: the code is valid even if the browser has gone.
    let _ = stream.write_all(response.as_bytes()).await;
    is_expected.then_some(parameters)
}
