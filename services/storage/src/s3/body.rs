//! The body of a request. A client's signature covers only the head, so the body is checked against
//! the length and the digest that the head declares.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use aws_lc_rs::digest::{self, SHA256};
use bytes::Bytes;
use hearth_aws_protocol::sigv4::{BodyDigest, CONTENT_SHA256};
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use s3s::{S3Error, S3Result, s3_error};

use super::error::custom_error;
use crate::services::{BoxError, StorageBody};

/// It is more than the default part of the SDKs' multipart uploads.
const DRAIN_MAX_BYTES: u64 = 16 << 20;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason why a body did not arrive as its head declared it.
#[derive(Debug, thiserror::Error)]
enum BodyError {
    #[error("the body has another digest")]
    Digest,
    #[error("the body has another length")]
    Length,
    #[error(transparent)]
    Connection(BoxError),
}

/// Returns the response to an error of a [`RequestBody`], or `None` for any other error.
pub(super) fn rejection(error: &(dyn Error + Send + Sync + 'static)) -> Option<S3Error> {
    Some(match error.downcast_ref()? {
        BodyError::Digest => custom_error(
            "XAmzContentSHA256Mismatch",
            StatusCode::BAD_REQUEST,
            "The provided 'x-amz-content-sha256' header does not match what was computed.",
        ),
        BodyError::Length | BodyError::Connection(_) => incomplete(error),
    })
}

pub(super) fn incomplete(cause: &dyn Error) -> S3Error {
    let text =
        "You did not provide the number of bytes specified by the Content-Length HTTP header";
    s3_error!(IncompleteBody, "{text}: {cause}")
}

/// A request's body that outlives its handler. Clones share the position.
#[derive(Clone)]
pub(super) struct RequestBody(Arc<Mutex<State>>);

struct State {
    inner: StorageBody,
    /// The declared bytes that have not arrived yet.
    remaining: u64,
    /// The declared digest, and that of the bytes so far.
    digests: Option<(BodyDigest, digest::Context)>,
    has_ended: bool,
}

impl RequestBody {
    /// Wraps a body, and declares its length in `headers` if they lack it.
    ///
    /// # Errors
    /// The length is not known.
    pub(super) fn new(headers: &mut HeaderMap, inner: StorageBody) -> S3Result<Self> {
        let length = match headers.get(CONTENT_LENGTH) {
            // Harmless: an invalid length is rejected like a missing one.
            Some(value) => value.to_str().ok().and_then(|text| text.parse().ok()),
            None if inner.is_end_stream() => Some(0),
            None => inner.size_hint().exact(),
        };
        let missing = || {
            s3_error!(
                MissingContentLength,
                "You must provide the Content-Length HTTP header."
            )
        };
        let remaining = length.ok_or_else(missing)?;
        headers.insert(CONTENT_LENGTH, remaining.into());

        // Any other value means that the body is unsigned, or that the gateway has checked its chunks.
        let mut declared = BodyDigest::default();
        let text = headers.get(CONTENT_SHA256);
        let is_declared =
            text.is_some_and(|text| hex::decode_to_slice(text, &mut declared).is_ok());
        Ok(Self(Arc::new(Mutex::new(State {
            inner,
            remaining,
            digests: is_declared.then(|| (declared, digest::Context::new(&SHA256))),
            has_ended: false,
        }))))
    }

    /// Discards the rest, within limits. Returns whether the whole body was read. Otherwise the
    /// connection would close without notice while the client still sends.
    pub(super) async fn drain(mut self) -> bool {
        self.0.lock().digests = None;
        if self.size_hint().lower() > DRAIN_MAX_BYTES {
            return false;
        }
        let discard = async {
            while let Some(Ok(_)) = self.frame().await {}
            self.is_end_stream()
        };
        tokio::time::timeout(DRAIN_TIMEOUT, discard).await == Ok(true)
    }
}

impl State {
    fn add(&mut self, frame: Frame<Bytes>) -> Result<Frame<Bytes>, BodyError> {
        let data = frame.data_ref().map_or(&[][..], |data| data);
        let remaining = self.remaining.checked_sub(data.len() as u64);
        self.remaining = remaining.ok_or(BodyError::Length)?;
        if let Some((_, computed)) = &mut self.digests {
            computed.update(data);
        }
        Ok(frame)
    }

    fn end(&mut self) -> Option<BodyError> {
        self.has_ended = true;
        if self.remaining > 0 {
            return Some(BodyError::Length);
        }
        let (declared, computed) = self.digests.take()?;
        (computed.finish().as_ref() != declared).then_some(BodyError::Digest)
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let mut state = self.0.lock();
        if state.has_ended {
            return Poll::Ready(None);
        }
        let next = match ready!(Pin::new(&mut state.inner).poll_frame(cx)) {
            Some(Ok(frame)) => Some(state.add(frame)),
            Some(Err(error)) => Some(Err(BodyError::Connection(error))),
            None => state.end().map(Err),
        };
        Poll::Ready(next.map(|result| result.map_err(Into::into)))
    }

    /// The end comes only after the checks, so that no reader skips them.
    fn is_end_stream(&self) -> bool {
        self.0.lock().has_ended
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.lock().remaining)
    }
}
