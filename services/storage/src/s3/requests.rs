//! Passes an operation to its handler, and rewrites what AWS accepts but the s3s crate would reject.

use http::header::{AUTHORIZATION, CONTENT_ENCODING, CONTENT_LENGTH};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response};
use s3s::dto::CopySource;
use s3s::{Body, HttpRequest, S3Error, S3ErrorCode, S3Result, s3_error};

use super::call::{COPY_SOURCE, S3Call, S3Operation};
use super::error::{self, RequestError, malformed_xml};
use super::store::named_owner;
use super::{S3Frontend, buckets, files, metadata, settings};
use crate::limits;
use crate::space::{BLOCK_BYTES, MANAGEMENT};

/// The ends of the names `x-amz-checksum-*`.
const CHECKSUM_HEADERS: [&str; 8] = [
    "algorithm",
    "crc32",
    "crc32c",
    "crc64nvme",
    "mode",
    "sha1",
    "sha256",
    "type",
];
/// The maximum size of a tagging document.
const TAGS_MAX_BYTES: usize = 64 << 10;
/// The settings that a client may have to change before it can delete data.
const FOR_DELETIONS: [&str; 5] = [
    "legal-hold",
    "lifecycle",
    "policy",
    "retention",
    "versioning",
];
/// The largest such setting that is accepted without space.
const FOR_DELETIONS_MAX_BYTES: u64 = 20 << 10;
/// The default XML bodies for requests in which the client omits the body.
const NO_PARTS: &str = "<CompleteMultipartUpload></CompleteMultipartUpload>";
const NO_TAGS: &str = "<Tagging><TagSet></TagSet></Tagging>";

/// Whether a `PUT` or `POST` needs space for a document of `bytes`.
fn needs_space(operation: S3Operation, bytes: u64) -> bool {
    match operation {
        S3Operation::DeleteObjects | S3Operation::CompleteMultipartUpload => false,
        _ => bytes > FOR_DELETIONS_MAX_BYTES || !FOR_DELETIONS.contains(&operation.subresource()),
    }
}

async fn read_document(body: &mut Body, max_bytes: usize) -> S3Result<bytes::Bytes> {
    let document = body.store_all_limited(max_bytes).await;
    document.map_err(|error| super::body::rejection(&*error).unwrap_or_else(malformed_xml))
}

impl S3Frontend {
    /// Records the account of the bucket that a request writes to, and checks that it has space for
    /// a document of `bytes`. The content of an object is checked while it is written.
    async fn admit(&self, bucket: &str, bytes: Option<u64>) -> S3Result<()> {
        let stored = buckets::settle_owner(&self.store, bucket).await?;
        let Some(bytes) = bytes else {
            return Ok(());
        };
        let owner = stored.or_else(named_owner);
        let owner = owner.as_deref().unwrap_or(MANAGEMENT);
        let checked = self.store.space.check(owner, BLOCK_BYTES + bytes);
        Ok(checked.map_err(RequestError::from)?)
    }

    /// Executes any operation but a download.
    pub(super) async fn execute(
        &self,
        call: &S3Call,
        mut head: Parts,
        mut body: Body,
    ) -> S3Result<Response<Body>> {
        let operation = call.operation;
        normalize_headers(&mut head.headers)?;
        // The handler of a request with content reads the account when it reserves space.
        if operation.has_document() {
            let max_bytes = match operation.subresource() {
                "tagging" => TAGS_MAX_BYTES,
                _ => limits::XML_MAX_BYTES,
            };
            let document = read_document(&mut body, max_bytes).await?;
            limits::check_xml(&document).map_err(|_| malformed_xml())?;
            if let Some(default) = default_document(operation, &document) {
                head.headers.insert(CONTENT_LENGTH, default.len().into());
                body = Body::from(default.to_owned());
            }
            let bytes = document.len() as u64;
            let needed = needs_space(operation, bytes).then_some(bytes);
            self.admit(&call.bucket, needed).await?;
        }
        if settings::is_setting(operation) {
            return settings::respond(&self.store, call, &head.headers, body).await;
        }

        // The s3s crate would try to verify it.
        head.headers.remove(AUTHORIZATION);
        head.extensions.insert(operation);
        let reply = Box::pin(self.s3.call(HttpRequest::from_parts(head, body))).await;
        let reply =
            reply.map_err(|error| S3Error::with_source(S3ErrorCode::InternalError, error.into()));
        let (mut head, body) = reply?.into_parts();
        // The s3s crate ignores the status that a handler sets but keeps its extensions, so
        // handlers pass the status in an extension.
        head.status = head.extensions.remove().unwrap_or(head.status);
        Ok(Response::from_parts(head, body))
    }
}

/// "S3 stores the resulting object without the `aws-chunked` value in the `content-encoding` header."
fn remove_chunked_encoding(headers: &mut HeaderMap) {
    let values = headers.get_all(CONTENT_ENCODING).iter();
    let codings = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    let (chunked, others): (Vec<_>, Vec<_>) =
        codings.partition(|coding| coding.trim_ascii() == b"aws-chunked");
    if chunked.is_empty() {
        return;
    }
    match HeaderValue::from_bytes(others.join(&b',').trim_ascii()) {
        Ok(value) if !value.is_empty() => headers.insert(CONTENT_ENCODING, value),
        _ => headers.remove(CONTENT_ENCODING),
    };
}

/// Rewrites the headers that AWS accepts but the s3s crate rejects.
fn normalize_headers(headers: &mut HeaderMap) -> S3Result<()> {
    remove_chunked_encoding(headers);
    let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let source = headers.get(COPY_SOURCE).map(text);
    if source.is_some_and(|source| CopySource::parse(&source).is_err()) {
        return Err(error::with(
            s3_error!(InvalidArgument, "Invalid copy source object key"),
            [
                ("ArgumentName", COPY_SOURCE),
                ("ArgumentValue", COPY_SOURCE),
            ],
        ));
    }
    // The handlers would ignore the checksums of other algorithms.
    let mut checksums = headers
        .keys()
        .filter_map(|name| name.as_str().strip_prefix("x-amz-checksum-"));
    if checksums.any(|name| !CHECKSUM_HEADERS.contains(&name)) {
        return Err(files::unsupported_checksum());
    }
    metadata::normalize(headers);
    Ok(())
}

/// Returns a default XML body for a request that omits one, because the s3s crate requires it.
fn default_document(operation: S3Operation, sent: &[u8]) -> Option<&'static str> {
    if operation == S3Operation::CompleteMultipartUpload {
        return sent.is_empty().then_some(NO_PARTS);
    }
    let text = (operation.subresource() == "tagging").then(|| String::from_utf8_lossy(sent))?;
    (text.contains("<Tagging") && !text.contains("<TagSet")).then_some(NO_TAGS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletions_and_the_settings_that_allow_them_need_no_space() {
        for (operation, expected) in [
            (S3Operation::CreateBucket, true),
            (S3Operation::PutBucketCors, true),
            (S3Operation::PutObjectTagging, true),
            (S3Operation::CreateMultipartUpload, true),
            (S3Operation::DeleteObjects, false),
            (S3Operation::PutBucketLifecycle, false),
            (S3Operation::PutObjectLegalHold, false),
        ] {
            assert_eq!(needs_space(operation, 100), expected, "{operation:?}");
        }
    }

    #[test]
    fn the_chunked_encoding_is_not_stored() {
        for (sent, stored) in [
            ("deflate, gzip", Some("deflate, gzip")),
            ("deflate, gzip, aws-chunked", Some("deflate, gzip")),
            ("aws-chunked, gzip", Some("gzip")),
            ("aws-chunked, aws-chunked", None),
        ] {
            let mut headers = HeaderMap::from_iter([(CONTENT_ENCODING, sent.parse().unwrap())]);
            normalize_headers(&mut headers).unwrap();
            let found = headers.get(CONTENT_ENCODING);
            assert_eq!(found.map(|value| value.to_str().unwrap()), stored);
        }
    }

    #[test]
    fn a_copy_source_needs_a_key() {
        let mut headers = HeaderMap::new();
        headers.insert(COPY_SOURCE, HeaderValue::from_static("wrongformat"));
        let rejected = normalize_headers(&mut headers).unwrap_err();
        assert_eq!(rejected.code().as_str(), "InvalidArgument");
    }
}
