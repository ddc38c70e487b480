//! Store errors as S3 responses. A full disk has its own response, because an operator can act on
//! it.

use std::io;

use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rusqlite::ErrorCode;
use s3s::{S3Error, S3ErrorCode};
use tracing::error;

use crate::space::SpaceError;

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

/// Returns the error for a document that is not valid.
pub(super) fn malformed_xml() -> S3Error {
    let text = "The XML you provided was not well-formed or did not validate against our published \
        schema";
    S3Error::with_message(S3ErrorCode::MalformedXML, text)
}

/// The reason why a request fails.
#[derive(Debug, thiserror::Error)]
pub(super) enum StoreError {
    /// The request is rejected with this S3 error for the client.
    #[error("{0}")]
    Rejected(S3Error),
    #[error("the index of the buckets")]
    Database(#[from] rusqlite::Error),
    #[error("a file of an object")]
    File(#[from] io::Error),
    #[error("an entry of the index")]
    Entry(#[from] serde_json::Error),
    #[error(transparent)]
    Space(#[from] SpaceError),
}

impl From<S3Error> for StoreError {
    fn from(error: S3Error) -> Self {
        Self::Rejected(error)
    }
}

impl StoreError {
    fn is_full_disk(&self) -> bool {
        match self {
            Self::Database(error) => error.sqlite_error_code() == Some(ErrorCode::DiskFull),
            Self::File(error) => matches!(
                error.kind(),
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
            ),
            Self::Rejected(_) | Self::Entry(_) | Self::Space(_) => false,
        }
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

impl From<StoreError> for S3Error {
    fn from(error: StoreError) -> Self {
        let is_full = error.is_full_disk();
        match error {
            StoreError::Rejected(error) => error,
            StoreError::Space(error) => no_space(&error),
            _ if is_full => {
                let text = "The disk of the server is full. Nothing was written.";
                no_space(&SpaceError::Disk(text.to_owned()))
            }
            other => {
                error!(error = ?other, "a request to S3 failed");
                Self::with_message(S3ErrorCode::InternalError, other.to_string())
            }
        }
    }
}
