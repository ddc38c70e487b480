//! Reading objects: whole, by range and by part.

use std::io;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::header::{
    CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE, CONTENT_TYPE, ETAG,
    EXPIRES,
};
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body_util::StreamBody;
use hyper::body::Frame;
use s3s::dto::*;
use s3s::{Body, S3Error, S3Response, S3Result, s3_error};

use super::customer_keys::{self, CustomerKey, EncryptionInfo, customer_key};
use super::encryption::FileSecret;
use super::error::{self, RequestError};
use super::files::{ObjectReader, PieceStream};
use super::objects::precondition_failed;
use super::parts::SelectedPart;
use super::store::{BucketStore, turn_owner};
use super::versions::{Attributes, KeyState, Version, timestamp};
use super::{archive, lifecycle, metadata, parts, uploads};
use crate::store::Transaction;

/// The conditions of a request to read an object.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadCondition {
    pub(super) if_match: Option<ETagCondition>,
    pub(super) if_none_match: Option<ETagCondition>,
    pub(super) if_modified_since: Option<Timestamp>,
    pub(super) if_unmodified_since: Option<Timestamp>,
}

impl ReadCondition {
    /// Checks the conditions in the order of RFC 9110, section 13.2.2. "A recipient MUST ignore the
    /// If-Modified-Since header field if" its time is in the future.
    fn check(&self, version: &Version, now: &Timestamp) -> S3Result<()> {
        let (etag, modified) = (version.etag(), timestamp(version.modified));
        let matches = |condition: &ETagCondition| match condition {
            ETagCondition::Any => true,
            ETagCondition::ETag(wanted) => etag.weak_cmp(wanted),
        };
        match (&self.if_match, &self.if_unmodified_since) {
            (Some(condition), _) if !matches(condition) => return Err(precondition_failed()),
            (None, Some(since)) if modified > *since => return Err(precondition_failed()),
            _ => {}
        }
        match (&self.if_none_match, &self.if_modified_since) {
            (Some(condition), _) if matches(condition) => Err(not_modified(version)),
            (None, Some(since)) if modified <= *since && since <= now => Err(not_modified(version)),
            _ => Ok(()),
        }
    }
}

/// Returns status 304 with the headers that a cache needs to refresh its copy (RFC 9110, section 15.4.5).
fn not_modified(version: &Version) -> S3Error {
    let etag = format!("\"{}\"", version.entry.etag);
    let mut headers = HeaderMap::new();
    let raw = version.entry.attributes.raw_headers.headers();
    headers.extend(
        raw.get(CACHE_CONTROL)
            .map(|value| (CACHE_CONTROL, value.clone())),
    );
    for (name, text) in [
        (ETAG, Some(&etag)),
        (
            CACHE_CONTROL,
            version.entry.attributes.cache_control.as_ref(),
        ),
    ] {
        // Harmless: an entity tag is hexadecimal, and the other value came from a header.
        if let Some(Ok(value)) = text.map(|text| HeaderValue::from_str(text)) {
            headers.insert(name, value);
        }
    }
    let mut error = s3_error!(NotModified);
    error.set_headers(headers);
    error
}

/// The requested bytes of an object.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum ByteSelection {
    #[default]
    All,
    Range(Range),
    /// The part with a number, as it was uploaded.
    Part(i32),
}

impl ByteSelection {
    fn of(range: Option<Range>, part: Option<i32>) -> S3Result<Self> {
        match (range, part) {
            (None, None) => Ok(Self::All),
            (Some(range), None) => Ok(Self::Range(range)),
            (None, Some(part)) => uploads::check_number(part).map(|()| Self::Part(part)),
            (Some(_), Some(_)) => Err(s3_error!(
                InvalidRequest,
                "Cannot specify both Range header and partNumber query parameter"
            )),
        }
    }

    /// Resolves the selection to a byte range of the object. If a part was selected, also returns
    /// its details.
    fn find(
        self,
        tx: &Transaction<'_>,
        bucket: &str,
        version: &Version,
    ) -> Result<(std::ops::Range<u64>, Option<SelectedPart>), RequestError> {
        let size = version.entry.size;
        match self {
            Self::All => Ok((0..size, None)),
            Self::Range(range) => {
                let found = range.check(size).map_err(|_| {
                    let (size, wanted) = (size.to_string(), range.to_header_string());
                    let text = "The requested range is not satisfiable";
                    error::with(
                        s3_error!(InvalidRange, "{text}"),
                        [("ActualObjectSize", &size), ("RangeRequested", &wanted)],
                    )
                });
                Ok((found?, None))
            }
            Self::Part(number) => parts::range(tx, bucket, version, number),
        }
    }
}

/// A request to read an object.
pub(super) struct ObjectRequest {
    pub(super) bucket: String,
    pub(super) key: String,
    pub(super) id: Option<String>,
    pub(super) condition: ReadCondition,
    pub(super) selection: ByteSelection,
    pub(super) customer: Option<CustomerKey>,
}

/// An object that a request found, with the requested part of it.
pub(super) struct OpenedObject<T = ObjectReader> {
    pub(super) version: Version,
    pub(super) version_id: Option<String>,
    pub(super) range: std::ops::Range<u64>,
    part: Option<SelectedPart>,
    expiration: Option<String>,
    /// The data that was read in the same snapshot as the version.
    pub(super) detail: T,
}

/// An object in the snapshot in which it was found.
pub(super) struct ObjectSnapshot<'a, 'b> {
    pub(super) tx: &'a Transaction<'b>,
    pub(super) bucket: &'a str,
    pub(super) version: &'a Version,
    range: &'a std::ops::Range<u64>,
    secret: Option<&'a FileSecret>,
}

/// Finds an object, and reads a detail of it.
pub(super) async fn find<T, F>(
    store: &Arc<BucketStore>,
    request: ObjectRequest,
    detail: F,
) -> S3Result<OpenedObject<T>>
where
    T: Send + 'static,
    F: Fn(ObjectSnapshot<'_, '_>) -> Result<T, RequestError> + Send + 'static,
{
    let found = store.read(move |store, tx| {
        let ObjectRequest {
            bucket,
            key,
            id,
            condition,
            selection,
            customer,
        } = &request;
        let _opening = store.files.contents.opening.read();
        let state = KeyState::read(tx, bucket, key)?;
        let version = state.object(tx, id.as_deref())?;
        let secret = customer_keys::secret_of(version.entry.customer.as_ref(), customer.as_ref())?;
        condition.check(&version, &timestamp(store.now()))?;
        let (range, part) = selection.find(tx, bucket, &version)?;
        let expiration = match id {
            Some(_) => None,
            None => lifecycle::expiration(&state.bucket, key, &version.entry, version.modified)?,
        };
        Ok(OpenedObject {
            detail: detail(ObjectSnapshot {
                tx,
                bucket,
                version: &version,
                range: &range,
                secret: secret.as_ref(),
            })?,
            version_id: state.shown_id(&version.version),
            version,
            range,
            part,
            expiration,
        })
    });
    found.await
}

/// Finds an object and opens its files.
pub(super) async fn open(
    store: &Arc<BucketStore>,
    request: ObjectRequest,
) -> S3Result<OpenedObject> {
    let (files, owner) = (store.files.clone(), turn_owner());
    let found = find(store, request, move |object| {
        let all = parts::files(object.tx, object.bucket, object.version)?;
        files.open(object.tx, &all, object.range, object.secret, &owner)
    });
    found.await
}

/// Finds an object without reading its files.
async fn describe(store: &Arc<BucketStore>, request: ObjectRequest) -> S3Result<OpenedObject<()>> {
    find(store, request, |_| Ok(())).await
}

impl OpenedObject {
    pub(super) fn pieces(self) -> PieceStream {
        self.detail.pieces(self.range)
    }

    /// Returns the content as the body of a response. It reads the first piece now, so that an
    /// unavailable server or a lost file gives an error instead of a body that is cut off.
    async fn content(self) -> Result<StreamingBlob, RequestError> {
        let mut pieces = self.pieces();
        let first = stream::iter(pieces.try_next().await?.map(Ok));
        let frames = first.chain(pieces).map_ok(Frame::data).map_err(|error| {
            tracing::error!(?error, "the content of an object cannot be read");
            io::Error::from(error)
        });
        Ok(Body::http_body_unsync(StreamBody::new(frames)).into())
    }
}

impl<T> OpenedObject<T> {
    /// Returns the checksum of the requested bytes, if it is known. Its type is that of the object.
    fn checksum(&self) -> Option<Checksum> {
        let entry = &self.version.entry;
        let whole = Checksum::from(entry.sum.as_ref()?);
        match self.part.as_ref().and_then(|part| part.sum.as_ref()) {
            Some(sum) => Some(Checksum {
                checksum_type: whole.checksum_type,
                ..Checksum::from(sum)
            }),
            None => (self.range == (0..entry.size)).then_some(whole),
        }
    }

    /// Returns the encryption of the object as responses report it.
    fn shown(&self) -> EncryptionInfo {
        let entry = &self.version.entry;
        EncryptionInfo::new(entry.customer.as_ref(), &entry.attributes)
    }
}

/// Returns the headers of an object that the s3s crate does not write. `replaced` has those that the
/// request sets with `response-*` parameters.
fn own_headers(
    own: &Attributes,
    replaced: [(HeaderName, Option<String>); 6],
) -> S3Result<HeaderMap> {
    let mut headers = metadata::headers(&own.metadata);
    headers.extend(own.raw_headers.headers());
    for (name, text) in replaced {
        if let Some(text) = text {
            let invalid =
                |_| s3_error!(InvalidArgument, "The value of response-{name} is invalid.");
            let value = HeaderValue::try_from(text).map_err(invalid)?;
            headers.insert(name, value);
        }
    }
    Ok(headers)
}

fn http_date(time: &Timestamp) -> Option<String> {
    let mut text = Vec::new();
    // Harmless: the time was parsed from this format.
    time.format(TimestampFormat::HttpDate, &mut text).ok()?;
    Some(String::from_utf8_lossy(&text).into_owned())
}

/// Builds the response of `GetObject` or `HeadObject`, which have the same fields.
macro_rules! described {
    ($Output:ident, $find:ident, $store:expr, $input:expr) => {{
        let mut input = $input;
        let customer = customer_key!(input)?;
        let condition = ReadCondition {
            if_match: input.if_match.take(),
            if_none_match: input.if_none_match.take(),
            if_modified_since: input.if_modified_since.take(),
            if_unmodified_since: input.if_unmodified_since.take(),
        };
        let selection = ByteSelection::of(input.range, input.part_number)?;
        let has_sum = input.checksum_mode.is_some();
        let request = ObjectRequest {
            bucket: input.bucket,
            key: input.key,
            id: input.version_id,
            condition,
            selection,
            customer,
        };
        let found = $find($store, request).await?;
        let (entry, shown) = (found.version.entry.clone(), found.shown());
        let (size, own) = (entry.size, entry.attributes);
        let (start, end) = (found.range.start, found.range.end);
        let sum = found.checksum().filter(|_| has_sum).unwrap_or_default();
        let replaced = [
            (CACHE_CONTROL, input.response_cache_control),
            (CONTENT_DISPOSITION, input.response_content_disposition),
            (CONTENT_ENCODING, input.response_content_encoding),
            (CONTENT_LANGUAGE, input.response_content_language),
            (CONTENT_TYPE, input.response_content_type),
            (EXPIRES, input.response_expires.as_ref().and_then(http_date)),
        ];
        let headers = own_headers(&own, replaced)?;
        let is_whole = matches!(selection, ByteSelection::All) || start == end;
        let expires = own
            .expires
            .and_then(|at| time::OffsetDateTime::from_unix_timestamp(at).ok());
        let output = $Output {
            accept_ranges: Some("bytes".to_owned()),
            content_length: i64::try_from(end - start).ok(),
            content_range: (!is_whole).then(|| format!("bytes {start}-{}/{size}", end - 1)),
            e_tag: Some(found.version.etag()),
            last_modified: Some(timestamp(found.version.modified)),
            version_id: found.version_id.clone(),
            content_type: own
                .content_type
                .or_else(|| Some("binary/octet-stream".to_owned())),
            content_encoding: own.content_encoding,
            content_disposition: own.content_disposition,
            content_language: own.content_language,
            cache_control: own.cache_control,
            expires: expires.map(Timestamp::from),
            expiration: found.expiration.clone(),
            website_redirect_location: own.website_redirect_location,
            storage_class: own
                .storage_class
                .filter(|class| class != "STANDARD")
                .map(StorageClass::from),
            checksum_crc32: sum.checksum_crc32,
            checksum_crc32c: sum.checksum_crc32c,
            checksum_crc64nvme: sum.checksum_crc64nvme,
            checksum_sha1: sum.checksum_sha1,
            checksum_sha256: sum.checksum_sha256,
            checksum_type: sum.checksum_type,
            object_lock_retain_until_date: entry.lock.until(),
            object_lock_mode: entry.lock.mode.map(ObjectLockMode::from),
            object_lock_legal_hold_status: entry.lock.hold.map(ObjectLockLegalHoldStatus::from),
            parts_count: found
                .part
                .as_ref()
                .and_then(|part| i32::try_from(part.count).ok()),
            restore: archive::restored(&found.version.entry, $store.now()),
            server_side_encryption: shown.by_cluster,
            ssekms_key_id: shown.kms_key,
            sse_customer_algorithm: shown.algorithm,
            sse_customer_key_md5: shown.md5,
            ..$Output::default()
        };
        let response = S3Response::with_headers(output, headers);
        (found, response, own.tags.len())
    }};
}

pub(super) async fn get(
    store: &Arc<BucketStore>,
    input: GetObjectInput,
) -> S3Result<S3Response<GetObjectOutput>> {
    let (found, response, tags) = described!(GetObjectOutput, open, store, input);
    archive::check(&found.version.entry, store.now())?;
    let body = Some(found.content().await?);
    Ok(response.map_output(|output| GetObjectOutput {
        body,
        tag_count: i32::try_from(tags).ok().filter(|count| *count > 0),
        ..output
    }))
}

pub(super) async fn head(
    store: &Arc<BucketStore>,
    input: HeadObjectInput,
) -> S3Result<S3Response<HeadObjectOutput>> {
    let (_, mut response, tags) = described!(HeadObjectOutput, describe, store, input);
    // The s3s crate does not write the tag count for `HeadObject`, so the header is added here.
    if tags > 0 {
        response.headers.insert("x-amz-tagging-count", tags.into());
    }
    Ok(response)
}
