//! Store errors as S3 responses. A full disk has its own response, because an operator can act on
//! it.

use std::io;

use hearth_aws_protocol::ApiError;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use s3s::{S3Error, S3ErrorCode};
use tokio::task::JoinError;
use tracing::error;

use crate::space::SpaceError;
use crate::store::StoreError;

/// The internal header that carries an error's extra XML elements to the `responses` module, which
/// adds them to the error document.
pub(super) const ELEMENTS: &str = "x-hearth-error-elements";

/// Adds elements to the document of an error, such as the name of a wrong argument.
pub(super) fn with<const N: usize>(mut error: S3Error, elements: [(&str, &str); N]) -> S3Error {
    let pairs = elements
        .map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
    // Harmless: percent-encoded text is a valid header value.
    if let Ok(value) = HeaderValue::from_str(&pairs.join("&")) {
        let mut headers = HeaderMap::new();
        headers.insert(ELEMENTS, value);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
        error.set_headers(headers);
    }
    error
}

/// Returns an S3 error with a code that the s3s crate does not define.
pub(super) fn custom_error(code: &'static str, status: StatusCode, text: &'static str) -> S3Error {
    let mut error = S3Error::with_message(S3ErrorCode::Custom(code.into()), text);
    error.set_status_code(status);
    error
}

pub(super) fn from_api(error: &ApiError) -> S3Error {
    let code = S3ErrorCode::Custom(error.code().name.into());
    let mut converted = S3Error::with_message(code, error.message().to_owned());
    converted.set_status_code(error.status());
    converted
}

/// Returns the error for a document that is not valid.
pub(super) fn malformed_xml() -> S3Error {
    let text = "The XML you provided was not well-formed or did not validate against our published \
        schema";
    S3Error::with_message(S3ErrorCode::MalformedXML, text)
}

/// The reason why a request fails.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    /// The request is rejected with this S3 error for the client.
    #[error("{0}")]
    Rejected(S3Error),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the S3 server that stores the contents of objects is unavailable")]
    ObjectServer(#[source] object_store::Error),
    #[error("a file of an object cannot be read or written")]
    File(#[from] io::Error),
    #[error("an entry of the index")]
    Entry(#[from] serde_json::Error),
    #[error(transparent)]
    Space(#[from] SpaceError),
}

impl From<S3Error> for RequestError {
    fn from(error: S3Error) -> Self {
        Self::Rejected(error)
    }
}

impl From<JoinError> for RequestError {
    fn from(error: JoinError) -> Self {
        Self::Store(crate::store::internal(error))
    }
}

impl From<object_store::Error> for RequestError {
    fn from(error: object_store::Error) -> Self {
        match error {
            object_store::Error::NotFound { .. } => {
                Self::File(io::Error::new(io::ErrorKind::NotFound, error))
            }
            _ => Self::ObjectServer(error),
        }
    }
}

/// The conversion for operators, who get the cause that clients do not see.
impl From<RequestError> for io::Error {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::File(cause) => cause,
            RequestError::ObjectServer(cause) => Self::other(cause),
            RequestError::Entry(cause) => Self::other(cause),
            other => Self::other(other.to_string()),
        }
    }
}

impl RequestError {
    fn is_full_disk(&self) -> bool {
        match self {
            Self::Store(error) => *error == StoreError::Full,
            Self::File(error) => matches!(
                error.kind(),
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
            ),
            _ => false,
        }
    }

    /// Whether stored bytes are lost, so that reading them again would not help.
    pub(super) fn is_damage(&self) -> bool {
        use rustix::io::Errno;
        match self {
            Self::Store(error) => matches!(error, StoreError::Damaged(_)),
            // File systems report a wrong checksum with the last two.
            Self::File(error) => {
                matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof
                ) || matches!(
                    Errno::from_io_error(error),
                    Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN)
                )
            }
            _ => false,
        }
    }

    /// Whether a transaction that failed with this error may have been committed nevertheless.
    pub(super) fn may_have_committed(&self) -> bool {
        matches!(
            self,
            Self::Store(
                StoreError::UnknownOutcome(_) | StoreError::Damaged(_) | StoreError::Internal(_)
            )
        )
    }
}

/// Returns the error for a write without space. SDKs retry neither status.
fn no_space(error: &SpaceError) -> S3Error {
    let (code, status) = match error {
        SpaceError::Disk(_) => ("InsufficientStorage", StatusCode::INSUFFICIENT_STORAGE),
        SpaceError::Quota(_) | SpaceError::Share => ("QuotaExceeded", StatusCode::FORBIDDEN),
    };
    let mut error = S3Error::with_message(S3ErrorCode::Custom(code.into()), error.to_string());
    error.set_status_code(status);
    error
}

impl From<RequestError> for S3Error {
    fn from(error: RequestError) -> Self {
        let is_full = error.is_full_disk();
        match error {
            RequestError::Rejected(error) => error,
            RequestError::Space(error) => no_space(&error),
            _ if is_full => {
                let text = "The disk of the server is full. Nothing was written.";
                no_space(&SpaceError::Disk(text.to_owned()))
            }
            other => {
                error!(error = ?other, "a request to S3 failed");
                let code = match &other {
                    RequestError::Store(StoreError::Unavailable(_) | StoreError::Unusable(_))
                    | RequestError::ObjectServer(_) => S3ErrorCode::ServiceUnavailable,
                    _ => S3ErrorCode::InternalError,
                };
                match other {
                    RequestError::Store(error) => Self::with_message(code, error.public_message()),
                    other => Self::with_message(code, other.to_string()),
                }
            }
        }
    }
}
