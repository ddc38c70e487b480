//! Reads the rest of a rejected request's body. Otherwise the connection would close without notice
//! while the gateway still sends that body, or already the request of another client.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;

/// It is more than the default part of the SDKs' multipart uploads.
const DRAIN_MAX_BYTES: usize = 16 << 20;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A request's body that outlives its handler. Clones share the position.
#[derive(Clone, Debug)]
pub(super) struct SharedBody(Arc<Mutex<Incoming>>);

impl SharedBody {
    pub(super) fn new(body: Incoming) -> Self {
        Self(Arc::new(Mutex::new(body)))
    }

    /// Discards the rest, within limits. Returns whether the whole body was read.
    pub(super) async fn drain(self) -> bool {
        if self.is_end_stream() || self.size_hint().lower() > DRAIN_MAX_BYTES as u64 {
            return self.is_end_stream();
        }
        let rest = Limited::new(self, DRAIN_MAX_BYTES).into_data_stream();
        let discarded = rest.try_for_each(|_| std::future::ready(Ok(())));
        matches!(
            tokio::time::timeout(DRAIN_TIMEOUT, discarded).await,
            Ok(Ok(()))
        )
    }
}

impl Body for SharedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        Pin::new(&mut *self.0.lock()).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.lock().size_hint()
    }
}
