//! The sources of an archive: the request itself, or a bucket of the configured S3. `code` checks
//! the archive.

use std::time::Duration;

use bytes::Bytes;
use hearth_aws_client::{ObjectName, Service, ServiceError};
use hearth_aws_protocol::ApiError;
use hearth_core::function::CodeRef;
use hearth_core::limits::{UNZIPPED_MAX_BYTES, ZIPPED_MAX_BYTES};
use hearth_kit::Context;
use hearth_kit::cloudformation::s3_object_path;
use http::Request;
use tracing::warn;

use super::code;
use super::errors::{api_error, unsupported};
use crate::ThrottleReason;
use crate::errors::{invalid, too_busy};
use crate::part::lambda;

/// How long a request waits for a permit to process its archive while other archives are being
/// processed.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The members of a request that name the archive's source.
#[derive(Debug, Default)]
pub(super) struct ArchiveMembers {
    pub(super) zip: Option<Bytes>,
    pub(super) bucket: Option<String>,
    pub(super) key: Option<String>,
    pub(super) version: Option<String>,
}

impl ArchiveMembers {
    /// Whether the request has any of the members that locate an archive in S3.
    pub(super) fn is_on_s3(&self) -> bool {
        self.bucket.is_some() || self.key.is_some()
    }

    /// Returns the only named source. `missing` is the error message if there is none.
    pub(super) fn into_source(self, missing: &'static str) -> Result<ArchiveSource, ApiError> {
        match (self.zip, self.bucket, self.key) {
            (Some(zip), None, None) => Ok(ArchiveSource::Sent(zip)),
            (None, Some(bucket), Some(key)) => Ok(ArchiveSource::OnS3 {
                bucket,
                key,
                version: self.version,
            }),
            (Some(_), ..) => Err(invalid(
                "Please do not provide other FunctionCode parameters when a ZipFile is provided.",
            )),
            (None, ..) => Err(invalid(missing)),
        }
    }
}

/// Checks the requested storage mode of the code. A function always gets its own copy of its code,
/// so later changes in the S3 bucket do not affect it.
pub(super) fn check_storage(mode: Option<&str>) -> Result<(), ApiError> {
    match mode {
        Some("REFERENCE") => Err(unsupported(
            "code that stays in its bucket (S3ObjectStorageMode REFERENCE)",
        )),
        Some(_) | None => Ok(()),
    }
}

#[derive(Debug)]
pub(super) enum ArchiveSource {
    Sent(Bytes),
    OnS3 {
        bucket: String,
        key: String,
        version: Option<String>,
    },
}

impl ArchiveSource {
    /// Reads and checks the archive, and stores it if `is_stored` is set.
    pub(super) async fn take(self, cx: &Context, is_stored: bool) -> Result<CodeRef, ApiError> {
        let (bucket, key, version) = match self {
            // "50 MB (zipped, when uploaded through the Lambda API or SDKs). Upload larger files
            // with Amazon S3."
            Self::Sent(zip) if zip.len() >= ZIPPED_MAX_BYTES => {
                return Err(ApiError::request_entity_too_large(format!(
                    "Zipped size must be smaller than {ZIPPED_MAX_BYTES} bytes"
                )));
            }
            Self::Sent(zip) => return keep(cx, zip, is_stored).await,
            Self::OnS3 {
                bucket,
                key,
                version,
            } => (bucket, key, version),
        };
        let object = ObjectName {
            bucket: &bucket,
            key: &key,
            version: version.as_deref(),
        };
        check(cx, object).await?;
        // Limit the number of concurrent downloads, because one archive takes as much memory as
        // many ordinary requests.
        let permit = lambda(cx).code.reads.acquire(cx.account().as_str());
        let permit = tokio::time::timeout(PERMIT_TIMEOUT, permit).await;
        let _permit = permit.map_err(|_| too_busy())?;
        let max_bytes = usize::try_from(UNZIPPED_MAX_BYTES).unwrap_or(usize::MAX);
        let read = lambda(cx)
            .events
            .services
            .get_object(object, max_bytes)
            .await;
        let zip = read.map_err(|error| translate_s3_error(error, object))?;
        keep(cx, zip, is_stored).await
    }
}

/// Checks an archive, and stores it if `is_stored` is set.
pub(super) async fn keep(cx: &Context, zip: Bytes, is_stored: bool) -> Result<CodeRef, ApiError> {
    let permit = lambda(cx).code.checks.acquire(cx.account().as_str());
    let permit = tokio::time::timeout(PERMIT_TIMEOUT, permit).await;
    let permit = permit.map_err(|_| too_busy())?;
    let checked = code::check(cx, zip.clone(), permit).await?;
    if is_stored {
        count(cx, checked.size_bytes)?;
        lambda(cx)
            .code
            .blobs
            .put(cx.account(), &checked.digest, zip)
            .await
            .map_err(api_error)?;
    }
    Ok(checked)
}

/// Counts the code that an account stores, and rejects the request if the account has stored too
/// much within an hour. Otherwise the controllers' disks could fill with code that no quota counts.
fn count(cx: &Context, bytes: u64) -> Result<(), ApiError> {
    let mut uploads = lambda(cx).code.uploads.lock();
    let counted = uploads.take(cx.account(), bytes, lambda(cx).now());
    counted.map_err(|retry_after_s| {
        let account = cx.account().as_str();
        warn!(account, "an account uploaded too much code in an hour");
        crate::throttled(ThrottleReason::CallerRateLimitExceeded).with_retry_after(retry_after_s)
    })
}

/// Checks that the caller may read the S3 object, because the download itself uses the operator's
/// credentials. The check requests the object's first byte as the caller. A HEAD request would not
/// do, because it needs no permission on the object's KMS key.
async fn check(cx: &Context, object: ObjectName<'_>) -> Result<(), ApiError> {
    if !lambda(cx).events.services.has(Service::S3) {
        let service = Service::S3;
        return Err(translate_s3_error(
            ServiceError::NotConfigured { service },
            object,
        ));
    }
    let request = Request::get(s3_object_path(object.bucket, object.key, object.version));
    let request = request.header(http::header::RANGE, "bytes=0-0");
    let no_key = || {
        let (bucket, key) = (object.bucket.to_owned(), object.key.to_owned());
        translate_s3_error(ServiceError::BadKey { bucket, key }, object)
    };
    let request = request.body(Bytes::new()).map_err(|_| no_key())?;
    match cx.platform.send(cx, "s3", request).await {
        // The object belongs to another account than its bucket.
        Ok(response) if response.status() == http::StatusCode::FORBIDDEN => {
            Err(denied(object, "AccessDenied", "Access Denied"))
        }
        // Other errors from the S3 server are reported later, by the download of the object.
        Ok(_) => Ok(()),
        Err(failure) if failure.status == 403 => {
            Err(denied(object, "AccessDenied", "Access Denied"))
        }
        Err(failure) if failure.is_retryable() => Err(ApiError::service_unavailable(
            "Code cannot be read from S3. Try again.",
        )),
        Err(failure) if failure.code.is_empty() => Err(no_key()),
        Err(failure) => Err(s3_error(&failure.code, &failure.message)),
    }
}

fn s3_error(code: &str, message: &str) -> ApiError {
    invalid(format!(
        "Error occurred while GetObject. S3 Error Code: {code}. S3 Error Message: {message}"
    ))
}

fn denied(object: ObjectName<'_>, code: &str, message: &str) -> ApiError {
    ApiError::access_denied(format!(
        "Your access has been denied by S3, please make sure your request credentials have permission to GetObject for {}/{}. \
         S3 Error Code: {code}. S3 Error Message: {message}",
        object.bucket, object.key
    ))
}

/// Translates a failure to read the archive from S3. Errors that S3 itself reported get the
/// messages that AWS Lambda uses for them.
fn translate_s3_error(error: ServiceError, object: ObjectName<'_>) -> ApiError {
    match &error {
        ServiceError::Rejected { code, message, .. } if code == "AccessDenied" => {
            denied(object, code, message)
        }
        ServiceError::Rejected { code, message, .. }
            if !code.is_empty() && !error.is_retryable() =>
        {
            s3_error(code, message)
        }
        ServiceError::BadKey { .. } => s3_error("NoSuchKey", "The specified key does not exist."),
        ServiceError::NotConfigured { .. } => {
            invalid(format!("Code cannot be read from S3: {error}"))
        }
        ServiceError::TooLarge { .. } => invalid(format!(
            "Unzipped size must be smaller than {UNZIPPED_MAX_BYTES} bytes"
        )),
        ServiceError::Rejected { .. }
        | ServiceError::BadArn { .. }
        | ServiceError::Foreign { .. }
        | ServiceError::ForeignFunction { .. }
        | ServiceError::NoIdentity { .. }
        | ServiceError::Unsendable { .. }
        | ServiceError::Unreachable { .. }
        | ServiceError::StorageNode { .. }
        | ServiceError::EarlierNode
        | ServiceError::Protocol { .. } => {
            warn!(%error, "code cannot be read from S3");
            ApiError::service_unavailable("Code cannot be read from S3. Try again.")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(zip: bool, bucket: bool, key: bool) -> ArchiveMembers {
        let text = |is: bool| is.then(|| "x".to_owned());
        ArchiveMembers {
            zip: zip.then(Bytes::new),
            bucket: text(bucket),
            key: text(key),
            version: None,
        }
    }

    #[test]
    fn an_archive_has_exactly_one_source() {
        let source = |zip, bucket, key| members(zip, bucket, key).into_source("none");
        assert!(matches!(
            source(true, false, false),
            Ok(ArchiveSource::Sent(_))
        ));
        assert!(matches!(
            source(false, true, true),
            Ok(ArchiveSource::OnS3 { .. })
        ));
        for half in [
            source(false, true, false),
            source(false, false, true),
            source(false, false, false),
        ] {
            assert_eq!(half.unwrap_err().message(), "none");
        }
        assert!(source(true, true, true).is_err() && source(true, false, true).is_err());
    }

    #[test]
    fn code_is_copied() {
        assert!(check_storage(None).is_ok() && check_storage(Some("COPY")).is_ok());
        assert!(check_storage(Some("REFERENCE")).is_err());
    }

    #[test]
    fn rejections_of_s3_are_awss() {
        let object = ObjectName {
            bucket: "b",
            key: "k",
            version: None,
        };
        let rejected = |status, code: &str, message: &str| {
            let rejected = ServiceError::Rejected {
                service: hearth_aws_client::Service::S3,
                status,
                code: code.to_owned(),
                message: message.to_owned(),
            };
            translate_s3_error(rejected, object)
        };
        let none = rejected(404, "NoSuchBucket", "The specified bucket does not exist");
        assert_eq!(
            none.message(),
            "Error occurred while GetObject. S3 Error Code: NoSuchBucket. S3 Error Message: The specified bucket does not exist"
        );
        assert_eq!(none.status(), 400);
        assert_eq!(rejected(403, "AccessDenied", "Access Denied").status(), 403);
        assert_eq!(rejected(503, "SlowDown", "Reduce").status(), 503);
    }
}
