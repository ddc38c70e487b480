//! Plaintext connections between nodes, which detect a peer that speaks TLS. A plaintext node and a
//! TLS node cannot communicate, so the error message tells the operator about the mismatch.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use tracing::warn;

use crate::listen::ListenError;
use crate::net::{Net, NetListener, NetStream, SharedNet};

/// The first byte of a TLS record with an alert, which is the response of a TLS port to plaintext.
/// HTTP/2 from a server begins with a length below 2^20, so its first byte is 0.
const ALERT: u8 = 21;
/// The first byte of a TLS record with a handshake, which a TLS caller sends first. HTTP/2 begins
/// with `P`.
const HANDSHAKE: u8 = 22;

/// Returns an error if the first byte from the peer starts a TLS record.
pub(crate) fn is_tls(first: u8) -> Option<io::Error> {
    let text = match first {
        ALERT => {
            "the peer speaks TLS: a command needs the operator's certificate (--tls-dir, created by `hearth ca issue --role operator`), a node one \
             of its own or a join token ([tls])"
        }
        HANDSHAKE => {
            "the caller speaks TLS, but this node has TLS off: give this node a certificate or a join token ([tls])"
        }
        _ => return None,
    };
    Some(io::Error::new(io::ErrorKind::InvalidData, text))
}

#[derive(Debug)]
pub(super) struct PlainNet(pub(super) SharedNet);

#[async_trait]
impl Net for PlainNet {
    async fn connect(&self, addr: &str) -> io::Result<NetStream> {
        Ok(self.0.connect(addr).await?.expecting_plaintext(None))
    }

    async fn listen(&self, addr: SocketAddr) -> Result<Box<dyn NetListener>, ListenError> {
        Ok(Box::new(PlainListener {
            plain: self.0.listen(addr).await?,
            logged: Arc::default(),
        }))
    }
}

struct PlainListener {
    plain: Box<dyn NetListener>,
    logged: Arc<TlsMismatchLogFlag>,
}

/// Whether a rejected TLS caller was logged. Callers keep retrying, so one log line is enough.
#[derive(Debug, Default)]
pub(crate) struct TlsMismatchLogFlag(AtomicBool);

impl TlsMismatchLogFlag {
    pub(crate) fn log(&self, peer: SocketAddr, reason: &io::Error) {
        if !self.0.swap(true, Ordering::Relaxed) {
            warn!(%peer, %reason, "a caller was rejected");
        }
    }
}

#[async_trait]
impl NetListener for PlainListener {
    async fn accept(&mut self) -> io::Result<NetStream> {
        let stream = self.plain.accept().await?;
        Ok(stream.expecting_plaintext(Some(Arc::clone(&self.logged))))
    }

    fn local_addr(&self) -> SocketAddr {
        self.plain.local_addr()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_plaintext_explains_how_to_use_tls() {
        let text = is_tls(ALERT).unwrap().to_string();
        assert!(
            text.contains("--tls-dir") && text.contains("[tls]"),
            "{text}"
        );
        assert!(is_tls(0).is_none() && is_tls(b'P').is_none());
    }
}
