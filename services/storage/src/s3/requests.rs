//! Rewrites requests that AWS accepts but the s3s crate would reject, and passes them to the
//! operations.

use http::header::{AUTHORIZATION, CONTENT_LENGTH, RANGE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, Uri};
use s3s::dto::{CopySource, Range};
use s3s::{Body, HttpRequest, S3Error, S3ErrorCode, S3Result, s3_error};

use super::error::{self, RequestError, malformed_xml};
use super::store::named_owner;
use super::{S3Frontend, buckets, files, metadata};
use crate::limits;
use crate::space::{BLOCK_BYTES, MANAGEMENT};

const COPY_SOURCE: &str = "x-amz-copy-source";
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
fn needs_space(method: &Method, uri: &Uri, bytes: u64) -> bool {
    let has = |name: &str| has_parameter(uri, name);
    if *method == Method::POST {
        return has("uploads") || !(has("delete") || has("uploadId"));
    }
    let is_for_deletions = bytes <= FOR_DELETIONS_MAX_BYTES && FOR_DELETIONS.into_iter().any(has);
    has("tagging") || (has_document(method, uri) && !is_for_deletions)
}

fn has_parameter(uri: &Uri, name: &str) -> bool {
    let pairs = uri.query().unwrap_or_default().split('&');
    let mut names = pairs.filter_map(|pair| pair.split('=').next());
    names.any(|known| known == name)
}

async fn read_document(body: &mut Body, max_bytes: usize) -> S3Result<bytes::Bytes> {
    let document = body.store_all_limited(max_bytes).await;
    document.map_err(|error| super::body::rejection(&*error).unwrap_or_else(malformed_xml))
}

impl S3Frontend {
    /// Records the account of the bucket that a request writes to, and checks that it has space for
    /// a document of `bytes`. The content of an object is checked while it is written.
    async fn admit(&self, head: &Parts, bytes: Option<u64>) -> S3Result<()> {
        // The slashes of a path with dot segments are encoded.
        let bucket = head.uri.path().split(['/', '%']).nth(1);
        let stored = buckets::settle_owner(&self.store, bucket.unwrap_or_default()).await?;
        let Some(bytes) = bytes else {
            return Ok(());
        };
        let owner = stored.or_else(named_owner);
        let owner = owner.as_deref().unwrap_or(MANAGEMENT);
        let checked = self.store.space.check(owner, BLOCK_BYTES + bytes);
        Ok(checked.map_err(RequestError::from)?)
    }

    pub(super) async fn execute(
        &self,
        mut head: Parts,
        mut body: Body,
    ) -> S3Result<Response<Body>> {
        // The s3s crate would try to verify it.
        head.headers.remove(AUTHORIZATION);
        normalize_headers(&mut head.headers)?;
        let mut bytes = 0;
        if has_document(&head.method, &head.uri) {
            let document = read_document(&mut body, limits::XML_MAX_BYTES).await?;
            limits::check_xml(&document).map_err(|_| malformed_xml())?;
            bytes = document.len() as u64;
        }
        let document = default_document(&head.method, &head.uri, &head.headers, &mut body).await?;
        if let Some(document) = document {
            head.headers.insert(CONTENT_LENGTH, document.len().into());
            body = Body::from(document.to_owned());
        }
        let is_write = [Method::PUT, Method::POST].contains(&head.method);
        let has_content = head.method == Method::PUT && bytes == 0;
        let needs_space = is_write && needs_space(&head.method, &head.uri, bytes);
        // The handler of a request with content reads the account when it reserves space.
        if needs_space || (is_write && !has_content) {
            self.admit(&head, needs_space.then_some(bytes)).await?;
        }
        let sets_rules = is_write && has_parameter(&head.uri, "lifecycle");
        let reply = Box::pin(self.s3.call(HttpRequest::from_parts(head, body))).await;
        if sets_rules {
            self.store.rules_changed.notify_one();
        }
        let reply =
            reply.map_err(|error| S3Error::with_source(S3ErrorCode::InternalError, error.into()));
        let (mut head, body) = reply?.into_parts();
        // The s3s crate ignores the status that a handler sets but keeps its extensions, so
        // handlers pass the status in an extension.
        head.status = head.extensions.remove().unwrap_or(head.status);
        Ok(Response::from_parts(head, body))
    }
}

/// Whether the body of a request is a document, and not the content of an object.
fn has_document(method: &Method, uri: &Uri) -> bool {
    let key = uri.path().splitn(3, '/').nth(2);
    let is_of_bucket = key.is_none_or(str::is_empty);
    let parameters = uri.query().unwrap_or_default().split('&');
    let mut names = parameters.filter_map(|parameter| parameter.split('=').next());
    let is_setting = names.any(|name| ["acl", "legal-hold", "retention"].contains(&name));
    *method == Method::POST || (*method == Method::PUT && (is_of_bucket || is_setting))
}

/// Rewrites the headers that AWS accepts but the s3s crate rejects, such as an invalid `Range`: "If
/// the range is not valid, S3 returns the whole object."
fn normalize_headers(headers: &mut HeaderMap) -> S3Result<()> {
    let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let range = headers.get(RANGE).map(text);
    if range.is_some_and(|range| Range::parse(&range).is_err()) {
        headers.remove(RANGE);
    }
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
    // The s3s crate ignores the checksums of algorithms that it does not know.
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
async fn default_document(
    method: &Method,
    uri: &Uri,
    headers: &HeaderMap,
    body: &mut Body,
) -> S3Result<Option<&'static str>> {
    let has = |name: &str| has_parameter(uri, name);
    if *method == Method::POST && has("uploadId") {
        let is_empty = headers.get(CONTENT_LENGTH).is_none_or(|bytes| bytes == "0");
        return Ok(is_empty.then_some(NO_PARTS));
    }
    if *method != Method::PUT || !has("tagging") {
        return Ok(None);
    }
    let document = read_document(body, TAGS_MAX_BYTES).await?;
    let document = String::from_utf8_lossy(&document);
    let is_left_out = document.contains("<Tagging") && !document.contains("<TagSet");
    Ok(is_left_out.then_some(NO_TAGS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletions_and_the_settings_that_allow_them_need_no_space() {
        for (method, uri, expected) in [
            (Method::PUT, "/b", true),
            (Method::PUT, "/b?cors", true),
            (Method::PUT, "/b/k?tagging", true),
            (Method::POST, "/b/k?uploads&delete", true),
            (Method::POST, "/b?delete", false),
            (Method::PUT, "/b?lifecycle", false),
            (Method::PUT, "/b/k?legal-hold", false),
        ] {
            let found = needs_space(&method, &Uri::from_static(uri), 100);
            assert_eq!(found, expected, "{method} {uri}");
        }
    }

    #[test]
    fn a_range_that_is_not_valid_is_no_range() {
        for (range, is_kept) in [
            ("bytes=0-8", true),
            ("bytes=-0", true),
            ("bytes=1-0", false),
            ("bytes=0-1,3-4", false),
            ("0-1", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(RANGE, HeaderValue::from_static(range));
            normalize_headers(&mut headers).unwrap();
            assert_eq!(headers.contains_key(RANGE), is_kept, "{range}");
        }
        let mut headers = HeaderMap::new();
        headers.insert(COPY_SOURCE, HeaderValue::from_static("wrongformat"));
        let rejected = normalize_headers(&mut headers).unwrap_err();
        assert_eq!(rejected.code().as_str(), "InvalidArgument");
    }
}
